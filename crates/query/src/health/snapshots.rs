//! Snapshots that were given up.

use std::collections::BTreeMap;

use model::health::Severity;
use model::snapshot::Purpose;
use protocol::health::Code;

use super::Findings;

pub(super) fn check(found: &mut Findings<'_>) {
    let state = found.state;
    let mut lost: BTreeMap<_, (Vec<&str>, &str)> = BTreeMap::new();
    for snapshot in state.snapshots.values().filter(|it| it.purpose == Purpose::User) {
        if let Some(why) = &snapshot.given_up {
            lost.entry(snapshot.instance).or_insert((Vec::new(), why)).0.push(&snapshot.name);
        }
    }
    for (id, (mut names, why)) in lost {
        let Some(instance) = state.instances.get(&id) else { continue };
        names.sort_unstable();
        let (name, noun) = (&instance.name, if names.len() == 1 { "snapshot" } else { "snapshots" });
        let text = format!("{name} has lost its {noun} {}: {why}.", names.join(", "));
        let advice = format!("Remove the cause, then run 'cardume snapshot remove {name} NAME' for each.");
        found.add(Code::SnapshotGivenUp, name, Severity::Warning, text, advice);
    }
}
