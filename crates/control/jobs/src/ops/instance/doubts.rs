//! What the request for a new instance probably does not intend. The preview has it, so that a person is asked, and so
//! has the job log. Released versions accept these requests, so they are not refused.

use model::{ParamValue, hv_key};
use protocol::op::{InstanceCreate, NicRequest};

/// Returns sentences without their last full stop.
pub fn of_creation(op: &InstanceCreate) -> Vec<String> {
    if op.disks.iter().all(|disk| disk.image.is_none()) {
        return Vec::new();
    }
    Vec::from_iter(lacks_login(op).into_iter().chain(joined_nics(&op.nics)))
}

fn lacks_login(op: &InstanceCreate) -> Option<String> {
    let seed = op.cloud_init.as_ref().filter(|seed| seed.enabled != Some(false))?;
    let has_login = seed.ssh_keys.as_ref().is_some_and(|keys| !keys.is_empty()) || seed.user_data.is_some();
    // Windows asks for a password at its first boot.
    let is_windows = op.hvparams.get(hv_key!(guest_os)).and_then(ParamValue::as_text) == Some("windows");
    (!has_login && !is_windows).then(|| {
        format!(
            "{} gets no SSH key and no password, so nobody can log in unless the image has a login of its own. Its \
             cloud-init settings can also get one later",
            op.instance_name
        )
    })
}

/// An import drops the machine's VLAN from a NIC that is given a network, so the request no longer says whether the
/// NICs were apart.
fn joined_nics(nics: &[NicRequest]) -> Option<String> {
    nics.iter().enumerate().find_map(|(second, nic)| {
        let network = nic.network.as_deref().filter(|name| *name != "none")?;
        let first = nics[..second].iter().position(|other| other.network == nic.network && other.vlan == nic.vlan)?;
        Some(format!(
            "NICs {first} and {second} are both in the network '{network}'. If the original machine had them on \
             different networks or VLANs, give each a network of its own"
        ))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn doubts(more: &Value) -> String {
        let mut op = json!({"instance_name": "vm1", "disks": [{"image": {"from": "library", "name": "debian"}}]});
        op.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        of_creation(&serde_json::from_value(op).unwrap()).concat()
    }

    #[test]
    fn a_cloud_image_needs_a_login() {
        for (more, is_doubtful) in [
            (json!({"cloud_init": {}}), true),
            (json!({"cloud_init": {"ssh_keys": [], "users": ["ana"]}}), true),
            (json!({"cloud_init": {"ssh_keys": ["key"]}}), false),
            (json!({"cloud_init": {"user_data": "IyE="}}), false),
            (json!({"cloud_init": {"enabled": false}}), false),
            (json!({"cloud_init": {}, "hvparams": {"guest_os": "windows"}}), false),
            (json!({"cloud_init": {}, "disks": [{"size": 8}]}), false),
            (json!({}), false),
        ] {
            assert_eq!(doubts(&more).starts_with("vm1 gets no SSH key"), is_doubtful, "{more}");
        }
    }

    #[test]
    fn nics_are_joined_only_by_the_same_network_and_vlan() {
        let joined = doubts(&json!({"nics": [{"network": "lan"}, {"network": "dmz"}, {"network": "lan"}]}));
        assert!(joined.starts_with("NICs 0 and 2 are both in the network 'lan'."), "{joined}");
        for nics in [json!([{"network": "lan", "vlan": ".7"}, {"network": "lan", "vlan": ".8"}]), json!([{}, {}])] {
            assert_eq!(doubts(&json!({"nics": nics})), "");
        }
    }
}
