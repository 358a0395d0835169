//! An instance's fault tolerance, and what it costs the guest.

use model::ft::FtState;
use model::{Instance, State};
use protocol::agent::{FtStatistics, LiveInstance};
use protocol::format::{Units, size};
use protocol::wire::Tree;

use super::entry;
use crate::ft;
use crate::list::{Asked, Live, ObservedState};

pub(super) fn tree(
    state: &State,
    live: &Live,
    instance: &Instance,
    observed: Option<ObservedState<'_>>,
) -> Option<Tree> {
    let ft = ft::committed(state, instance)?;
    let mut entries = vec![entry("state", ft.state.as_str())];
    if matches!(ft.state, FtState::Syncing | FtState::Unprotected) {
        entries.push(entry("cause", ft::why_unprotected(state, instance)));
    }
    entries.extend(ft.backup.map(|node| entry("backup node", node)));
    if let (FtState::Protected, Some(ObservedState::Running(run))) = (ft.state, observed)
        && let Asked::Answer(facts) = live.facts(state, instance.primary)
        && let Some(statistics) = facts.ft.iter().find(|statistics| statistics.instance == instance.id)
    {
        entries.extend(costs(statistics, run));
    }
    entries.extend(ft.takeover.map(|outcome| entry("last takeover", outcome.as_str())));
    entries.extend(ft.takeover_reason.map(|why| entry("booted because", why)));
    Some(Tree::Map(entries))
}

fn costs(statistics: &FtStatistics, run: &LiveInstance) -> [(String, Tree); 4] {
    let [paused, elapsed] = [statistics.paused_us, statistics.elapsed_us.max(1)].map(|micros| micros as f64 / 1e6);
    let share = paused / elapsed;
    let sent = size(statistics.bytes as f64 / f64::from(1 << 20), Units::Human);
    let clock = if run.guest.as_ref().is_some_and(|guest| matches!(guest.agent.as_str(), "running" | "frozen")) {
        "corrected through the guest agent".to_owned()
    } else {
        format!("loses about {:.1} s a minute, and no guest agent corrects it", share * 60.0)
    };
    [
        entry("checkpoints", format_args!("{} in {elapsed:.0} s, {sent} in total", statistics.checkpoints)),
        entry("held frames", statistics.held_frames),
        entry("paused", format_args!("{:.1} % of the time, {paused:.1} s in total", share * 100.0)),
        entry("guest clock", clock),
    ]
}
