//! Node groups.

use model::{DiskTemplate, Group, GroupId, State};
use protocol::format::natural_cmp;
use protocol::wire::{Cell, CellState, timestamp};
use serde_json::{Map, Value, json};

use super::{dictionary, list};

/// All groups, by name.
pub fn all(state: &State) -> Vec<(String, (GroupId, &Group))> {
    state.groups.iter().map(|(id, group)| (group.name.clone(), (*id, group))).collect()
}

/// One cell.
pub fn cell(state: &State, id: GroupId, group: &Group, field: &str) -> Cell {
    let nodes = || sorted(state.nodes.values().filter(|node| node.group == id).map(|node| node.name.as_str()));
    let instances = || {
        let here = state.instances.values().filter(|instance| state.group_of(instance.primary) == Some(id));
        sorted(here.map(|instance| instance.name.as_str()))
    };
    match field {
        "name" => Cell::value(group.name.as_str()),
        "uuid" => Cell::value(id.to_string()),
        "alloc_policy" => Cell::value(group.alloc_policy.word()),
        "node_cnt" => Cell::value(nodes().len()),
        "node_list" => list(nodes()),
        "pinst_cnt" => Cell::value(instances().len()),
        "pinst_list" => list(instances()),
        "ndparams" => dictionary(&state.filled_ndparams(None, &group.ndparams)),
        "ndp/memory_percent" | "ndp/oob_program" | "ndp/spindle_count" => {
            super::parameter(&state.filled_ndparams(None, &group.ndparams), field)
        }
        "custom_ndparams" => dictionary(&group.ndparams),
        "custom_diskparams" => Cell::value(
            group.diskparams.iter().map(|(it, params)| (it.name().to_owned(), json!(params))).collect::<Map<_, _>>(),
        ),
        "diskparams" => {
            let filled = |template: DiskTemplate| json!(state.filled_diskparams(template, Some(id)));
            let all = DiskTemplate::ALL.into_iter().map(|it| (it.name().to_owned(), filled(it)));
            Cell::value(all.collect::<Map<String, Value>>())
        }
        "custom_ipolicy" => Cell::value(json!(group.ipolicy)),
        "ipolicy" => Cell::value(json!(state.policy(Some(id)))),
        "tags" => list(group.tags.iter().map(String::as_str)),
        "ctime" => Cell::value(timestamp(group.ctime)),
        "mtime" => Cell::value(timestamp(group.mtime)),
        "serial_no" => Cell::value(group.serial_no),
        _ => Cell::empty(CellState::Unknown),
    }
}

/// Names in natural order.
pub fn sorted<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut names: Vec<&str> = names.collect();
    names.sort_by(|one, other| natural_cmp(one, other));
    names
}

#[cfg(test)]
mod tests {
    use super::super::testing;
    use super::*;

    #[test]
    fn a_group_has_its_nodes_and_their_instances() {
        let state = testing::cluster();
        let (id, group) = state.group_by_name("default").unwrap();
        let cell = |field| cell(&state, id, group, field).1;
        assert_eq!(cell("node_list"), json!(["node01", "node02", "node03", "node04"]));
        assert_eq!(cell("pinst_list"), json!(["vm1", "vm2", "vm3", "vm5", "vm10"]));
        assert_eq!(cell("alloc_policy"), "preferred");
        assert_eq!(cell("diskparams")["drbd"]["sparse"], false);
        assert_eq!(cell("custom_diskparams"), json!({}));
        assert_eq!(cell("ipolicy")["minmax"][0]["max"]["memory-size"], 32768);
        assert_eq!(cell("ipolicy")["disk-templates"], json!(["file", "diskless"]));
        assert_eq!(cell("custom_ipolicy"), json!({}));
    }
}
