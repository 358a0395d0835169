//! Compares the manual's table of roles with the tables of opcodes and endpoints.

use std::collections::BTreeSet;

use protocol::op::{DEFINITIONS, OpId};

use super::{Granted, Role};

fn manual() -> String {
    std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/roles.md")).unwrap()
}

fn quoted(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// The last row stands for all that needs the role `admin`, and the first two for the queries.
#[test]
fn the_manual_lists_every_operation_that_needs_less_or_more_than_an_admin() {
    let mut actual = BTreeSet::new();
    let mut add = |name: String, role: Role, granted: Option<Granted>| {
        if role != Role::Admin || granted.is_some() {
            actual.insert([name, role.as_str().into(), granted.map_or("no".into(), |granted| granted.to_string())]);
        }
    };
    for definition in DEFINITIONS {
        let routes = super::all().filter(|endpoint| endpoint.opcode() == Some(definition.id));
        let role = routes.map(|endpoint| endpoint.role).min().unwrap_or(super::role(definition.access));
        add(definition.id.into(), role, OpId::parse(definition.id).and_then(OpId::granted_role).map(Granted::Role));
    }
    for endpoint in super::all().filter(|endpoint| endpoint.opcode().is_none()) {
        if endpoint.role > Role::Read {
            add(format!("{} {}", endpoint.method.as_str(), endpoint.path), endpoint.role, endpoint.granted);
        }
    }

    let mut listed = BTreeSet::new();
    for line in manual().lines() {
        if let [_, _, role, grant, names, _] = Vec::from_iter(line.split('|').map(str::trim))[..] {
            listed.extend(quoted(names).map(|name| [name, role, grant].map(|cell| cell.replace('`', ""))));
        }
    }
    let (missing, wrong) = (&actual - &listed, &listed - &actual);
    assert!(missing.is_empty() && wrong.is_empty(), "missing: {missing:?}; wrong: {wrong:?}");
}

#[test]
fn the_manual_lists_the_parameters_that_a_grant_allows() {
    let manual = manual();
    for (id, parameters) in DEFINITIONS.iter().filter_map(|row| Some((row.id, row.grant?))) {
        let row = manual.lines().find_map(|line| line.strip_prefix(&format!("| `{id}` |")));
        assert_eq!(Vec::from_iter(quoted(row.unwrap_or_default())), parameters, "{id}");
    }
}
