//! The guard's mutants that need no place in its logic, because they falsify an event or the records that it meets.

use std::time::Duration;

use super::{Event, Guard, Phase, Protection};
use crate::Mutant;
use crate::message::{Answer, Grant};

impl Guard {
    /// Injects a mutant.
    pub fn with(mut self, mutant: Option<Mutant>) -> Self {
        self.broken = mutant.into();
        self
    }

    /// Returns the event to handle in place of `event`.
    pub(super) fn falsify_event(&mut self, mut event: Event) -> Event {
        let broken = self.broken;
        match &mut event {
            Event::DaemonLoading if broken.is(Mutant::SettlesWhileLoading) => return Event::Daemon(self.identity),
            Event::DaemonLoading if broken.is(Mutant::NoTimeToSettle) => {
                self.daemon.on_connect(self.now);
                return Event::Daemon(self.identity);
            }
            Event::RecordedLease(_) if broken.is(Mutant::IgnoresRecordedLease) => return Event::Tick,
            Event::Register { protection: protection @ Protection::Pause, .. }
                if broken.is(Mutant::KilledOnTimeout) || broken.is(Mutant::ContinuedOnTimeout) =>
            {
                *protection = Protection::PauseThenKill;
            }
            Event::Answer { answer: Answer::Granted(grant), .. } => self.falsify_grant(grant),
            _ => {}
        }
        if broken.is(Mutant::ContinuedOnTimeout) {
            self.times.park = self.times.lease;
        }
        event
    }

    fn falsify_grant(&mut self, grant: &mut Grant) {
        if self.broken.is(Mutant::RenewedByAnswering)
            && let Some(sent) = self.sent_at.get_mut(&grant.q)
        {
            *sent = self.now;
        }
        if self.broken.is(Mutant::RenewsWhenTold)
            && let Some(ms) = grant.renew_in_ms
        {
            self.next_renew = self.now + Duration::from_millis(ms.into());
        }
        if self.broken.is(Mutant::ContinuedWithoutAsking) {
            for (id, run) in &mut self.runs {
                if let Phase::Paused { next_q, .. } = &mut run.phase {
                    *next_q = 0;
                    grant.runs.insert(*id);
                }
            }
        }
    }
}
