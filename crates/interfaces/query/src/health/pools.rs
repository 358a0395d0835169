//! Storage pools that a node can't use, and interrupted moves between pools.

use model::health::Severity::{Critical, Warning};
use protocol::health::Code;
use protocol::op::OpId;

use super::Findings;

pub(super) fn check(found: &mut Findings<'_>) {
    let (state, survey) = (found.state, found.survey);
    for (id, node) in state.nodes.iter().filter(|(_, node)| node.vm_capable) {
        let (name, mut failing) = (&node.name, Vec::new());
        // An implicit pool has the problem `mount_failing`.
        for pool in state.pools.values().filter(|pool| !pool.excluded.contains(id)) {
            match survey.facts(*id).and_then(|facts| facts.probes.pools.get(&pool.id)) {
                Some(Ok(_)) => {}
                Some(Err(why)) => failing.push((pool, why)),
                None => found.keep(Code::PoolUnavailable, name),
            }
        }
        let in_use = failing.iter().find(|(pool, _)| !state.instances_in_pool(pool.id, Some(*id)).is_empty());
        let Some((pool, in_ceph)) = in_use.or(failing.first()).map(|(pool, _)| (&pool.name, pool.ceph_pool())) else {
            continue;
        };
        let texts =
            Vec::from_iter(failing.iter().map(|(pool, why)| format!("{name} cannot use pool {}: {why}.", pool.name)));
        let mut advice = match in_ceph {
            Some(_) => format!(
                "See 'ceph health detail', and check that {name} reaches Ceph and is not in 'ceph osd blocklist ls'."
            ),
            None if state.find_pool(pool).is_ok_and(|pool| pool.drives.contains_key(name.as_str())) => format!(
                "Connect its drive, and run 'cardume pool rebuild {pool} {name}'. For a new drive, run 'cardume drive \
                 format --pool {pool} {name} DRIVE'."
            ),
            None => format!(
                "Mount or repair its storage. If the drive is new, then run 'cardume pool rebuild {pool} {name}'."
            ),
        };
        if in_use.is_none() && in_ceph.is_none() {
            advice += &format!(" If there is none, run 'cardume pool modify --exclude {name} {pool}'.");
        }
        found.add(
            Code::PoolUnavailable,
            name,
            if in_use.is_some() { Critical } else { Warning },
            texts.join(" "),
            advice,
        );
    }
    for instance in found.instances() {
        let (name, mut disks) = (&instance.name, instance.disks.iter().enumerate());
        let Some((index, from, to)) = disks.find_map(|(index, disk)| Some((index, disk.pool, disk.pools().nth(1)?)))
        else {
            continue;
        };
        let mut inputs = state.jobs_in_progress().flat_map(|job| &job.ops).map(|op| &op.input);
        if inputs.any(|input| OpId::InstanceMoveDisk.matches(input) && input["instance_name"] == **name) {
            found.keep(Code::MoveUnfinished, name);
            continue;
        }
        let (from, to) = (state.pool_name(from), state.pool_name(to));
        let text = format!(
            "The move of disk {index} of {name} from pool {from} to {to} was interrupted, so it may take space in both."
        );
        let advice = format!("Run 'cardume disk move --pool {to} {name} {index}', or the same with '--pool {from}'.");
        found.add(Code::MoveUnfinished, name, Warning, text, advice);
    }
}
