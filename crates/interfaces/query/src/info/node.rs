//! `gnt-node info`.

use model::State;
use protocol::Failure;
use protocol::wire::Tree;

use super::{entry, inherited, python_bool, subtree};
use crate::list::{self, Asked, Instances, Live};

/// Builds the output of `gnt-node info` for the named nodes, in that order; for all without names.
pub fn node_info(state: &State, live: &Live, names: &[String]) -> Result<Tree, Failure> {
    let names = (!names.is_empty()).then_some(names);
    let instances = Instances::new(state);
    let list = |names: &[&str]| Tree::List(names.iter().map(Tree::text).collect());
    let nodes = list::select("Node", names, list::nodes(state))?.into_iter().map(|(id, node)| {
        let mut entries = vec![
            entry("Node name", &node.name),
            entry("primary ip", node.primary_ip),
            entry("secondary ip", node.secondary_ip),
            entry("master candidate", python_bool(node.master_candidate)),
            entry("drained", python_bool(node.drained)),
            entry("offline", python_bool(node.offline)),
            entry("master_capable", python_bool(node.master_capable)),
            entry("vm_capable", python_bool(node.vm_capable)),
        ];
        entries.extend(node.maintenance.as_ref().map(|_| entry("maintenance", python_bool(true))));
        if node.vm_capable {
            if let Some(Asked::Answer(facts)) = live.facts.get(&id) {
                let emulated = facts.why_emulated().map(|why| format!("none, guests are emulated ({why})"));
                entries.push(entry("accelerator", emulated.as_ref().unwrap_or(&facts.accelerator)));
            }
            entries.push(subtree("primary for instances", list(instances.primary(id))));
            entries.push(subtree("secondary for instances", list(instances.secondary(id))));
        }
        let filled = crate::fixed::with_ndparams(state.filled_ndparams(Some(node.group), &node.ndparams));
        entries.push(subtree("node parameters", inherited(&node.ndparams, &filled)));
        Tree::Map(entries)
    });
    Ok(Tree::List(nodes.collect()))
}

#[cfg(test)]
mod tests {
    use super::super::yaml;
    use super::*;
    use crate::format::tree;
    use crate::list::testing;

    fn shown(names: &[&str]) -> Result<String, Failure> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        node_info(&testing::cluster(), &Live::default(), &names).map(|info| tree(&info))
    }

    #[test]
    fn nodes_are_shown_as_in_ganeti() {
        let text = shown(&["node03", "node01"]).unwrap();
        yaml::check(&text);
        assert_eq!(
            text,
            [
                "- Node name: node03",
                "  primary ip: 10.0.0.7",
                "  secondary ip: 10.1.0.7",
                "  master candidate: False",
                "  drained: False",
                "  offline: False",
                "  master_capable: False",
                "  vm_capable: False",
                "  node parameters: ",
                "    cpu_speed: default (1)",
                "    exclusive_storage: default (False)",
                "    extra_drives: default ()",
                "    memory_percent: default (100)",
                "    oob_program: default ()",
                "    ovs: default (False)",
                "    ovs_link: default ()",
                "    ovs_name: default ()",
                "    spindle_count: default (1)",
                "    ssh_port: default (22)",
                "- Node name: node01",
                "  primary ip: 10.0.0.5",
                "  secondary ip: 10.1.0.5",
                "  master candidate: True",
                "  drained: False",
                "  offline: False",
                "  master_capable: True",
                "  vm_capable: True",
                "  primary for instances: ",
                "    - vm1",
                "    - vm2",
                "    - vm5",
                "    - vm10",
                "  secondary for instances: ",
                "  node parameters: ",
                "    cpu_speed: default (1)",
                "    exclusive_storage: default (False)",
                "    extra_drives: default ()",
                "    memory_percent: default (100)",
                "    oob_program: default ()",
                "    ovs: default (False)",
                "    ovs_link: default ()",
                "    ovs_name: default ()",
                "    spindle_count: default (1)",
                "    ssh_port: default (22)",
                "",
            ]
            .join("\n")
        );
    }

    #[test]
    fn without_names_all_are_shown_and_an_unknown_one_is_refused() {
        let names: Vec<_> =
            shown(&[]).unwrap().lines().filter(|line| line.starts_with('-')).map(str::to_owned).collect();
        assert_eq!(names, [1, 2, 3, 4].map(|number| format!("- Node name: node0{number}")));
        assert_eq!(shown(&["NODE01", "node09"]).unwrap_err().text, "Node 'node09' not known. Did you mean 'node01'?");
    }
}
