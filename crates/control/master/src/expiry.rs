//! Records in the state when a user or a grant has expired, so that rights can be judged without a clock.

use std::sync::Arc;
use std::time::Duration;

use model::Command;
use model::user::Accounts;

use crate::MasterTerm;

/// The longest sleep while anything has an expiry time, since the clock may be set meanwhile.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl MasterTerm {
    /// Returns the accounts as [`Self::wait_for_other_accounts`] sees them.
    pub(crate) fn accounts(&self) -> Arc<Accounts> {
        Arc::clone(&self.log().watch_configuration().borrow().state.accounts)
    }

    /// States share their accounts until those change, so this compares no users.
    pub(crate) async fn wait_for_other_accounts(&self, known: &Arc<Accounts>) {
        self.wait_for_configuration(|state| !Arc::ptr_eq(&state.accounts, known)).await;
    }
}

pub(crate) async fn run(term: &MasterTerm) {
    loop {
        let (accounts, now) = (term.accounts(), agent::now());
        let next = accounts.expiries().filter(|expires| *expires > now).min();
        let mut wait =
            next.map_or(Duration::MAX, |next| Duration::from_micros(next.0 - now.0)).min(CLOCK_CHECK_INTERVAL);
        if accounts.is_expiry_due(now) {
            wait = RETRY_DELAY;
            if let Err(failure) = term.submit(vec![Command::ExpireAccess]).await {
                tracing::info!(failure = failure.text, "the expiry of users and grants is not recorded yet");
            }
        }
        let has_expiries = accounts.expiries().next().is_some();
        tokio::select! {
            () = tokio::time::sleep(wait), if has_expiries => {}
            () = term.wait_for_other_accounts(&accounts) => {}
        }
    }
}
