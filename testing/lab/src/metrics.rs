//! Reads a node's `/metrics`.

use anyhow::Context as _;

use crate::Lab;

/// The metrics of one node at one instant.
pub(crate) struct Metrics(String);

impl Metrics {
    pub fn scrape(lab: &Lab, node: &str) -> anyhow::Result<Self> {
        const SCRAPE: &str = "curl -fsS --noproxy '*' --unix-socket /run/cardume/api.sock http://localhost/metrics";
        Ok(Self(lab.run_checked(node, SCRAPE)?))
    }

    /// Returns the value of the first series that begins with `name`.
    pub fn value(&self, name: &str) -> anyhow::Result<f64> {
        let found = self.0.lines().find_map(|line| line.strip_prefix(name)?.rsplit(' ').next()?.parse().ok());
        found.with_context(|| format!("{name} is missing"))
    }
}
