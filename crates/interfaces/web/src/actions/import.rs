//! Importing another hypervisor's machine. One job plans the import, and its page leads to the form that creates the
//! instance.

use model::backup::Login;
use model::import_host::HostPath;
use protocol::import_hosts::{ConnectImportHost, DisconnectImportHost};
use protocol::op::{CreateMode, ImagePlanImport, ImageSource, InstanceCreate, NicRequest, OpId, upload_id};
use protocol::operation::Operation::{Job, Request};
use protocol::wire::RequestId;
use serde_json::{Value, json};

use super::devices::POOL;
use crate::client::{Client, Error};
use crate::forms::definition::Kind::{Choice, Flag, Hidden, Lines, Object, Secret, SecretLines, Words};
use crate::forms::definition::{ACTION, ARGUMENT, Action, Current, Field, Owner, Source, bound, field};
use crate::forms::draft::{Draft, Invalid, fill_url};
use crate::forms::parameter::{fixed, parameter};
use crate::i18n::t;
use crate::values::Values;

pub(super) const ACCEPT_DOUBTFUL: Field = bound!("doubtful", "Accept doubtful disks", ImagePlanImport.accept_doubtful)
    .option("--accept-doubtful")
    .hint("Such as the base of a snapshot, or the disks of a machine that has crashed. They may lack its current data.")
    .advanced();

const OMIT: Field = field("omit", "Disks to leave out", Words)
    .current("omit_disks")
    .optional("Their numbers, separated by commas")
    .advanced();

const PLAN: Action = Action {
    id: "import-plan",
    label: "Plan the import",
    effect: "Reads the machine's files, and shows the instance that it would become. Nothing is created yet.",
    owner: Owner::Preferred,
    operation: Job(OpId::ImagePlanImport),
    fixed: &[fixed!(ImagePlanImport.source = ImageSource::file(String::new(), String::new(), None))],
    arguments: "--dry-run {options}",
    fields: &[
        field("job", "", Hidden).optional(""),
        bound!("node", "Node", Object(Source::Servers), ImagePlanImport.source.inline(ImageSource::File { node })),
        bound!("path", "File", ImagePlanImport.source.inline(ImageSource::File { path }))
            .hint("Its full path on that node, such as /mnt/datastore/db/db.vmx."),
        bound!("system", "Machine", ImagePlanImport.system)
            .current("system")
            .optional("The only one in the file")
            .advanced(),
        OMIT,
        bound!("boot_disk", "Boot disk", ImagePlanImport.boot_disk)
            .current("boot_disk")
            .optional("Automatic")
            .advanced(),
        field("convert", "Install virtio drivers with virt-v2v", Choice(&[("yes", "Always"), ("no", "Never")]))
            .current("convert")
            .optional("If the guest needs them")
            .advanced(),
        bound!("inspect", "Look into the disks", ImagePlanImport.inspect).current("inspect").default("on").advanced(),
        ACCEPT_DOUBTFUL.current("accept_doubtful"),
    ],
    current: Current::Load(|api, values| Box::pin(earlier_options(api, values))),
    back: "/ui/imports",
    finish: plan,
    ..ACTION
};

pub(super) const ALL: &[Action] = &[
    PLAN,
    Action { id: "import-replan", label: "Plan with other options", ..PLAN },
    Action {
        id: "import-connect",
        label: "Connect to a host",
        effect: "Logs in over SSH, and lists the machines. Nothing is changed on the host, and the password or key is not stored. Unless you are an owner, the host must be among the allowed paths.",
        owner: Owner::Preferred,
        operation: Request(RequestId::ConnectImportHost),
        arguments: "{options} ssh://{user}@{host}:{port}",
        fields: &[
            bound!("host", "Host name or address", ConnectImportHost.host),
            bound!("host_key", "Host key", ConnectImportHost.host_key)
                .option("--host-key")
                .optional("Leave it empty to be shown its fingerprint")
                .hint("Its fingerprint, as the host itself shows it: SHA256:…"),
            bound!("user", "User", ConnectImportHost.user).default("root"),
            field("password", "Password", Secret)
                .sets(parameter!(ConnectImportHost.login.variant(Login::Password)))
                .optional(""),
            field("ssh_key", "Private SSH key, in place of a password", SecretLines)
                .sets(parameter!(ConnectImportHost.login.variant(Login::PrivateKey)))
                .option("--ssh-key-file")
                .optional("")
                .advanced(),
            bound!("port", "Port", ConnectImportHost.port).default("22").advanced(),
        ],
        back: "/ui/imports/hosts",
        finish: one_credential,
        ..ACTION
    },
    Action {
        id: "import-pull",
        effect: "Reads the machine on its host, and shows the instance that it would become. Nothing is created yet.",
        // The host was checked against the allowed paths when the user connected.
        owner: Owner::Needless,
        fields: &[
            bound!("node", "", Hidden, ImagePlanImport.source.inline(ImageSource::File { node })),
            bound!("path", "", Hidden, ImagePlanImport.source.inline(ImageSource::File { path })),
            bound!("system", "", Hidden, ImagePlanImport.system),
            OMIT,
            ACCEPT_DOUBTFUL,
        ],
        back: "/ui/imports/hosts",
        ..PLAN
    },
    Action {
        id: "import-disconnect",
        label: "Disconnect",
        effect: "Closes the connection and forgets its password or key, as soon as the imports that have begun are done.",
        operation: Request(RequestId::DisconnectImportHost),
        command: "instance import",
        arguments: "ssh://HOST",
        fields: &[bound!("connection", "", Hidden, DisconnectImportHost.connection)],
        back: "/ui/imports",
        ..ACTION
    },
    Action {
        id: "instance-import",
        label: "Import",
        effect: "Creates the planned instance and copies its disks. It has the MAC addresses of the original, which must stay shut down.",
        owner: Owner::Preferred,
        operation: Job(OpId::InstanceCreate),
        query: "test_boot={test}",
        command: "instance import",
        arguments: "{options} {instance}",
        fields: &[
            field("job", "", Hidden),
            field("planning", "", Hidden).current("/ops/0"),
            field("request", "", Hidden).current("/opresult/0/request"),
            bound!("instance", "Name", InstanceCreate.instance_name)
                .current("/opresult/0/request/instance_name")
                .new_name(),
            bound!("template", "Storage", Object(Source::Templates), InstanceCreate.disk_template).option("-t"),
            field("network", "Network", Object(Source::Networks))
                .optional("Default bridge, with the machine's VLANs")
                .hint("For all its NICs, if they were on one network."),
            field("connections", "Connection of each NIC", Lines).optional("").hint(
                "Needed if its NICs were on different networks. One line for each, such as network=lan or link=br1.",
            ),
            field("test", "First boot a temporary clone without NICs", Flag)
                .option("--test-boot")
                .hint("If the clone does not boot, the instance stays stopped."),
            bound!("start", "Start it when it is ready", InstanceCreate.start),
            bound!("start_now", "Start at once, and copy the data while it runs", InstanceCreate.start_now)
                .option("--start-now")
                .hint(
                    "Only for raw disks. A host's password or key is then kept, encrypted, until the copy has ended.",
                ),
            POOL.advanced(),
            ACCEPT_DOUBTFUL.current("/opresult/0/request/accept_doubtful"),
            bound!("tags", "Tags", InstanceCreate.tags).option("--tags").optional("Separated by commas").advanced(),
        ],
        current: Current::Get("/2/jobs/{job}"),
        back: "/ui/instances/{instance}",
        finish: import,
        ..ACTION
    },
    Action {
        id: "export-import",
        label: "Import",
        effect: "Creates an instance from the export {name}.",
        operation: Job(OpId::InstanceCreate),
        fixed: &[fixed!(InstanceCreate.mode = CreateMode::Import), fixed!(InstanceCreate.name_check = false)],
        command: "backup import",
        arguments: "--no-name-check {options} {instance}",
        fields: &[
            bound!("name", "", Hidden, InstanceCreate.src_path).option("--src-dir"),
            bound!("node", "", Hidden, InstanceCreate.src_node).option("--src-node"),
            bound!("instance", "Name", InstanceCreate.instance_name).new_name(),
            bound!("template", "Storage", Object(Source::Templates), InstanceCreate.disk_template).option("-t"),
            bound!("start", "Start it when it is ready", InstanceCreate.start),
        ],
        back: "/ui/instances/{instance}",
        ..ACTION
    },
    Action {
        id: "export-remove",
        label: "Remove",
        effect: "Deletes the export {name} on all servers. This cannot be undone.",
        is_dangerous: true,
        has_preview: true,
        operation: Job(OpId::BackupRemove),
        arguments: "-f {name}",
        back: "/ui/imports",
        ..ACTION
    },
];

/// Returns the options of the plan that the form is to replace, if there is one.
async fn earlier_options(api: &Client, values: &Values) -> Result<Value, Error> {
    if values.get("job").is_empty() {
        return Ok(Value::Null);
    }
    let mut planning = api.get::<Value>(&fill_url("/2/jobs/{job}", values)).await?["ops"][0].clone();
    if let Some(converts) = planning["convert"].as_bool() {
        planning["convert"] = json!(if converts { "yes" } else { "no" });
    }
    Ok(planning)
}

fn one_credential(values: &Values, _: &mut Draft) -> Result<(), Invalid> {
    if values.get("password").is_empty() == values.get("ssh_key").trim().is_empty() {
        return Err(Invalid { field: "password", text: t("Enter either a password or a private key.").into() });
    }
    Ok(())
}

fn plan(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    let omitted = values.get("omit").split([',', ' ']).filter(|word| !word.is_empty());
    let omitted: Result<Vec<usize>, _> = omitted.map(str::parse).collect();
    let omitted = omitted.map_err(|_| Invalid { field: "omit", text: t("Enter a whole number.").into() })?;
    draft.set(parameter!(ImagePlanImport.omit_disks), json!(omitted));
    if !values.get("convert").is_empty() {
        draft.set(parameter!(ImagePlanImport.convert), json!(values.get("convert") == "yes"));
    }
    if let Ok(planning) = serde_json::from_value(draft.body.clone()) {
        add_options(&planning, draft);
    }
    Ok(())
}

fn import(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    let no_plan = |_| Invalid { field: "", text: t("That job has not planned an import.").into() };
    let planning: ImagePlanImport = serde_json::from_str(values.get("planning")).map_err(no_plan)?;
    let mut request: InstanceCreate = serde_json::from_str(values.get("request")).map_err(no_plan)?;
    let connected = connect(values, &mut request.nics, draft);
    let pool = values.get("pool");
    if !pool.is_empty() {
        let indexes = (0..).filter(|index| !planning.omit_disks.contains(index));
        for (disk, index) in request.disks.iter_mut().zip(indexes) {
            disk.pool = Some(pool.into());
            draft.option("--disk", format!("{index}:pool={pool}"));
        }
    }
    add_options(&planning, draft);
    let chosen = std::mem::replace(&mut draft.body, json!(request));
    for (key, value) in chosen.as_object().into_iter().flatten() {
        draft.body[key] = value.clone();
    }
    connected
}

/// Gives each NIC its own line of the form, or all of them the one network.
fn connect(values: &Values, nics: &mut [NicRequest], draft: &mut Draft) -> Result<(), Invalid> {
    let invalid = || Invalid {
        field: "connections",
        text: t("Enter network=NAME or link=BRIDGE on one line for each NIC.").into(),
    };
    let mut lines = Vec::from_iter(values.get("connections").lines().map(str::trim).filter(|line| !line.is_empty()));
    let common = format!("network={}", values.get("network"));
    if lines.is_empty() {
        if values.get("network").is_empty() {
            return if nics.iter().any(NicRequest::is_undecided) { Err(invalid()) } else { Ok(()) };
        }
        lines = vec![&common; nics.len()];
    }
    if lines.len() != nics.len() {
        return Err(invalid());
    }
    for (index, (nic, line)) in nics.iter_mut().zip(lines).enumerate() {
        match line.split_once('=') {
            Some(("network", name)) if !name.is_empty() => {
                (nic.network, nic.link, nic.vlan) = (Some(name.into()), None, None)
            }
            Some(("link", bridge)) if !bridge.is_empty() => nic.link = Some(bridge.into()),
            _ => return Err(invalid()),
        }
        draft.option("--net", format!("{index}:{line}"));
    }
    Ok(())
}

/// Adds the options and the file with which the command line makes the same plan.
fn add_options(planning: &ImagePlanImport, draft: &mut Draft) {
    if let Some(system) = &planning.system {
        draft.option("--system", system.clone());
    }
    for index in &planning.omit_disks {
        draft.option("--disk", format!("{index}:remove"));
    }
    if let Some(index) = planning.boot_disk {
        draft.option("--boot-disk", index.to_string());
    }
    if let Some(converts) = planning.convert {
        draft.flag(if converts { "--convert" } else { "--no-convert" });
    }
    if !planning.inspect {
        draft.flag("--no-inspect");
    }
    match &planning.source {
        ImageSource::File { path, .. } if HostPath::parse(path).is_some() => {
            draft.option(ARGUMENT, "ssh://HOST".into())
        }
        ImageSource::File { path, .. } if !path.is_empty() && upload_id(path).is_none() => {
            draft.option(ARGUMENT, path.clone())
        }
        _ => draft.option(ARGUMENT, "FILE".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_nic_gets_its_line_or_the_common_network() {
        let connected = |nics: Value, form: &str| {
            let mut nics: Vec<NicRequest> = serde_json::from_value(nics).unwrap();
            connect(&Values::parse(form.as_bytes()), &mut nics, &mut Draft::default()).ok()?;
            Some(Value::from_iter(nics.iter().map(|nic| json!([nic.network, nic.link, nic.vlan]))))
        };
        let undecided = || json!([{"link": "?"}, {"link": "?", "vlan": ".7"}]);
        for form in ["", "connections=link%3Dbr1", "connections=br1%0Abr2"] {
            assert_eq!(connected(undecided(), form), None, "{form}");
        }
        assert_eq!(
            connected(undecided(), "connections=network%3Ddmz%0D%0Alink%3Dbr1"),
            Some(json!([["dmz", null, null], [null, "br1", ".7"]]))
        );
        assert_eq!(connected(json!([{"vlan": ".7"}]), "network=lan"), Some(json!([["lan", null, null]])));
    }
}
