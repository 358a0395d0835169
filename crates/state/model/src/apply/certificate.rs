//! The settings of ACME, and the results of its orders.

use std::sync::Arc;

use crate::certificate::{Acme, AcmeChange, AcmeSettings, OrderFailure};
use crate::command::{Applied, Rejection};
use crate::{State, Timestamp, Uuid};

impl State {
    pub(super) fn change_acme(&mut self, change: &AcmeChange, at: Timestamp) -> Result<Applied, Rejection> {
        match change {
            AcmeChange::Set { settings, revision } => {
                let old = self.acme.take().map(Arc::unwrap_or_clone);
                let certificate = old.as_ref().and_then(|old| old.certificate.clone());
                let account = old.filter(|old| has_same_account(&old.settings, settings)).and_then(|old| old.account);
                let settings = AcmeSettings::clone(settings);
                self.acme = Some(Arc::new(Acme { settings, revision: *revision, account, certificate, failure: None }));
            }
            AcmeChange::Remove => {
                if self.acme.take().is_none() {
                    reject!(State, "The cluster orders no certificate by ACME");
                }
            }
            AcmeChange::Registered { revision, account } => self.acme_at(*revision)?.account = Some(account.clone()),
            AcmeChange::Issued { revision, certificate } => {
                let acme = self.acme_at(*revision)?;
                (acme.certificate, acme.failure) = (Some((**certificate).clone()), None);
            }
            AcmeChange::Failed { revision, text } => {
                let acme = self.acme_at(*revision)?;
                let count = acme.failure.as_ref().map_or(1, |failure| failure.count.saturating_add(1));
                acme.failure = Some(OrderFailure { at, text: text.clone(), count });
            }
        }
        Ok(Applied::Done)
    }

    fn acme_at(&mut self, revision: Uuid) -> Result<&mut Acme, Rejection> {
        match &mut self.acme {
            Some(acme) if acme.revision == revision => Ok(Arc::make_mut(acme)),
            _ => reject!(State, "The settings of the certificate were changed or removed during the order"),
        }
    }
}

fn has_same_account(old: &AcmeSettings, new: &AcmeSettings) -> bool {
    let key_id = |settings: &AcmeSettings| settings.external_account.as_ref().map(|account| account.key_id.clone());
    old.directory == new.directory && key_id(old) == key_id(new)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::apply::testing::{cluster_of, run};
    use crate::certificate::Challenge;
    use crate::{Command, NodeId, Secret};

    fn settings(directory: &str) -> AcmeSettings {
        serde_json::from_value(json!({"directory": directory, "domain": "Example.test"})).unwrap()
    }

    #[test]
    fn an_account_stays_with_its_server_and_a_late_result_is_rejected() {
        let mut state = cluster_of("c");
        let set = |directory, revision| {
            let settings = Box::new(settings(directory));
            Command::Acme(AcmeChange::Set { settings, revision: Uuid::from_u128(revision) })
        };
        let registered = |revision| {
            Command::Acme(AcmeChange::Registered { revision: Uuid::from_u128(revision), account: Secret("key".into()) })
        };
        run(&mut state, vec![set("a", 1), registered(1), set("a", 2)]).unwrap();
        assert!(state.acme.as_ref().unwrap().account.is_some());
        assert!(state.secrets_mut().iter().any(|secret| *secret == "key"));
        run(&mut state, vec![set("b", 3)]).unwrap();
        run(&mut state, vec![registered(2)]).unwrap_err();
        assert!(state.acme.as_ref().unwrap().account.is_none());
        run(&mut state, vec![Command::Acme(AcmeChange::Remove)]).unwrap();
        run(&mut state, vec![registered(3)]).unwrap_err();
    }

    #[test]
    fn a_witness_is_never_certified_and_an_absent_server_only_by_dns() {
        let (mut state, mut settings) = (cluster_of("ccw"), settings("a"));
        state.cluster.as_mut().unwrap().name = "vm.example.org".into();
        state.nodes.get_mut(&NodeId(2)).unwrap().offline = true;
        let [first, second] = [1, 2].map(|id| format!("{}.example.test", state.node_name(NodeId(id))));
        assert_eq!(settings.wanted_names(&state), [first.clone(), "vm.example.org".into()].into());
        settings.challenge = Challenge::DnsProgram { program: "/bin/dns".into(), wait_s: 0 };
        assert_eq!(settings.wanted_names(&state), [first, second, "vm.example.org".into()].into());
    }
}
