//! Actions on groups of users. A group with the role admin needs the owner's rights.

use axum::http::StatusCode;
use protocol::operation::Operation::Request;
use protocol::user_groups::{AddUserGroup, ModifyUserGroup};
use protocol::wire::RequestId;
use serde_json::Value;

use super::users::{ADMIN, CONSOLE, GRANT_EXPIRES, GRANT_INSTANCE, GRANT_TAG, GRANTED_ROLE, NONE, OPERATE, READ};
use crate::client::{Client, Error};
use crate::forms::definition::Kind::{Choice, Hidden, Text, Words};
use crate::forms::definition::Owner::Preferred;
use crate::forms::definition::{ACTION, Action, Current, Kind, bound, field};
use crate::forms::parameter::parameter;
use crate::i18n::t;
use crate::values::Values;

const ON_GROUPS: Action = Action { owner: Preferred, back: "/ui/users/groups", ..ACTION };
const MODIFY: Action = Action { operation: Request(RequestId::ModifyUserGroup), ..ON_GROUPS };
const ROLES: Kind = Choice(&[NONE, READ, OPERATE, ADMIN]);
const MEMBERS_HINT: &str = "The names of users, separated by commas.";
const MAPPING_HINT: &str = "DIRECTORY:GROUP. The test of a directory shows how a user's groups are spelled.";

/// Returns the object that a form is about, from the list at `path`.
pub(super) async fn listed(api: &Client, values: &Values, path: &str) -> Result<Value, Error> {
    let all: Vec<Value> = api.get(path).await?;
    let found = all.into_iter().find(|object| object["name"] == values.get("name"));
    found.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, t("There is no such page.")))
}

pub(super) const ALL: &[Action] = &[
    Action {
        id: "user-group-create",
        label: "Add group",
        effect: "Its members get its role and its rights on instances, in addition to their own.",
        operation: Request(RequestId::AddUserGroup),
        arguments: "{options} {group}",
        fields: &[
            bound!("group", "Name", AddUserGroup.name).new_name(),
            bound!("role", "Role", ROLES, AddUserGroup.role).default("none"),
            bound!("members", "Members", AddUserGroup.members).optional("").hint(MEMBERS_HINT),
            bound!("mapping", "Directory group", AddUserGroup.directory_groups[0]).optional("").hint(MAPPING_HINT),
        ],
        ..ON_GROUPS
    },
    Action {
        id: "user-group-edit",
        label: "Edit",
        effect: "The change applies to the members of {name} at once.",
        fields: &[
            bound!("role", "Role", ROLES, ModifyUserGroup.role).current("role"),
            field("members", "Members", Words)
                .adds_and_removes(&[
                    parameter!(ModifyUserGroup.add_members),
                    parameter!(ModifyUserGroup.remove_members),
                ])
                .current("members")
                .optional("")
                .hint(MEMBERS_HINT),
        ],
        current: Current::Load(|api, values| Box::pin(listed(api, values, "/2/user-groups"))),
        sends_changes_only: true,
        ..MODIFY
    },
    Action {
        id: "user-group-map",
        label: "Map directory group",
        effect: "The users in that group, or in a group within it, can sign in as members of {name}.",
        fields: &[
            bound!("mapping", "Directory group", Text, ModifyUserGroup.add_directory_groups[0]).hint(MAPPING_HINT)
        ],
        ..MODIFY
    },
    Action {
        id: "user-group-unmap",
        label: "Unmap",
        effect: "The users of {mapping} leave {name}. Those in no other mapped group lose all access.",
        is_dangerous: true,
        fields: &[bound!("mapping", "", Hidden, ModifyUserGroup.remove_directory_groups[0])],
        ..MODIFY
    },
    Action {
        id: "user-group-grant",
        label: "Grant rights",
        effect: "Gives {name} a role on one instance, or on all with a tag. It adds to the cluster role, and replaces an earlier grant on the same instance or tag.",
        operation: Request(RequestId::ChangeGroupGrant),
        fields: &[GRANT_INSTANCE, GRANT_TAG, GRANTED_ROLE, CONSOLE, GRANT_EXPIRES],
        ..ON_GROUPS
    },
    Action {
        id: "user-group-revoke",
        label: "Revoke",
        effect: "Revokes the grant on {instance}{tag}, and closes the consoles that rely on it.",
        is_dangerous: true,
        operation: Request(RequestId::ChangeGroupGrant),
        route: "DELETE /2/user-groups/{name}/grants",
        query: "instance={instance}&tag={tag}",
        command: "user-group revoke",
        fields: &[
            field("instance", "", Hidden).option("--instance").optional(""),
            field("tag", "", Hidden).option("--tag").optional(""),
        ],
        ..ON_GROUPS
    },
    Action {
        id: "user-group-remove",
        label: "Remove",
        effect: "Removes {name}. Its members stay, and lose what it has given them.",
        is_dangerous: true,
        operation: Request(RequestId::RemoveUserGroup),
        ..ON_GROUPS
    },
];
