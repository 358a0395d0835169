//! The reply to [`Request::UpgradeStatus`](crate::wire::Request::UpgradeStatus), and the result of
//! [`ClusterUpgrade`](crate::op::ClusterUpgrade).

use std::fmt;

use model::Level;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Progress of a rolling upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeStatus {
    /// The cluster's feature level.
    pub level: Level,
    /// The highest level that a node supports. Equal to `level` where there is nothing to finish.
    pub target: Level,
    /// All nodes, witnesses included.
    pub nodes: Vec<NodeUpgrade>,
    /// What blocks finishing the upgrade and how to resolve it, one sentence each.
    pub blockers: Vec<String>,
    /// The safeguards of a new cluster that finishing the upgrade gives this one.
    #[serde(default)]
    pub tightenings: Vec<Tightening>,
    /// What finishing can't put right, and the owner should know.
    #[serde(default)]
    pub notes: Vec<String>,
}

/// A safe default of new clusters that a cluster of an older release may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Safeguard {
    /// Admins of the remote API may name only listed files
    AllowedPaths,
    /// No live migration between Intel and AMD servers
    CrossVendor,
    /// A witness may not change the cluster
    WitnessCommands,
    /// Windows instances have no VNC port without a password
    WindowsVnc,
    /// The firewall's rule sets of standby copies follow their source
    StandbyRules,
    /// A cluster CA of which no witness has a key or a certificate for the cluster's name
    NewCa,
}

impl Safeguard {
    /// All of them, in the order in which they are offered.
    pub fn all() -> &'static [Self] {
        <Self as clap::ValueEnum>::value_variants()
    }
}

impl fmt::Display for Safeguard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A safeguard that the cluster lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tightening {
    /// The name by which the owner accepts or declines it.
    pub name: Safeguard,
    /// Whether it can break something that the cluster can't see, so that it has no default.
    pub needs_choice: bool,
    /// What is open now, and what changes.
    pub text: String,
}

impl fmt::Display for Tightening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name, self.text)
    }
}

/// The owner's decisions for [`Request::UpgradeFinish`](crate::wire::Request::UpgradeFinish). A safeguard that the
/// cluster has already may be named too, so that one command fits many clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Choices {
    /// With 'finish': tighten these, as 'status' describes
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub accept: Vec<Safeguard>,
    /// With 'finish': keep these as they are
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<Safeguard>,
}

impl Choices {
    /// Returns those of `offered` that take effect, or the error message if a choice is missing or contradictory.
    pub fn decide(&self, offered: &[Tightening]) -> Result<Vec<Safeguard>, String> {
        if let Some(name) = self.accept.iter().find(|name| self.keep.contains(name)) {
            return Err(format!("'{name}' is both accepted and kept. Nothing was changed; name it once"));
        }
        let not_kept = Vec::from_iter(offered.iter().filter(|offer| !self.keep.contains(&offer.name)));
        let undecided =
            Vec::from_iter(not_kept.iter().filter(|offer| offer.needs_choice && !self.accept.contains(&offer.name)));
        if undecided.is_empty() {
            return Ok(not_kept.iter().map(|offer| offer.name).collect());
        }
        Err(format!(
            "Finishing the upgrade would tighten these settings:{}\nNothing was changed, because that may break things \
             that the cluster can't see. Name the following with --accept or with --keep, as in 'cardume cluster upgrade \
             finish --accept {}'",
            list(&not_kept),
            Vec::from_iter(undecided.iter().map(|offer| offer.name.to_string())).join(",")
        ))
    }
}

/// Formats items, each on a new line.
pub fn list(items: impl IntoIterator<Item = impl fmt::Display>) -> String {
    items.into_iter().map(|item| format!("\n  - {item}")).collect()
}

impl UpgradeStatus {
    /// Returns the error message of `finish` while there are blockers.
    pub fn refusal(&self) -> String {
        format!(
            "The upgrade to feature level {} can't be finished yet. Nothing was changed.{}",
            self.target,
            list(&self.blockers)
        )
    }
}

/// One node of an [`UpgradeStatus`]. The options are `None` for a node that does not answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeUpgrade {
    pub node: String,
    /// The version of its daemon.
    pub version: Option<String>,
    /// The highest level that this version supports.
    pub supported: Option<Level>,
    /// The level that its store is stamped with: it can't go back to a version that supports less.
    pub stamped: Option<Level>,
    /// Its copy of the state at the newest checkpoint.
    pub state: StateCheck,
}

/// How a node's copy of the state compares with the majority's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StateCheck {
    Same,
    /// It differs, and the node fetches the majority's.
    Differs,
    /// It differs from another node's, and no majority of the voters agrees.
    Undecided,
    /// There is no hash to compare.
    Unknown,
}

/// What an update of the packages has done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeResult {
    /// The nodes, in the order of their updates.
    pub nodes: Vec<UpdatedNode>,
}

/// What an update has done on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpdatedNode {
    pub node: String,
    /// The version of its daemon afterwards.
    pub version: String,
    /// The number of packages that were installed or upgraded.
    pub installed: usize,
    /// The packages whose newer versions apt did not install.
    pub kept_back: Vec<String>,
    /// Whether it was rebooted.
    pub rebooted: bool,
    /// Why it still needs a reboot.
    pub reboot_reason: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::Safeguard::*;
    use super::*;

    #[test]
    fn only_what_can_break_nothing_unseen_is_tightened_without_a_choice() {
        let offered = [(AllowedPaths, false), (NewCa, true)].map(|(name, needs_choice)| Tightening {
            name,
            needs_choice,
            text: "open".into(),
        });
        let decide = |accept: &[Safeguard], keep: &[Safeguard]| {
            Choices { accept: accept.into(), keep: keep.into() }.decide(&offered)
        };
        assert!(decide(&[], &[]).unwrap_err().ends_with("--accept new-ca'"));
        assert!(decide(&[NewCa], &[NewCa]).unwrap_err().contains("both"));
        assert_eq!(decide(&[NewCa, WindowsVnc], &[]), Ok(vec![AllowedPaths, NewCa]));
        assert_eq!(decide(&[], &[NewCa]), Ok(vec![AllowedPaths]));
        assert_eq!(decide(&[], &[NewCa, AllowedPaths]), Ok(vec![]));
    }
}
