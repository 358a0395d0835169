//! The actions that pages offer to a user who relies on a grant. The API decides what the user can do; this only spares
//! the user the buttons and fields that it would refuse.

use model::user::UserRole;
use protocol::op::OpId;
use protocol::operation::Operation;

use crate::forms::definition::{Action, Field, Kind, Owner};
use crate::session::Session;

/// The actions that a project's member has on the own instances.
const OF_MEMBERS: &str = "instance-start instance-stop instance-reboot instance-apply instance-resize instance-notes \
    instance-cloud-init instance-no-cloud-init instance-remove snapshot-take snapshot-remove snapshot-rollback";

/// Returns whether the user can do an action without its cluster role: on one of `names`, or on any instance if that is
/// empty.
pub fn allows(session: &Session, action: &Action, names: &[&str]) -> bool {
    let granted = session.login.instances.iter().filter(|rights| rights.permissions.role >= action.role());
    let is_of_members =
        matches!(action.operation, Operation::Request(_)) || OF_MEMBERS.split(' ').any(|id| id == action.id);
    let mut granted = granted.filter(|rights| is_of_members || !rights.as_member);
    match action.operation {
        // Only a project's page leads to it.
        Operation::Job(OpId::ProjectCreateInstance) => true,
        // Its object is no instance, and only the master knows which instances it concerns.
        Operation::Request(id) => id.definition().grant.is_some() && granted.next().is_some(),
        Operation::Job(id) => {
            granted.any(|rights| names.is_empty() || names.contains(&rights.name.as_str())) && is_grantable(id, action)
        }
    }
}

/// Returns whether a user with this cluster role gets a field of an action that is allowed.
pub fn offers(role: UserRole, action: &Action, field: &Field) -> bool {
    role >= action.role() || !matches!(action.operation, Operation::Job(id) if is_closed(id, field))
}

/// Returns whether grants allow the opcode, and the action can do without the parameters that they don't allow.
fn is_grantable(id: OpId, action: &Action) -> bool {
    id.granted_role().is_some()
        && action.owner() == Owner::Needless
        && action.fixed.iter().all(|fixed| id.grants_parameter(&fixed.parameter.path()))
        && action.fields.iter().all(|field| !is_closed(id, field) || is_dispensable(field))
}

fn is_closed(id: OpId, field: &Field) -> bool {
    let path = field.parameter.path();
    !path.is_empty() && !id.grants_parameter(&path)
}

/// Returns whether the parameter has its default if the form lacks the field.
fn is_dispensable(field: &Field) -> bool {
    field.if_empty.is_some()
        && field.cleared.is_none()
        && !matches!(field.kind, Kind::Switch(..))
        && field.preset().is_empty()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::forms::draft::Draft;
    use crate::values::Values;

    fn grantable() -> impl Iterator<Item = (OpId, &'static Action)> {
        crate::actions::all().filter_map(|action| match action.operation {
            Operation::Job(id) if is_grantable(id, action) => Some((id, action)),
            _ => None,
        })
    }

    #[test]
    fn a_grant_opens_the_forms_that_stay_within_one_instance() {
        let expected = "instance-start instance-stop instance-reboot instance-apply instance-migrate instance-failover \
            snapshot-take snapshot-remove snapshot-rollback instance-resize instance-notes instance-cdrom \
            instance-boot-order instance-add-disk instance-remove-disk instance-cloud-init instance-no-cloud-init \
            instance-grow instance-remove project-instance-create";
        assert_eq!(
            BTreeSet::from_iter(grantable().map(|(_, action)| action.id)),
            BTreeSet::from_iter(expected.split(' '))
        );
    }

    #[test]
    fn a_member_is_offered_only_what_the_api_gives_members() {
        for id in OF_MEMBERS.split(' ') {
            let (opcode, action) = grantable().find(|(_, action)| action.id == id).unwrap();
            let fields = action.fields.iter().filter(|field| !is_closed(opcode, field)).map(|field| field.parameter);
            for path in fields.chain(action.fixed.iter().map(|fixed| fixed.parameter)).map(|parameter| parameter.path())
            {
                assert!(path.is_empty() || opcode.gives_members(&path), "{id}: {path}");
            }
        }
    }

    #[test]
    fn a_granted_form_can_do_without_the_fields_that_it_loses() {
        for (opcode, action) in grantable() {
            assert_eq!(opcode.granted_role(), Some(action.role()), "{}", action.id);
            // Any other field that is lost sends nothing.
            for field in action.fields.iter().filter(|field| is_closed(opcode, field) && field.kind.is_checkbox()) {
                let mut request = Draft::new(action, &Values::default()).body;
                request["OP_ID"] = opcode.as_str().into();
                request["instance_name"] = "vm1".into();
                let request: protocol::Opcode = serde_json::from_value(request).unwrap();
                assert_eq!(request.parameter_beyond_grants(), None, "{}: {}", action.id, field.name);
            }
        }
    }
}
