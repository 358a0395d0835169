//! Relates problems to those that they follow from, so that one cause is shown once.

use std::collections::BTreeMap;

use model::State;
use model::health::{ObjectKind, Problem, ProblemId};
use protocol::health::Code;

/// Returns the root cause of each problem that has one.
pub(crate) fn of(state: &State, problems: &[Problem]) -> BTreeMap<ProblemId, ProblemId> {
    let mut by_code = BTreeMap::<&str, Vec<&Problem>>::new();
    problems.iter().for_each(|problem| by_code.entry(&problem.code).or_default().push(problem));
    let of_code = |code: &Code| by_code.get(code.as_str()).into_iter().flatten().copied();
    let mut roots = BTreeMap::<ProblemId, ProblemId>::new();
    // The table has causes before their effects, so a cause's own root is known by then.
    for code in Code::ALL {
        for effect in of_code(code) {
            if let Some(cause) =
                code.causes().iter().flat_map(of_code).find(|cause| affects(state, cause, *code, effect))
            {
                roots.insert(effect.id(), roots.get(&cause.id()).cloned().unwrap_or_else(|| cause.id()));
            }
        }
    }
    roots
}

/// Whether the object of `effect` depends on that of `cause`.
fn affects(state: &State, cause: &Problem, code: Code, effect: &Problem) -> bool {
    match (cause.kind, effect.kind) {
        (ObjectKind::Cluster, ObjectKind::Instance) if cause.name == super::links::TO_WITNESS => false,
        (ObjectKind::Cluster, _) | (_, ObjectKind::Cluster) => true,
        (ObjectKind::Node, ObjectKind::Instance) => {
            let objects = state.node_by_name(&cause.name).zip(state.instance_by_name(&effect.name));
            let concerns_replicas = matches!(code, Code::SingleCopy | Code::ReplicaDisconnected | Code::IoStalled);
            objects.is_some_and(|((node, _), instance)| {
                instance.primary == node || concerns_replicas && instance.secondaries.contains(&node)
            })
        }
        _ => cause.name == effect.name,
    }
}
