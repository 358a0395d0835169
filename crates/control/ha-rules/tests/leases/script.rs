//! Test tables with one step per line: `<milliseconds> <event> | <effects>`. A table is executed and printed again, and
//! must come out unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_rules::{Mutant, Now, Times, grants, guard, message};
use model::{Evidence, Generation, Incarnation, NodeId, RunId, Uuid};

pub fn inc() -> Incarnation {
    Incarnation::first(Uuid::from_u128(0x11))
}

pub fn ms(ms: u64) -> Now {
    Duration::from_millis(ms)
}

/// Returns the round figures that the tables use: h 100 ms, L 1000 ms, W 1101 ms.
pub fn times() -> Times {
    Times { renew: ms(100), slack: ms(100), park: ms(5000), ..Times::for_lease(ms(1000)) }
}

/// A state machine that handles a line's event and formats the effects.
pub trait Machine {
    fn take(&mut self, now: Now, words: &[&str]) -> String;
}

/// Runs a table and compares.
pub fn check(machine: impl Machine, table: &str) {
    let (written, came) = run(machine, table);
    assert_eq!(came.join("\n"), written.join("\n"));
}

/// Asserts that a mutant deviates from the table.
pub fn must_differ(machine: impl Machine, table: &str, mutant: Mutant) {
    let (written, came) = run(machine, table);
    assert_ne!(came, written, "{mutant:?} was not found");
}

fn run(mut machine: impl Machine, table: &str) -> (Vec<String>, Vec<String>) {
    let mut written = Vec::new();
    let mut came = Vec::new();
    for line in table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()).filter(|words| !words.is_empty())
    {
        let bar = line.iter().position(|word| *word == "|").unwrap_or(line.len());
        let (event, effects) = (&line[..bar], &line[(bar + 1).min(line.len())..]);
        let now = ms(event[0].parse().expect("a line begins with the time"));
        written.push(format!("{} | {}", event.join(" "), effects.join(" ")));
        came.push(format!("{} | {}", event.join(" "), machine.take(now, &event[1..])));
    }
    (written, came)
}

fn number(word: &str) -> u64 {
    word.parse().unwrap_or_else(|_| panic!("{word:?} is no number"))
}

fn runs(set: &BTreeSet<RunId>) -> String {
    set.iter().map(|run| run.to_string()).collect::<Vec<_>>().join(",")
}

fn nodes(set: &BTreeSet<NodeId>) -> String {
    set.iter().map(|node| node.to_string()).collect::<Vec<_>>().join(",")
}

/// The guard of node 1.
pub struct GuardTable(guard::Guard);

impl GuardTable {
    pub fn new(mutant: Option<Mutant>) -> Self {
        Self(guard::Guard::new(times(), Now::ZERO).with(mutant))
    }
}

impl Machine for GuardTable {
    fn take(&mut self, now: Now, words: &[&str]) -> String {
        use guard::{Effect, Event};
        let identity = |generation: &str| guard::Identity {
            inc: inc(),
            node: NodeId(1),
            generation: Generation(number(generation)),
        };
        let event = match words {
            ["daemon", "begins"] => Event::DaemonBegins,
            ["daemon", "loading"] => Event::DaemonLoading,
            ["daemon", "none"] => Event::Daemon(None),
            ["daemon", generation] => Event::Daemon(Some(identity(generation))),
            ["run", run, rest @ ..] => {
                let protection = match rest {
                    [] => guard::Protection::PauseThenKill,
                    ["mirrored"] => guard::Protection::Pause,
                    _ => guard::Protection::None,
                };
                Event::Register { run: RunId(number(run)), protection }
            }
            ["ended", run] => Event::Ended(RunId(number(run))),
            // granted <q> <generation> <term> <master> [in <milliseconds>] <runs>
            ["granted", q, generation, term, master, rest @ ..] => {
                let (renew_in_ms, rest) = match rest {
                    ["in", ms, rest @ ..] => (Some(number(ms) as u32), rest),
                    _ => (None, rest),
                };
                let grant = message::Grant {
                    inc: inc(),
                    term: number(term),
                    generation: Generation(number(generation)),
                    q: number(q),
                    lease_ms: 1000,
                    master: NodeId(number(master)),
                    runs: rest.iter().map(|run| RunId(number(run))).collect(),
                    renew_in_ms,
                };
                Event::Answer { q: number(q), answer: message::Answer::Granted(grant) }
            }
            // refused <q> <generation> <term>
            ["refused", q, generation, term] => {
                let answer = message::Answer::Ended { now: Generation(number(generation)), term: number(term) };
                Event::Answer { q: number(q), answer }
            }
            ["not-master", q, hint] => {
                let hint = hint.parse().ok().map(NodeId);
                Event::Answer { q: number(q), answer: message::Answer::NotMaster(hint) }
            }
            ["recorded", lease] => Event::RecordedLease(ms(number(lease))),
            ["tick"] => Event::Tick,
            other => panic!("{other:?} is no event of a guard"),
        };
        let mut out = Vec::new();
        self.0.step(now, event, &mut out);
        let said = out.iter().map(|effect| match effect {
            Effect::Renew { q, identity, without_address, master } => {
                let to = master.map_or("all".to_owned(), |master| master.to_string());
                let without = if *without_address > 0 { format!(" without {without_address}") } else { String::new() };
                format!("renew {q} as {} to {to}{without}", identity.generation)
            }
            Effect::Lease(until) => format!("lease {}", until.as_millis()),
            Effect::Pause(set) => format!("pause {}", runs(set)),
            Effect::Resume(set) => format!("resume {}", runs(set)),
            Effect::Kill(set) => format!("kill {}", runs(set)),
            Effect::DropAddress => "drop-address".to_owned(),
            Effect::ReplaceDaemon => "replace-daemon".to_owned(),
            Effect::ReplaceDisks => "replace-disks".to_owned(),
        });
        said.collect::<Vec<_>>().join("; ")
    }
}

/// A master's leases.
pub struct GrantsTable(grants::Grants);

impl GrantsTable {
    pub fn new(mutant: Option<Mutant>) -> Self {
        Self(grants::Grants::new(times(), inc(), Now::ZERO).with(mutant))
    }
}

impl Machine for GrantsTable {
    fn take(&mut self, now: Now, words: &[&str]) -> String {
        use grants::{Effect, Event, NodeStanding};
        // `2:7a` is node 2 in generation 7, armed; `2:7ad` is also dead.
        let standing = |word: &&str| {
            let (node, rest) = word.split_once(':').expect("a node and its generation");
            let generation = Generation(number(rest.trim_end_matches(['a', 'd'])));
            (NodeId(number(node)), NodeStanding { generation, dead: rest.contains('d'), armed: rest.contains('a') })
        };
        let event = match words {
            ["nodes", list @ ..] => Event::Nodes(list.iter().map(standing).collect::<BTreeMap<_, _>>()),
            ["voters", sets @ ..] => {
                let set = |word: &&str| word.split(',').map(|node| NodeId(number(node))).collect();
                Event::Voters(sets.iter().map(set).collect())
            }
            // renew <node> <generation> <q>
            ["renew", node, generation, q, rest @ ..] => Event::Renew(message::Renew {
                inc: inc(),
                node: NodeId(number(node)),
                generation: Generation(number(generation)),
                q: number(q),
                without_address: rest.first().map_or(0, |term| number(term)),
                watchdog_s: None,
            }),
            ["confirmed", voter, round] => Event::Confirmed { voter: NodeId(number(voter)), round: number(round) },
            ["acked", voter, age] => Event::TermBarrierAck { voter: NodeId(number(voter)), age: ms(number(age)) },
            ["cancelled", node, generation] => {
                Event::ExpiryCancelled { node: NodeId(number(node)), generation: Generation(number(generation)) }
            }
            ["grace", length] => Event::Grace(ms(number(length))),
            ["schedule"] => Event::Schedule,
            ["tick"] => Event::Tick,
            other => panic!("{other:?} is no event of a master"),
        };
        let mut out = Vec::new();
        self.0.step(now, event, &mut out);
        let said = out.iter().map(|effect| match effect {
            Effect::Confirm { round } => format!("confirm {round}"),
            Effect::TermBarrier { voters } => format!("barrier {}", nodes(voters)),
            Effect::Grant { node, generation, q } => match self.0.renew_in_ms(now) {
                Some(ms) => format!("grant {node}:{generation} {q} in {ms}"),
                None => format!("grant {node}:{generation} {q}"),
            },
            Effect::Refuse { node, q, now } => format!("refuse {node} {q}, it is {now}"),
            Effect::Expire { node, generation, evidence } => match evidence {
                Evidence::LeaseEnded { silent_ms, wait_ms, of_older_master, voters } => {
                    let of = if *of_older_master { " of an older master" } else { "" };
                    let voters = nodes(&voters.iter().copied().collect());
                    format!("expire {node}:{generation} after {silent_ms} of {wait_ms}{of} by {voters}")
                }
                other => panic!("a master's leases know of nothing like {other:?}"),
            },
        });
        said.collect::<Vec<_>>().join("; ")
    }
}
