//! Actions on users. An admin changes those of lower roles, and an owner also the admins.

use axum::http::StatusCode;
use model::Timestamp;
use model::user::UserRole;
use protocol::operation::Operation::Request;
use protocol::users::{GrantSettings, UserSettings};
use protocol::wire::RequestId;
use serde_json::Value;

use crate::client::{Client, Error, items, text};
use crate::forms::definition::Kind::{Choice, Hidden, Object, Secret, Text};
use crate::forms::definition::Owner::Required;
use crate::forms::definition::{ACTION, Action, Current, Field, Source, bound, field};
use crate::forms::draft::{Draft, Invalid};
use crate::forms::parameter::{fixed, parameter};
use crate::i18n::t;
use crate::values::Values;

const ON_USERS: Action = Action { operation: Request(RequestId::ChangeUser), back: "/ui/users", ..ACTION };
pub(super) const NONE: (&str, &str) = ("none", "none: sees only granted instances");
pub(super) const READ: (&str, &str) = ("read", "read: only looks");
pub(super) const OPERATE: (&str, &str) = ("operate", "operate: also starts, stops and moves");
pub(super) const ADMIN: (&str, &str) = ("admin", "admin: also creates, changes and removes");
const ROLES: &[(&str, &str)] = &[NONE, READ, OPERATE];
const GRANTED_ROLES: &[(&str, &str)] = &[READ, OPERATE, ("admin", "admin: also resizes, rolls back, removes")];
const NAME: Field = field("user", "Name", Text).new_name();
const ROLE: Field = bound!("role", "Role", Choice(ROLES), UserSettings.role).option("--role").default("read");
const PASSWORD: Field =
    bound!("password", "Password", Secret, UserSettings.password).hint("Use at least 8 characters.");
pub(super) const GRANTED_ROLE: Field =
    bound!("role", "Role", Choice(GRANTED_ROLES), GrantSettings.role).option("--role").default("operate");
pub(super) const CONSOLE: Field =
    bound!("console", "Console", GrantSettings.console).option("--console").hint("The role admin always has it.");
const WHEN: &str = "The last day in UTC, such as 2027-07-01, or a duration such as 90d.";
const EXPIRES: Field =
    bound!("expires", "Expires", UserSettings.expires).option("--expires").optional("Never").hint(WHEN);
pub(super) const GRANT_EXPIRES: Field = EXPIRES.sets(parameter!(GrantSettings.expires).spelt("--expires"));
pub(super) const GRANT_INSTANCE: Field =
    bound!("instance", "Instance", Object(Source::Instances), GrantSettings.instance)
        .option("--instance")
        .optional("All with the tag below");
pub(super) const GRANT_TAG: Field = bound!("tag", "Tag", GrantSettings.tag).option("--tag").optional("");

const CREATE: Action = Action {
    id: "user-create",
    label: "Add user",
    effect: "The user can sign in at once, on any server.",
    route: "POST /2/users/{user}",
    command: "user add",
    arguments: "{options} {user}",
    fields: &[NAME, ROLE, PASSWORD, EXPIRES],
    finish: check_password,
    ..ON_USERS
};
const SET_ROLE: Action = Action {
    id: "user-role",
    label: "Change role",
    effect: "The new role of {name} applies at once. Rights on instances stay.",
    route: "PUT /2/users/{name}",
    command: "user modify",
    fields: &[ROLE.current("role")],
    current: Current::Load(|api, values| Box::pin(entry(api, values, "users", &[("name", "name")]))),
    sends_changes_only: true,
    ..ON_USERS
};
const SET_EXPIRY: Action = Action {
    id: "user-expiry",
    label: "Change expiry",
    effect: "From that time on, no password, session or API token of {name} works. Nothing is deleted.",
    fields: &[EXPIRES.current("expires").clears("\"never\"", "never")],
    ..SET_ROLE
};
const SET_PASSWORD: Action = Action {
    id: "user-password",
    label: "Set password",
    effect: "Replaces the password of {name}, and ends that user's sessions.",
    route: "PUT /2/users/{name}",
    command: "user modify",
    arguments: "--password {name}",
    fields: &[PASSWORD],
    finish: check_password,
    ..ON_USERS
};
const RESET_TOTP: Action = Action {
    id: "user-reset-totp",
    label: "Reset second factor",
    effect: "{name} then signs in with the password alone.",
    route: "DELETE /2/users/{name}/totp",
    command: "user reset-totp",
    arguments: "{name}",
    ..ON_USERS
};
const REMOVE: Action = Action {
    id: "user-remove",
    label: "Remove",
    effect: "Removes {name}, with all sessions and API tokens.",
    is_dangerous: true,
    route: "DELETE /2/users/{name}",
    command: "user remove",
    arguments: "{name}",
    ..ON_USERS
};

/// Returns the entry of a list in `/2/users` in which each key has the value of its field.
async fn entry(api: &Client, values: &Values, list: &str, keys: &[(&str, &str)]) -> Result<Value, Error> {
    let report: Value = api.get("/2/users").await?;
    let is_meant = |entry: &&Value| keys.iter().all(|(key, field)| text(&entry[*key]) == values.get(field));
    let found = items(&report[list]).iter().find(is_meant).cloned();
    let mut found = found.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, t("There is no such page.")))?;
    // The forms change the user's own role, and take a time as text.
    if let Some(own) = found.get("own_role").cloned() {
        found["role"] = own;
    }
    found["expires"] = found["expires"].as_u64().map(|at| protocol::expiry::text(Timestamp(at))).into();
    Ok(found)
}

/// The API has to accept a weak password, because released versions do.
fn check_password(values: &Values, _: &mut Draft) -> Result<(), Invalid> {
    let user = [values.get("user").trim(), values.get("name")].concat();
    model::user::check_password(&user, values.get(PASSWORD.name)).map_err(|text| Invalid { field: PASSWORD.name, text })
}

pub(super) const ALL: &[Action] = &[
    CREATE,
    SET_ROLE,
    Action {
        id: "user-grant",
        label: "Grant rights",
        effect: "Gives {name} a role on one instance, or on all with a tag. It adds to the cluster role, and replaces an earlier grant on the same instance or tag.",
        operation: Request(RequestId::ChangeGrant),
        fields: &[
            GRANT_INSTANCE,
            GRANT_TAG,
            GRANTED_ROLE,
            CONSOLE,
            GRANT_EXPIRES,
            bound!("token", "API token", GrantSettings.token)
                .option("--token")
                .optional("")
                .hint("Empty for the user. A token never has more rights than its user."),
        ],
        ..ON_USERS
    },
    Action {
        id: "user-change-grant",
        label: "Change",
        effect: "Changes the grant on {instance}{tag}.",
        operation: Request(RequestId::ChangeGrant),
        fields: &[
            bound!("instance", "", Hidden, GrantSettings.instance).option("--instance").optional(""),
            bound!("tag", "", Hidden, GrantSettings.tag).option("--tag").optional(""),
            bound!("token", "", Hidden, GrantSettings.token).option("--token").optional(""),
            GRANTED_ROLE.current("role"),
            CONSOLE.current("console"),
            GRANT_EXPIRES.current("expires"),
        ],
        current: Current::Load(|api, values| {
            let keys = &[("user", "name"), ("instance", "instance"), ("tag", "tag"), ("token", "token")];
            Box::pin(entry(api, values, "grants", keys))
        }),
        rereads: true,
        ..ON_USERS
    },
    Action {
        id: "user-revoke",
        label: "Revoke",
        effect: "Revokes the grant on {instance}{tag}, and closes the consoles that rely on it.",
        is_dangerous: true,
        operation: Request(RequestId::ChangeGrant),
        route: "DELETE /2/users/{name}/grants",
        query: "instance={instance}&tag={tag}&token={token}",
        command: "user revoke",
        fields: &[
            field("instance", "", Hidden).option("--instance").optional(""),
            field("tag", "", Hidden).option("--tag").optional(""),
            field("token", "", Hidden).option("--token").optional(""),
        ],
        ..ON_USERS
    },
    SET_EXPIRY,
    SET_PASSWORD,
    RESET_TOTP,
    REMOVE,
    Action {
        id: "admin-add",
        label: "Add admin",
        owner: Required,
        fixed: &[fixed!(UserSettings.role = Some(UserRole::Admin))],
        arguments: "--role admin {user}",
        fields: &[NAME, PASSWORD],
        ..CREATE
    },
    Action {
        id: "admin-role",
        owner: Required,
        fields: &[Field { kind: Choice(&[NONE, READ, OPERATE, ADMIN]), ..ROLE.current("role") }],
        ..SET_ROLE
    },
    Action { id: "admin-expiry", owner: Required, ..SET_EXPIRY },
    Action { id: "admin-password", owner: Required, ..SET_PASSWORD },
    Action { id: "admin-reset-totp", owner: Required, ..RESET_TOTP },
    Action { id: "admin-remove", owner: Required, ..REMOVE },
];
