//! Nodes that `cardume cluster upgrade run` can update without touching the host.

use crate::Config;

impl Config {
    /// Gives each node's apt a root of its own, `/run/root`, which is kept in the node's directory `store`. Call this
    /// before anything else wraps the daemon's command.
    pub fn use_own_apt(&mut self, store: &str) {
        self.daemon.splice(..1, ["sh", "-c", include_str!("apt.sh"), "sh", store].map(str::to_owned));
    }
}
