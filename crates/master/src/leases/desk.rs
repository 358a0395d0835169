//! The master's leases: where guards ask, and what it asks of voters for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use agent::Member;
use guard::boottime;
use ha_controller::{Sentence, runs_of};
use ha_rules::grants::{Effect, Event, Grants, Standing};
use ha_rules::message::{Answer, Confirm, Fence, Fenced, Grant, Renew};
use ha_rules::{Now, Times};
use model::{Incarnation, Life, NodeId, NodeLife, State};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::{CONFIRM_PATH, Doubts, FENCE_PATH, Voting};

/// Words that may wait at the desk. More come only if nobody sits there.
const INBOX: usize = 1024;

/// What comes to the desk.
enum Word {
    Renew(Renew, oneshot::Sender<Answer>),
    Event(Event),
}

/// The leases of one term in office.
pub struct Desk {
    incarnation: Incarnation,
    term: u64,
    grants: Mutex<Grants>,
    /// The master's own vote.
    voting: Arc<Voting>,
    inbox: mpsc::Sender<Word>,
}

/// What is needed to [run](Desk::run) a desk.
pub struct Inbox(mpsc::Receiver<Word>);

impl Desk {
    /// Of the master of `term`, which has just taken office.
    pub fn new(times: Times, incarnation: Incarnation, term: u64, voting: Arc<Voting>) -> (Self, Inbox) {
        let (inbox, words) = mpsc::channel(INBOX);
        let grants = Mutex::new(Grants::new(times, incarnation, boottime()));
        (Self { incarnation, term, grants, voting, inbox }, Inbox(words))
    }

    /// The times of this cluster's leases.
    pub fn times(&self) -> Times {
        self.grants().times()
    }

    /// See [`Grants::old_leases_ended`].
    pub fn old_leases_ended(&self) -> Option<u64> {
        self.grants().old_leases_ended(boottime())
    }

    /// Answers a guard, after a round that began after it asked; [`Answer::NotYet`] if that takes too long to be of use.
    pub async fn renew(&self, renew: Renew) -> Answer {
        let (answer, answered) = oneshot::channel();
        if self.inbox.try_send(Word::Renew(renew, answer)).is_err() {
            return Answer::NotYet;
        }
        match tokio::time::timeout(self.patience(), answered).await {
            Ok(Ok(answer)) => answer,
            _ => Answer::NotYet,
        }
    }

    /// A sentence was not carried out: that life goes on, or has ended another way.
    pub async fn pardon(&self, node: NodeId, life: Life) {
        // An inbox that is closed belongs to an office that is over.
        let _ = self.inbox.send(Word::Event(Event::Pardoned { node, life })).await;
    }

    /// See [`Grants::without_address`].
    pub fn without_address(&self, node: NodeId) -> u64 {
        self.grants().without_address(node)
    }

    /// How long ago the newest round began that could have granted the node a lease.
    pub fn age(&self, node: NodeId) -> Option<Duration> {
        self.grants().age(node, boottime())
    }

    /// See [`Grants::has_lapsed`].
    pub fn has_lapsed(&self, node: NodeId) -> bool {
        self.grants().has_lapsed(node, boottime())
    }

    /// See [`Grants::is_awaited`].
    pub fn is_awaited(&self, node: NodeId) -> bool {
        self.grants().is_awaited(node, boottime())
    }

    /// See [`Grants::grace_left`].
    pub fn grace_left(&self, node: NodeId) -> Duration {
        self.grants().grace_left(node, boottime())
    }

    /// Whether everything that older masters granted has ended (L6).
    pub fn is_settled(&self) -> bool {
        // A node that there never was got nothing from this one.
        self.grants().has_lapsed(NodeId(0), boottime())
    }

    /// Whether the node's guard gets leases.
    pub fn is_served(&self, node: NodeId) -> bool {
        self.age(node).is_some_and(|age| age < self.times().lease)
    }

    /// How long an answer is of use to who asked: it asks again meanwhile.
    fn patience(&self) -> Duration {
        self.times().renew * 4
    }

    fn grants(&self) -> MutexGuard<'_, Grants> {
        self.grants.lock()
    }

    /// Sits at the desk until the log is closed, or nobody takes sentences any more. What is to be declared dead goes to
    /// `sentences`.
    pub async fn run(
        self: Arc<Self>,
        member: Arc<Member>,
        inbox: Inbox,
        mut doubts: Doubts,
        sentences: mpsc::UnboundedSender<Sentence>,
    ) {
        let Inbox(mut words) = inbox;
        let mut views = member.log.watch_configuration();
        let mut statuses = member.log.watch_status();
        let mut standings = None;
        let mut grace = None;
        let mut length = None;
        let mut voters = Vec::new();
        let mut waiting = Waiting::default();
        let mut asked = JoinSet::new();
        loop {
            let mut effects = Vec::new();
            {
                let grace_s = views.borrow().state.ha_settings.grace_s;
                if grace.replace(grace_s) != Some(grace_s) {
                    self.step(Event::Grace(Duration::from_secs(grace_s.into())), &mut effects);
                }
                let state = Arc::clone(&views.borrow_and_update().state);
                let (times, change) = (Times::of(&state), state.old_lease.map(|old| old.change));
                if length.replace((times, change)) != Some((times, change)) {
                    self.step(Event::Lease { times, change }, &mut effects);
                    doubts.follow(times);
                }
                let now_standing = standings_in(&state);
                if standings.as_ref() != Some(&now_standing) {
                    self.step(Event::Nodes(now_standing.clone()), &mut effects);
                    doubts.know(&now_standing);
                    standings = Some(now_standing);
                }
                let configurations = statuses.borrow_and_update().configurations.clone();
                if voters != configurations {
                    self.step(Event::Voters(configurations.clone()), &mut effects);
                    voters = configurations;
                }
            }
            self.carry_out(effects, &member, &voters, &mut waiting, &mut asked, &sentences);
            let due = [self.grants().next(), doubts.next()].into_iter().flatten().min();
            let event = tokio::select! {
                biased;
                // What has come is heard before anybody is judged for having been silent (L7).
                word = words.recv() => match word {
                    None => return,
                    Some(Word::Event(event)) => Some(event),
                    Some(Word::Renew(renew, answer)) => {
                        // A request comes once on each network.
                        if waiting.newest.insert(renew.node, renew.q) != Some(renew.q) {
                            doubts.hear(renew.node);
                        }
                        waiting.add(&renew, answer).then_some(Event::Renew(renew))
                    }
                },
                changed = views.changed() => match changed {
                    Ok(()) => None,
                    Err(_) => return,
                },
                changed = statuses.changed() => match changed {
                    Ok(()) => None,
                    Err(_) => return,
                },
                Some(_) = asked.join_next() => None,
                () = until(due) => {
                    doubts.look();
                    Some(Event::Tick)
                }
            };
            if let Some(event) = event {
                let mut effects = Vec::new();
                self.step(event, &mut effects);
                self.carry_out(effects, &member, &voters, &mut waiting, &mut asked, &sentences);
            }
        }
    }

    fn step(&self, event: Event, effects: &mut Vec<Effect>) {
        self.grants().step(boottime(), event, effects);
    }

    fn carry_out(
        &self,
        effects: Vec<Effect>,
        member: &Arc<Member>,
        voters: &[BTreeSet<NodeId>],
        waiting: &mut Waiting,
        asked: &mut JoinSet<()>,
        sentences: &mpsc::UnboundedSender<Sentence>,
    ) {
        for effect in effects {
            match effect {
                Effect::Confirm { round } => self.confirm(round, member, voters, asked),
                Effect::Fence { voters } => self.fence(&voters, member, asked),
                Effect::Grant { node, life, q } => {
                    let state = member.state();
                    let lease_ms = u32::try_from(self.times().lease.as_millis()).unwrap_or(u32::MAX);
                    let runs = runs_of(&state, NodeLife { node, life });
                    let (inc, term, master) = (self.incarnation, self.term, member.id);
                    waiting.answer(node, q, Answer::Granted(Grant { inc, term, life, q, lease_ms, master, runs }));
                }
                Effect::Refuse { node, q, now } => waiting.answer(node, q, Answer::Ended { now, term: self.term }),
                Effect::Condemn { node, life, evidence } => {
                    // Nobody takes it: the office is over.
                    let _ = sentences.send(Sentence { node, life, evidence });
                }
            }
        }
    }

    fn confirm(&self, round: u64, member: &Arc<Member>, voters: &[BTreeSet<NodeId>], asked: &mut JoinSet<()>) {
        let confirm = Confirm { inc: self.incarnation, term: self.term, round };
        let all: BTreeSet<NodeId> = voters.iter().flatten().copied().collect();
        for voter in all {
            if voter == member.id {
                if self.voting.confirm(member.incarnation(), &member.log.status(), &confirm, boottime()) {
                    self.tell(Event::Confirmed { voter, round });
                }
                continue;
            }
            let (inbox, within) = (self.inbox.clone(), self.patience());
            let call = ask::<_, bool>(Arc::clone(member), voter, CONFIRM_PATH, confirm, within);
            asked.spawn(async move {
                if call.await == Some(true) {
                    let _ = inbox.send(Word::Event(Event::Confirmed { voter, round })).await;
                }
            });
        }
    }

    fn fence(&self, voters: &BTreeSet<NodeId>, member: &Arc<Member>, asked: &mut JoinSet<()>) {
        let fence = Fence { inc: self.incarnation, term: self.term };
        let fenced = |voter, fenced: Fenced| {
            let answer = Event::Fenced { voter, age: Duration::from_millis(fenced.age_ms) };
            fenced.cold.then_some(Event::ColdVoter).into_iter().chain([answer])
        };
        for voter in voters.iter().copied() {
            if voter == member.id {
                let own = self.voting.fence(member.incarnation(), &member.log.status(), &fence, boottime());
                own.into_iter().flat_map(|own| fenced(voter, own)).for_each(|event| self.tell(event));
                continue;
            }
            let (inbox, within) = (self.inbox.clone(), self.patience());
            let call = ask::<_, Option<Fenced>>(Arc::clone(member), voter, FENCE_PATH, fence, within);
            asked.spawn(async move {
                if let Some(Some(answer)) = call.await {
                    for event in fenced(voter, answer) {
                        let _ = inbox.send(Word::Event(event)).await;
                    }
                }
            });
        }
    }

    /// For who sits at the desk and must not wait for itself. A full inbox loses it, as a network might.
    fn tell(&self, event: Event) {
        let _ = self.inbox.try_send(Word::Event(event));
    }
}

/// Guards that wait for their answers.
#[derive(Default)]
struct Waiting {
    answers: BTreeMap<(NodeId, u64), Vec<oneshot::Sender<Answer>>>,
    /// The request that each guard has sent last.
    newest: BTreeMap<NodeId, u64>,
}

impl Waiting {
    /// Whether no copy of the request is waiting already.
    fn add(&mut self, renew: &Renew, answer: oneshot::Sender<Answer>) -> bool {
        self.answers.retain(|_, copies| copies.iter().any(|answer| !answer.is_closed()));
        let copies = self.answers.entry((renew.node, renew.q)).or_default();
        copies.push(answer);
        copies.len() == 1
    }

    fn answer(&mut self, node: NodeId, q: u64, answer: Answer) {
        for waiting in self.answers.remove(&(node, q)).into_iter().flatten() {
            // One that does not wait any more has asked again.
            let _ = waiting.send(answer.clone());
        }
    }
}

/// Asks a voter. `None`: it did not answer in time; it will be asked again, so nobody needs the reason.
async fn ask<Q: Serialize, A: DeserializeOwned>(
    member: Arc<Member>,
    voter: NodeId,
    path: &'static str,
    question: Q,
    within: Duration,
) -> Option<A> {
    let address = member.address_of(voter)?;
    let answer = member.client.call_json(voter.0, address, rpc::Lane::Lease, path, &question, within).await;
    answer.inspect_err(|error| tracing::trace!(%voter, path, error = crate::chain(error), "no answer")).ok()
}

async fn until(due: Option<Now>) {
    match due {
        Some(due) => tokio::time::sleep(due.saturating_sub(boottime())).await,
        None => std::future::pending().await,
    }
}

/// The nodes, as leases see them.
fn standings_in(state: &State) -> BTreeMap<NodeId, Standing> {
    // The master can't declare itself dead, nor an exempt node.
    let other = |id: NodeId| state.office.is_none_or(|office| office.node != id) && !state.exemptions.contains(id);
    let standing =
        |id: NodeId, node: &model::Node| Standing { life: node.life, dead: node.dead, armed: node.armed && other(id) };
    state.nodes.iter().map(|(id, node)| (*id, standing(*id, node))).collect()
}
