//! Actions on the users that an admin may change.

use crate::forms::definition::Kind::{Choice, Secret, Text};
use crate::forms::definition::{ACTION, Action, Field, field};

const ON_USERS: Action = Action { back: "/ui/users", ..ACTION };
const ROLES: &[(&str, &str)] = &[("read", "read: only looks"), ("operate", "operate: also starts, stops and moves")];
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
