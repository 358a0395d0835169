//! N+1 redundancy: whether each group has the memory for the instances of any one of its nodes.

use std::collections::BTreeMap;

use model::NodeId;
use model::health::Severity::Warning;
use placement::n_plus_one::{self, Shortage};
use protocol::health::Code;

use super::{Finding, Findings};

/// Runs after the check of takeovers, which names the instances.
pub(super) fn check(found: &mut Findings<'_>) {
    let (state, survey) = (found.state, found.survey);
    let mut groups = BTreeMap::<_, BTreeMap<NodeId, u64>>::new();
    for (id, node) in state.nodes.iter().filter(|(_, node)| node.vm_capable && !node.dead && !node.offline) {
        match survey.observed.as_ref().and_then(|observed| observed.hosts.get(id)) {
            Some(host) => _ = groups.entry(node.group).or_default().insert(*id, host.memory.free_mib(state, *id, None)),
            None => found.keep(Code::MemoryShort, &node.name),
        }
    }
    for Shortage { node, lost, needed_mib, free_mib } in
        groups.values().flat_map(|free| n_plus_one::shortages(state, free))
    {
        let (name, other) = (state.node_name(node), state.node_name(lost));
        // Ganeti's words, with its spelling.
        let text = format!(
            "not enough memory to accomodate instance failovers should node {other} fail ({needed_mib}MiB needed, \
             {free_mib}MiB available)"
        );
        found.for_verify.push(Finding::error("ENODEN1", "node", &name, text));
        if !found
            .instances()
            .any(|instance| instance.primary == lost && found.has(Code::NoTakeoverTarget, &instance.name))
        {
            let text = format!(
                "If {other} fails, {name} needs {needed_mib} MiB for its instances, and has {free_mib} MiB free."
            );
            let advice =
                "Add memory, or move, shrink or stop an instance. One with '-B auto_balance=no' is not counted.";
            found.add(Code::MemoryShort, &name, Warning, text, advice);
        }
    }
}
