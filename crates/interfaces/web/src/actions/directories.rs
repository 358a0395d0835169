//! Actions on directories.

use model::directory::DirectoryKind;
use protocol::directories::{ImportDirectoryUsers, SetDirectory};
use protocol::operation::Operation::Request;
use protocol::wire::RequestId;

use super::alerts;
use super::user_groups::listed;
use crate::forms::definition::Kind::{Choice, Duration, Text};
use crate::forms::definition::{ACTION, Action, Current, Field, bound, field};
use crate::forms::draft::{Draft, Invalid};
use crate::forms::parameter::{fixed, parameter};
use crate::values::Values;

const ON_DIRECTORIES: Action =
    Action { operation: Request(RequestId::SetDirectory), back: "/ui/users/directories", ..ACTION };
const ADD: Action = Action {
    route: "POST /2/directories/{directory}",
    command: "directory add",
    arguments: "{options} {directory}",
    finish: name_ca_file,
    ..ON_DIRECTORIES
};
const EDIT: Action = Action {
    label: "Edit",
    effect: "The settings are tried before they are stored.",
    current: Current::Load(|api, values| Box::pin(listed(api, values, "/2/directories"))),
    sends_changes_only: true,
    finish: |values, draft| {
        if !values.get(PASSWORD.name).is_empty() {
            draft.flag("--password");
        }
        name_ca_file(values, draft)
    },
    ..ON_DIRECTORIES
};

const NAME: Field = field("directory", "Name", Text)
    .new_name()
    .hint("Its users are called USER@NAME. Use your domain, such as school.example.");
const SERVERS: Field = bound!("urls", "Servers", SetDirectory.urls)
    .hint("ldaps://HOST, or ldap://HOST for StartTLS. Separate several by commas.");
const ISSUER: Field =
    bound!("urls", "Issuer", SetDirectory.urls).hint("The provider's URL, which begins with https://.");
const ACCOUNT: Field = bound!("account", "Account", SetDirectory.account)
    .hint("An ordinary account with which the cluster searches, as USER@DOMAIN or as a DN.");
const CLIENT: Field = bound!("account", "Client ID", SetDirectory.account);
const PASSWORD: Field = bound!("password", "Password", SetDirectory.password);
const CLIENT_SECRET: Field = bound!("password", "Client secret", SetDirectory.password);
const CA: Field = Field { is_advanced: false, ..alerts::CA.sets(parameter!(SetDirectory.ca)) };
const FINGERPRINTS: Field = bound!("fingerprints", "Fingerprints", SetDirectory.fingerprints)
    .optional("")
    .hint("In place of a CA: the SHA-256 of each server's certificate.");
const BASE: Field = bound!("base", "Base DN of the users", SetDirectory.base).optional("The whole domain").advanced();
const FILTER: Field = bound!("filter", "LDAP filter for users", SetDirectory.filter).optional("").advanced();
const USER_NAME: Field =
    bound!("attribute", "Attribute or claim with the user's name", SetDirectory.name_attribute).optional("").advanced();
const GROUPS: Field = bound!("claim", "Claim with the groups", SetDirectory.groups_claim).optional("").advanced();
const RECHECK: Field =
    bound!("recheck", "Check signed-in users every", Duration, SetDirectory.recheck_s).optional("2 minutes").advanced();
const LIFETIME: Field = bound!("lifetime", "Access after the last confirmation", Duration, SetDirectory.lifetime_s)
    .optional("1 hour")
    .advanced();
const NO_CHECK: Field = bound!("no_check", "Don't try the settings", SetDirectory.no_check).advanced();

/// Makes a field of an optional text show its current value, and restore the default when it is emptied.
const fn clearable(field: Field, key: &'static str) -> Field {
    field.current(key).clears("\"\"", "")
}

fn name_ca_file(_: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    if let Some(is_cleared) = draft.body["ca"].as_str().map(str::is_empty) {
        draft.option("--ca-file", if is_cleared { "" } else { "FILE" }.into());
    }
    Ok(())
}

pub(super) const ALL: &[Action] = &[
    Action {
        id: "directory-add-ldap",
        label: "Add Active Directory or LDAP",
        effect: "The settings are tried before they are stored. Nobody gets access until you map a group.",
        fields: &[
            NAME,
            bound!(
                "kind",
                "Type",
                Choice(&[("ad", "Active Directory"), ("ldap", "Another LDAP server")]),
                SetDirectory.kind
            ),
            SERVERS,
            ACCOUNT,
            PASSWORD,
            CA,
            FINGERPRINTS,
            BASE,
            FILTER,
            USER_NAME,
            RECHECK,
            LIFETIME,
            NO_CHECK,
        ],
        ..ADD
    },
    Action {
        id: "directory-add-oidc",
        label: "Add OpenID Connect",
        effect: "Register the cluster at the provider first, with the redirect URI https://HOST:5080/ui/sign-in/NAME/return. Nobody gets access until you map a group.",
        fixed: &[fixed!(SetDirectory.kind = Some(DirectoryKind::Oidc))],
        arguments: "--kind oidc {options} {directory}",
        fields: &[NAME, ISSUER, CLIENT, CLIENT_SECRET, CA.advanced(), USER_NAME, GROUPS, RECHECK, LIFETIME, NO_CHECK],
        ..ADD
    },
    Action {
        id: "directory-edit-ldap",
        fields: &[
            SERVERS.current("urls"),
            ACCOUNT.current("account"),
            PASSWORD.optional("As before"),
            clearable(CA, "ca"),
            FINGERPRINTS.current("fingerprints").clears("[]", ""),
            clearable(BASE, "base"),
            clearable(FILTER, "filter"),
            clearable(USER_NAME, "name_attribute"),
            RECHECK.current("recheck_s").optional("As before"),
            LIFETIME.current("lifetime_s").optional("As before"),
            NO_CHECK,
        ],
        ..EDIT
    },
    Action {
        id: "directory-edit-oidc",
        fields: &[
            ISSUER.current("urls"),
            CLIENT.current("account"),
            CLIENT_SECRET.optional("As before"),
            clearable(CA.advanced(), "ca"),
            clearable(USER_NAME, "name_attribute"),
            clearable(GROUPS, "groups_claim"),
            RECHECK.current("recheck_s").optional("As before"),
            LIFETIME.current("lifetime_s").optional("As before"),
            NO_CHECK,
        ],
        ..EDIT
    },
    Action {
        id: "directory-import",
        label: "Import users",
        effect: "The members of the mapped groups of {name} become users now, so that you can give them instances before they have signed in.",
        operation: Request(RequestId::ImportDirectoryUsers),
        fields: &[bound!("group", "Only this group of the cluster", ImportDirectoryUsers.group).optional("")],
        back: "/ui/users",
        ..ON_DIRECTORIES
    },
    Action {
        id: "directory-remove",
        label: "Remove",
        effect: "Removes {name} and its users, with their grants and API tokens. Nothing changes in the directory itself.",
        is_dangerous: true,
        operation: Request(RequestId::RemoveDirectory),
        ..ON_DIRECTORIES
    },
];
