//! Actions on nodes, jobs, images, networks and alerts.

use model::user::UserRole::Operate;

use crate::forms::definition::Kind::{Choice, Duration, Hidden, Object, Secret, Text, Words};
use crate::forms::definition::{ACTION, ARGUMENT, Action, Field, Source, field};

const MAINTENANCE: Action = Action { request: "PUT /2/nodes/{name}/maintenance", back: "/ui/nodes/{name}", ..ACTION };
const ON_NETWORKS: Action = Action { back: "/ui/networks", ..ACTION };
const ON_ALERTS: Action = Action { back: "/ui/alerts", ..ACTION };
const ADD_TARGET: Action =
    Action { request: "POST /2/alerts/targets", command: "alert add {options} {target}", ..ON_ALERTS };

const GROUP: Field = field("group", "Node group", Object(Source::Groups)).sets("group_name", "");
const TARGET: Field = field("target", "Name", Text).sets("name", "").new_name();
const ALLOWED_SERVER: &str = "Root must have allowed its server, with 'cardume allowed-path add https://HOST'.";

pub(super) const ALL: &[Action] = &[
    Action {
        id: "node-maintenance-on",
        label: "Begin maintenance",
        effect: "Migrates all guests away from {name}, and shuts down those that cannot move. Do not power the node off while it is shown as emptying.",
        body: r#"{"on": true}"#,
        command: "node maintenance on {name}",
        has_preview: true,
        ..MAINTENANCE
    },
    Action {
        id: "node-maintenance-off",
        label: "End maintenance",
        effect: "Puts {name} back into service, and returns its guests to it.",
        body: r#"{"on": false}"#,
        command: "node maintenance off {name}",
        ..MAINTENANCE
    },
    Action {
        id: "job-cancel",
        label: "Cancel job",
        effect: "Cancels job {name}, which has not changed anything yet.",
        role: Operate,
        request: "DELETE /2/jobs/{name}",
        command: "job cancel {name}",
        back: "/ui/jobs/{name}",
        ..ACTION
    },
    Action {
        id: "job-kill",
        label: "Abort job",
        effect: "Aborts job {name} at its next long wait. It then fails, and undoes what it can.",
        is_dangerous: true,
        request: "POST /2/jobs/{name}/kill",
        command: "job cancel --kill {name}",
        back: "/ui/jobs/{name}",
        ..ACTION
    },
    Action {
        id: "image-download",
        label: "Download from a URL",
        effect: "A node downloads the image, checks it, and copies it to all servers.",
        request: "POST /2/images",
        body: r#"{"source": {"from": "url"}}"#,
        command: "image add {options} {url}",
        fields: &[
            field("url", "URL", Text).sets("source/url", "").hint(ALLOWED_SERVER),
            field("checksum", "Checksum", Text)
                .sets("source/checksum", "--checksum")
                .hint("The SHA-256 or SHA-512 that its publisher lists."),
            field("image", "Name", Text).sets("image_name", "--name").new_name(),
        ],
        back: "/ui/images",
        ..ACTION
    },
    Action {
        id: "image-remove",
        label: "Remove",
        effect: "Deletes the image {name} from all servers. Instances that were made from it are not affected.",
        is_dangerous: true,
        request: "DELETE /2/images/{name}",
        command: "image remove {name}",
        back: "/ui/images",
        ..ACTION
    },
    Action {
        id: "network-create",
        label: "Add network",
        effect: "Defines a range of addresses for instances. Connect it to a bridge afterwards.",
        request: "POST /2/networks",
        command: "network add {options} {network}",
        fields: &[
            field("network", "Name", Text).sets("network_name", "").new_name(),
            field("subnet", "Subnet", Text).sets("network", "--network").hint("For example 10.2.0.0/24."),
            field("gateway", "Gateway", Text).sets("gateway", "--gateway").optional("None"),
            field("reserved", "Reserved addresses", Words)
                .sets("add_reserved_ips", "--add-reserved-ips")
                .optional("Separated by commas"),
        ],
        ..ON_NETWORKS
    },
    Action {
        id: "network-connect",
        label: "Connect",
        effect: "Lets the instances of a node group use {name}.",
        request: "PUT /2/networks/{name}/connect",
        command: "network connect {options} {name} {group}",
        fields: &[
            GROUP,
            field("link", "Bridge", Text).sets("network_link", "-N link").optional("The cluster's default"),
            field("vlan", "VLAN", Text).sets("network_vlan", "-N vlan").optional("None"),
        ],
        ..ON_NETWORKS
    },
    Action {
        id: "network-disconnect",
        label: "Disconnect",
        effect: "Disconnects {name} from a node group. This is refused while an instance there uses it.",
        request: "PUT /2/networks/{name}/disconnect",
        command: "network disconnect {name} {group}",
        fields: &[GROUP],
        ..ON_NETWORKS
    },
    Action {
        id: "network-remove",
        label: "Remove",
        effect: "Deletes the network {name}. This is refused while it is in use.",
        is_dangerous: true,
        request: "DELETE /2/networks/{name}",
        command: "network remove {name}",
        ..ON_NETWORKS
    },
    Action {
        id: "alert-webhook",
        label: "Add webhook",
        effect: "Posts each problem and takeover to a URL, such as that of a chat.",
        fields: &[
            TARGET,
            field("url", "URL", Secret).sets("channel/webhook/url", "--webhook").hint(ALLOWED_SERVER),
            field(
                "format",
                "Service",
                Choice(&[
                    ("slack", "Slack"),
                    ("discord", "Discord"),
                    ("teams", "Teams"),
                    ("telegram", "Telegram"),
                    ("ntfy", "ntfy"),
                ]),
            )
            .sets("channel/webhook/format", "--format")
            .optional("Other"),
        ],
        ..ADD_TARGET
    },
    Action {
        id: "alert-mail",
        label: "Add e-mail",
        effect: "Sends each problem and takeover by e-mail.",
        fields: &[
            TARGET,
            field("to", "Recipient", Text).sets("channel/mail/to", "--mail"),
            field("server", "SMTP server", Text)
                .sets("channel/mail/server", "--smtp-server")
                .hint("Only a server that root has already used for another target."),
            field("tls", "Encryption", Choice(&[("starttls", "STARTTLS"), ("implicit", "TLS"), ("none", "None")]))
                .sets("channel/mail/tls", "--smtp-tls"),
            field("user", "User", Text).sets("channel/mail/user", "--smtp-user").optional("None"),
            field("password", "Password", Secret).sets("channel/mail/password", "").optional("None"),
        ],
        ..ADD_TARGET
    },
    Action {
        id: "alert-test",
        label: "Test",
        effect: "Sends a test message to {name}.",
        request: "POST /2/alerts/targets/{name}/test",
        command: "alert test {name}",
        ..ON_ALERTS
    },
    Action {
        id: "alert-remove",
        label: "Remove",
        effect: "Sends no more alerts to {name}.",
        is_dangerous: true,
        request: "DELETE /2/alerts/targets/{name}",
        command: "alert remove {name}",
        ..ON_ALERTS
    },
    Action {
        id: "alert-silence",
        label: "Silence",
        effect: "Sends no alerts for a while. Problems that are still open afterwards are sent then.",
        request: "PUT /2/alerts/silences",
        command: "alert silence {options}",
        fields: &[
            field("duration", "Duration", Duration).sets("duration_s", "--for").default("2h"),
            field("object", "Instance or node", Text).sets("scope/object", "--object").optional("All"),
            field("code", "Problem code", Text).sets("scope/code", "--code").optional("All"),
            field("target", "Target", Object(Source::AlertTargets)).sets("scope/target", ARGUMENT).optional("All"),
        ],
        ..ON_ALERTS
    },
    Action {
        id: "alert-unsilence",
        label: "End silence",
        effect: "Alerts are sent again.",
        request: "DELETE /2/alerts/silences?object={object}&code={code}&target={target}",
        command: "alert silence --end {options}",
        fields: &[
            field("object", "", Hidden).sets("", "--object").optional(""),
            field("code", "", Hidden).sets("", "--code").optional(""),
            field("target", "", Hidden).sets("", ARGUMENT).optional(""),
        ],
        ..ON_ALERTS
    },
];
