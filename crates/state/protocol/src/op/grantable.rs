//! The opcodes and parameters that a [grant](model::grant) allows.
//!
//! Whatever is not in the table's column `grant` needs a cluster role, so a new opcode or parameter is closed to
//! grants. Nothing belongs there that gives or chooses a name, a tag, an address, a network, a node, a pool, a path or
//! a backup, or that overrides a check: each of these reaches beyond the one instance. The exception is
//! `OP_PROJECT_CREATE_INSTANCE`, which only a project's members get, and whose choices the project limits.

use model::user::UserRole;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Access, OpId, Opcode};

impl OpId {
    /// Returns the role that a grant must have for this opcode; `None` if no grant allows it.
    pub const fn granted_role(self) -> Option<UserRole> {
        match self.definition().route_access {
            _ if self.definition().grant.is_none() => None,
            Access::Read => Some(UserRole::Read),
            Access::Operate => Some(UserRole::Operate),
            Access::Admin => Some(UserRole::Admin),
            Access::Root => None,
        }
    }

    /// Returns whether a grant allows the parameter at this path, or a part of it.
    pub fn grants_parameter(self, path: &str) -> bool {
        self.definition().grant.is_some_and(|listed| is_listed(listed, path))
    }

    /// Returns the parameters that a project's member may set on an own instance, spelt as in the column `grant`;
    /// `None` if members don't get the opcode. Nothing belongs here that uses another node, or anything without a quota.
    pub fn member_parameters(self) -> Option<&'static [&'static str]> {
        const FOR_MEMBERS: [(OpId, &[&str]); 9] = [
            (OpId::InstanceStartup, &["force"]),
            (OpId::InstanceShutdown, &["timeout", "force"]),
            (OpId::InstanceReboot, &["reboot_type", "shutdown_timeout"]),
            (OpId::InstanceRemove, &["shutdown_timeout"]),
            (
                OpId::InstanceSetParams,
                &[
                    "beparams/vcpus",
                    "beparams/memory",
                    "beparams/minmem",
                    "beparams/maxmem",
                    "cloud_init",
                    "notes",
                    "notes_revision",
                ],
            ),
            (OpId::SnapshotCreate, &["snapshot_name", "freeze"]),
            (OpId::SnapshotRemove, &["snapshot_name"]),
            (OpId::SnapshotRollback, &["snapshot_name"]),
            (OpId::SnapshotAbortRollback, &[]),
        ];
        FOR_MEMBERS.into_iter().find(|(id, _)| *id == self).map(|(_, listed)| listed)
    }

    /// Like [`Self::grants_parameter`], for a member.
    pub fn gives_members(self, path: &str) -> bool {
        self.member_parameters().is_some_and(|listed| is_listed(listed, path))
    }
}

fn is_listed(listed: &[&str], path: &str) -> bool {
    let overlaps =
        |allowed: &&str| allowed.split('/').zip(path.split('/')).all(|(pattern, key)| pattern == "*" || pattern == key);
    listed.iter().chain(&["OP_ID", "instance_name"]).any(overlaps)
}

impl Opcode {
    /// Returns the path of a parameter that no grant allows, and that differs from its default.
    pub fn parameter_beyond_grants(&self) -> Option<String> {
        self.parameter_beyond(self.definition().grant.unwrap_or_default())
    }

    /// Likewise for another list of allowed parameters.
    pub fn parameter_beyond(&self, listed: &[&str]) -> Option<String> {
        let given = json!(self);
        let (mut stripped, mut closed) = (given.clone(), Vec::new());
        strip(&mut stripped, "", &|path| is_listed(listed, path), &mut closed);
        // Parsing fills in the defaults. If it fails, a closed parameter is required, and all of them count as set.
        let defaults = Self::deserialize(&stripped).map_or(Value::Null, |op| json!(op));
        closed.into_iter().find(|path| {
            let pointer = format!("/{path}");
            let default = defaults.pointer(&pointer);
            default.is_none() || default != given.pointer(&pointer)
        })
    }
}

/// Removes what is not allowed from `value`, whose place is `prefix`, and adds the paths to `closed`.
fn strip(value: &mut Value, prefix: &str, is_allowed: &dyn Fn(&str) -> bool, closed: &mut Vec<String>) {
    if let Value::Array(elements) = value {
        for (index, element) in elements.iter_mut().enumerate() {
            strip(element, &format!("{prefix}{index}/"), is_allowed, closed);
        }
    } else if let Value::Object(entries) = value {
        entries.retain(|key, entry| {
            let path = format!("{prefix}{key}");
            let is_kept = is_allowed(&path) && !key.contains('/');
            if is_kept {
                strip(entry, &format!("{path}/"), is_allowed, closed);
            } else {
                closed.push(path);
            }
            is_kept
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_parameters_may_differ_from_their_defaults() {
        use OpId::{InstanceMigrate, InstanceSetParams, InstanceStartup};
        let disk = |disk: Value| json!({"disks": [{"action": "add", "index": -1, "disk": disk}]});
        for (id, mut input, beyond) in [
            (InstanceStartup, json!({}), None),
            (InstanceStartup, json!({"hvparams": {"kernel_args": "single"}}), Some("hvparams")),
            (InstanceMigrate, json!({"ignore_ipolicy": false}), None),
            (InstanceMigrate, json!({"ignore_ipolicy": true}), Some("ignore_ipolicy")),
            (InstanceSetParams, json!({"beparams": {"vcpus": 2}, "cloud_init": {"ssh_keys": ["key"]}}), None),
            (InstanceSetParams, json!({"beparams": {"ha_priority": 9}}), Some("beparams/ha_priority")),
            (InstanceSetParams, json!({"hvparams": {"security_model": null}}), Some("hvparams/security_model")),
            (InstanceSetParams, json!({"hvparams": {"boot_order/x": "y"}}), Some("hvparams/boot_order/x")),
            (InstanceSetParams, disk(json!({"size": 8})), None),
            (InstanceSetParams, disk(json!({"size": 8, "vg": "system"})), Some("disks/0/disk/vg")),
        ] {
            (input["OP_ID"], input["instance_name"]) = (id.as_str().into(), "web".into());
            assert_eq!(Opcode::deserialize(&input).unwrap().parameter_beyond_grants().as_deref(), beyond, "{input}");
        }
    }

    #[test]
    fn a_grantable_opcode_gives_no_name() {
        for definition in crate::op::DEFINITIONS.iter().filter(|definition| definition.grant.is_some()) {
            let is_for_members = definition.id == OpId::ProjectCreateInstance.as_str();
            assert!(definition.new_name.is_none() || is_for_members, "{}", definition.id);
        }
    }

    #[test]
    fn a_grant_needs_the_opcodes_role_and_allows_no_unlisted_opcode() {
        let roles = [OpId::InstanceStartup, OpId::InstanceRemove, OpId::InstanceActivateDisks].map(OpId::granted_role);
        assert_eq!(roles, [Some(UserRole::Operate), Some(UserRole::Admin), None]);
    }
}
