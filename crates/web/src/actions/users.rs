//! Actions on the users that an admin may change.

use crate::forms::definition::Kind::{Choice, Flag, Hidden, Object, Secret, Text};
use crate::forms::definition::{ACTION, Action, Field, Source, field};

const ON_USERS: Action = Action { back: "/ui/users", ..ACTION };
const READ: (&str, &str) = ("read", "read: only looks");
const OPERATE: (&str, &str) = ("operate", "operate: also starts, stops and moves");
const ROLES: &[(&str, &str)] = &[("none", "none: sees only granted instances"), READ, OPERATE];
const GRANTED_ROLES: &[(&str, &str)] = &[READ, OPERATE, ("admin", "admin: also resizes, rolls back, removes")];
const ROLE: Field = field("role", "Role", Choice(ROLES)).sets("role", "--role").default("read");
const PASSWORD: Field = field("password", "Password", Secret).sets("password", "").hint("Use at least 8 characters.");

pub(super) const ALL: &[Action] = &[
    Action {
        id: "user-create",
        label: "Add user",
        effect: "The user can sign in at once, on any server.",
        request: "POST /2/users/{user}",
        command: "user add {options} {user}",
        fields: &[field("user", "Name", Text).new_name(), ROLE, PASSWORD],
        ..ON_USERS
    },
    Action {
        id: "user-role",
        label: "Change role",
        effect: "The new role of {name} applies at once.",
        request: "PUT /2/users/{name}",
        command: "user modify {options} {name}",
        fields: &[ROLE],
        ..ON_USERS
    },
    Action {
        id: "user-grant",
        label: "Grant rights",
        effect: "Gives {name} a role on one instance, or on all with a tag. It adds to the cluster role, and replaces an earlier grant on the same instance or tag.",
        request: "PUT /2/users/{name}/grants",
        command: "user grant {options} {name}",
        fields: &[
            field("instance", "Instance", Object(Source::Instances))
                .sets("instance", "--instance")
                .optional("All with the tag below"),
            field("tag", "Tag", Text).sets("tag", "--tag").optional(""),
            field("role", "Role", Choice(GRANTED_ROLES)).sets("role", "--role").default("operate"),
            field("console", "Console", Flag).sets("console", "--console").hint("The role admin always has it."),
            field("token", "API token", Text)
                .sets("token", "--token")
                .optional("")
                .hint("Empty for the user. A token never has more rights than its user."),
        ],
        ..ON_USERS
    },
    Action {
        id: "user-revoke",
        label: "Revoke",
        effect: "Revokes the grant on {instance}{tag}, and closes the consoles that rely on it.",
        is_dangerous: true,
        request: "DELETE /2/users/{name}/grants?instance={instance}&tag={tag}&token={token}",
        command: "user revoke {options} {name}",
        fields: &[
            field("instance", "", Hidden).sets("", "--instance").optional(""),
            field("tag", "", Hidden).sets("", "--tag").optional(""),
            field("token", "", Hidden).sets("", "--token").optional(""),
        ],
        ..ON_USERS
    },
    Action {
        id: "user-password",
        label: "Set password",
        effect: "Replaces the password of {name}, and ends that user's sessions.",
        request: "PUT /2/users/{name}",
        command: "user modify --password {name}",
        fields: &[PASSWORD],
        ..ON_USERS
    },
    Action {
        id: "user-reset-totp",
        label: "Reset second factor",
        effect: "{name} then signs in with the password alone.",
        request: "DELETE /2/users/{name}/totp",
        command: "user reset-totp {name}",
        ..ON_USERS
    },
    Action {
        id: "user-remove",
        label: "Remove",
        effect: "Removes {name}, with all sessions and API tokens.",
        is_dangerous: true,
        request: "DELETE /2/users/{name}",
        command: "user remove {name}",
        ..ON_USERS
    },
];
