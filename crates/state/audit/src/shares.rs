//! Whose space a record takes. A record can displace only older ones of its own account.

use std::collections::BTreeMap;

use model::SystemUser;
use model::caller::{ROOT, remote_user};
use protocol::audit::{CLUSTER, Kind, Outcome, Record};

const MIB: u64 = 1 << 20;

/// The limits of a group of accounts, in bytes of JSON.
#[derive(Clone, Copy, Debug)]
pub struct Pool {
    /// What one account may hold.
    pub share: u64,
    /// Once the accounts hold this much together, they keep their size.
    pub total: u64,
}

/// The limits of a store.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Root, the cluster's own decisions, and the notes of gaps.
    pub trusted: Pool,
    /// The system users. An admin decides how often some of them submit jobs.
    pub system: Pool,
    pub users: Pool,
    /// Refusals cost their sender nothing, so they must not displace what the same user has changed.
    pub refusals: Pool,
    /// Larger than any record. An account may hold one block even in a full pool.
    pub block: u64,
    /// An admin can create any number of users. Those beyond this number share one account.
    pub accounts: usize,
}

impl Limits {
    pub const DEFAULT: Self = Self {
        trusted: Pool { share: 512 * MIB, total: 768 * MIB },
        system: Pool { share: 256 * MIB, total: 512 * MIB },
        users: Pool { share: 128 * MIB, total: 384 * MIB },
        refusals: Pool { share: 4 * MIB, total: 64 * MIB },
        block: 32 << 10,
        accounts: 4096,
    };
}

/// Returns a record's account as `POOL/NAME`.
pub fn account(record: &Record) -> String {
    use SystemUser::{Balancer, Repair, Schedule, Uplink, Watcher};
    let user = record.user.as_str();
    // An owner has one account, whether or not they act as one.
    let person = remote_user(user).map_or_else(|| user.to_owned(), |name| format!("rapi:{name}"));
    let is_system = [Watcher, Schedule, Uplink, Repair, Balancer].iter().any(|it| it.name() == user);
    match (record.kind, record.outcome) {
        (Kind::Gap, _) => "trusted/gaps".into(),
        // Anybody can fail to sign in as this user.
        (Kind::SignIn, Outcome::Refused) => format!("refusals/sign-ins as {person}"),
        _ if is_system => format!("system/{user}"),
        _ if user == ROOT || user == CLUSTER => format!("trusted/{user}"),
        (Kind::Request | Kind::User | Kind::Access, Outcome::Refused) => format!("refusals/{person}"),
        _ => format!("users/{person}"),
    }
}

fn pool(account: &str) -> &str {
    account.split_once('/').map_or(account, |(pool, _)| pool)
}

/// The bytes that each account holds.
///
/// A pool is given out in blocks. An account keeps its last block while its records displace each other, so others can't
/// take its space bit by bit.
#[derive(Debug)]
pub struct Usage {
    limits: Limits,
    accounts: BTreeMap<String, u64>,
    pools: BTreeMap<String, u64>,
}

impl Usage {
    pub fn new(limits: Limits) -> Self {
        Self { limits, accounts: BTreeMap::new(), pools: BTreeMap::new() }
    }

    fn claim(&self, bytes: u64) -> u64 {
        bytes.next_multiple_of(self.limits.block)
    }

    pub fn of(&self, account: &str) -> u64 {
        self.accounts.get(account).copied().unwrap_or(0)
    }

    pub fn set(&mut self, account: &str, bytes: u64) {
        let (before, after) = (self.claim(self.of(account)), self.claim(bytes));
        let total = self.pools.entry(pool(account).to_owned()).or_default();
        *total = *total + after - before;
        if bytes == 0 {
            self.accounts.remove(account);
        } else {
            self.accounts.insert(account.to_owned(), bytes);
        }
    }

    /// Returns the account in which a record is stored.
    pub fn account_for(&self, record: &Record) -> String {
        let own = account(record);
        let has_room = self.accounts.len() < self.limits.accounts
            || self.of(&own) > 0
            || matches!(pool(&own), "trusted" | "system");
        if has_room { own } else { format!("{}/others", pool(&own)) }
    }

    /// Returns the most that an account may hold after its next record.
    pub fn allowance(&self, account: &str) -> u64 {
        let Pool { share, total } = match pool(account) {
            "trusted" => self.limits.trusted,
            "system" => self.limits.system,
            "users" => self.limits.users,
            _ => self.limits.refusals,
        };
        let free = total.saturating_sub(self.pools.get(pool(account)).copied().unwrap_or(0));
        (self.claim(self.of(account)) + free).clamp(self.limits.block, share)
    }
}
