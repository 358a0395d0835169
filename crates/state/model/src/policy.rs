//! Instance policies: limits on instance sizes, disk templates and overcommitment of nodes.
//!
//! A group inherits from the cluster's policy, and the cluster from the built-in one. A policy is enforced when an
//! instance is created, modified or moved into a group. Existing violations are tolerated, and reported by cluster
//! verification.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};

use crate::ids::GroupId;
use crate::instance::{DiskTemplate, Instance};
use crate::params::Params;
use crate::state::State;

/// A dimension of an instance's size. Memory and disks are measured in MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Spec {
    /// Virtual CPUs.
    CpuCount,
    /// Disks.
    DiskCount,
    /// Size of each disk.
    DiskSize,
    /// Memory.
    MemorySize,
    /// NICs.
    NicCount,
    /// Its share of a node's disk activity.
    SpindleUse,
}

impl Spec {
    /// All dimensions, sorted by name.
    pub const ALL: [Spec; 6] =
        [Spec::CpuCount, Spec::DiskCount, Spec::DiskSize, Spec::MemorySize, Spec::NicCount, Spec::SpindleUse];

    /// Ganeti's name.
    pub fn name(self) -> &'static str {
        match self {
            Spec::CpuCount => "cpu-count",
            Spec::DiskCount => "disk-count",
            Spec::DiskSize => "disk-size",
            Spec::MemorySize => "memory-size",
            Spec::NicCount => "nic-count",
            Spec::SpindleUse => "spindle-use",
        }
    }
}

impl fmt::Display for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// One way in which an instance violates a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The parameter that gives a new instance this property, in the form of [`crate::Cause::parameter`].
    pub parameter: String,
    /// What is wrong, in Ganeti's wording.
    pub text: String,
}

impl Violation {
    /// Joins the texts of violations.
    pub fn describe(violations: &[Self]) -> String {
        Vec::from_iter(violations.iter().map(|violation| violation.text.as_str())).join(", ")
    }
}

/// An amount for each dimension.
pub type Specs = BTreeMap<Spec, u64>;

/// Minimum and maximum size of an instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Bounds {
    /// The minimum.
    pub min: Specs,
    /// The maximum.
    pub max: Specs,
}

/// An overcommit ratio, stored in thousandths so that every node computes the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "f64", into = "f64")]
pub struct Ratio(u64);

impl Ratio {
    /// Returns an integer ratio.
    pub const fn whole(times: u32) -> Self {
        Self(times as u64 * 1000)
    }

    /// Returns `count` multiplied by the ratio.
    pub fn of(self, count: u64) -> u64 {
        self.0.saturating_mul(count) / 1000
    }
}

impl TryFrom<f64> for Ratio {
    type Error = String;

    fn try_from(ratio: f64) -> Result<Self, String> {
        match (ratio * 1000.0).round() {
            thousandths if (1.0..=1e12).contains(&thousandths) => Ok(Self(thousandths as u64)),
            _ => Err(format!("{ratio} is not a valid ratio: expected at least 0.001, for example 4.0")),
        }
    }
}

impl From<Ratio> for f64 {
    fn from(ratio: Ratio) -> f64 {
        ratio.0 as f64 / 1000.0
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", f64::from(*self))
    }
}

/// An effective policy, with all defaults filled in. The names are Ganeti's, also in the API.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub struct Policy {
    /// An instance has to be within one of these.
    pub minmax: Vec<Bounds>,
    /// The standard instance size, used only by capacity planning tools.
    pub std: Specs,
    /// The allowed disk templates.
    pub disk_templates: Vec<DiskTemplate>,
    /// vCPUs per physical CPU, for automatic placement.
    pub vcpu_ratio: Ratio,
    /// Spindle use per spindle, for automatic placement.
    pub spindle_ratio: Ratio,
}

/// The parts of a policy that a cluster or group sets itself; the rest is inherited.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct OwnPolicy {
    /// See [`Policy::minmax`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub minmax: Option<Vec<Bounds>>,
    /// See [`Policy::std`]. Only of a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub std: Option<Specs>,
    /// See [`Policy::disk_templates`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_templates: Option<Vec<DiskTemplate>>,
    /// See [`Policy::vcpu_ratio`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vcpu_ratio: Option<Ratio>,
    /// See [`Policy::spindle_ratio`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spindle_ratio: Option<Ratio>,
}

/// A change of [`OwnPolicy`]. Absent parts are left unchanged; `null` or `"default"` resets a part to its inherited
/// value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct PolicyChange {
    /// See [`Policy::minmax`].
    #[serde(default, deserialize_with = "part", skip_serializing_if = "Option::is_none")]
    pub minmax: Option<Option<Vec<Bounds>>>,
    /// See [`Policy::std`]; omitted dimensions are left unchanged.
    #[serde(default, deserialize_with = "part", skip_serializing_if = "Option::is_none")]
    pub std: Option<Option<Specs>>,
    /// See [`Policy::disk_templates`].
    #[serde(default, deserialize_with = "part", skip_serializing_if = "Option::is_none")]
    pub disk_templates: Option<Option<Vec<DiskTemplate>>>,
    /// See [`Policy::vcpu_ratio`].
    #[serde(default, deserialize_with = "part", skip_serializing_if = "Option::is_none")]
    pub vcpu_ratio: Option<Option<Ratio>>,
    /// See [`Policy::spindle_ratio`].
    #[serde(default, deserialize_with = "part", skip_serializing_if = "Option::is_none")]
    pub spindle_ratio: Option<Option<Ratio>>,
}

fn part<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<Option<Option<T>>, D::Error> {
    match serde_json::Value::deserialize(deserializer)? {
        serde_json::Value::Null => Ok(Some(None)),
        serde_json::Value::String(word) if word == "default" => Ok(Some(None)),
        value => serde_json::from_value(value).map(|part| Some(Some(part))).map_err(D::Error::custom),
    }
}

/// The properties of an instance that a policy constrains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Size {
    /// Virtual CPUs.
    pub cpus: u64,
    /// Maximum memory, MiB.
    pub memory_mib: u64,
    /// Its disks, MiB each.
    pub disks_mib: Vec<u64>,
    /// Number of NICs.
    pub nics: u64,
    /// Its share of a node's disk activity.
    pub spindles: u64,
    /// How its disks are stored.
    pub template: DiskTemplate,
}

/// Returns the built-in bounds: Ganeti's maxima, and the smallest workable instance.
fn default_bounds() -> Bounds {
    let specs = |amounts: [u64; 6]| Spec::ALL.into_iter().zip(amounts).collect();
    Bounds { min: specs([1, 0, 1, 1, 0, 1]), max: specs([8, 16, 1 << 20, 32 << 10, 8, 12]) }
}

const DEFAULT_SPECS: [u64; 6] = [1, 1, 1024, 128, 1, 1];
const VCPU_RATIO: Ratio = Ratio::whole(4);
const SPINDLE_RATIO: Ratio = Ratio::whole(32);

/// The maxima that mean "no limit". Ganeti's clients need a number for each, so these are beyond any server.
const OPEN_MAXIMA: [(Spec, u64); 3] = [(Spec::CpuCount, 4096), (Spec::MemorySize, 64 << 20), (Spec::DiskSize, 1 << 30)];

impl Bounds {
    /// Returns the bounds of a new cluster, which limit neither vCPUs, memory nor disk size. The built-in bounds are
    /// released, and older clusters inherit them.
    pub fn open() -> Self {
        let mut bounds = default_bounds();
        bounds.max.extend(OPEN_MAXIMA);
        bounds
    }

    /// Replaces each maximum that means "no limit" by the built-in one, as far as the minimum allows.
    pub fn close(&mut self) {
        let built_in = default_bounds().max;
        for (spec, max) in &mut self.max {
            if OPEN_MAXIMA.contains(&(*spec, *max)) {
                *max = built_in[spec].max(self.min.get(spec).copied().unwrap_or_default());
            }
        }
    }

    fn check(&self) -> Result<(), String> {
        for (end, specs) in [("min", &self.min), ("max", &self.max)] {
            if let Some(spec) = Spec::ALL.iter().find(|spec| !specs.contains_key(spec)) {
                return Err(format!("The policy's bounds lack {spec} in '{end}'; every one has to be given"));
            }
        }
        match Spec::ALL.iter().find(|spec| self.min[spec] > self.max[spec]) {
            Some(spec) => Err(format!(
                "Invalid specification of min/max values for {spec}: {}/{}",
                self.min[spec], self.max[spec]
            )),
            None => Ok(()),
        }
    }

    /// Checks that `value` is within bounds. `which` is a slash and the index for a disk, and otherwise empty.
    fn range_violation(&self, spec: Spec, which: &str, value: u64) -> Option<Violation> {
        let (min, max) = (*self.min.get(&spec)?, *self.max.get(&spec)?);
        let is_inside = (min..=max).contains(&value);
        (!is_inside).then(|| Violation {
            parameter: match spec {
                Spec::CpuCount => "beparams/vcpus".into(),
                Spec::DiskCount => "disks".into(),
                Spec::DiskSize => format!("disks{which}/size"),
                Spec::MemorySize => "beparams/memory".into(),
                Spec::NicCount => "nics".into(),
                Spec::SpindleUse => "beparams/spindle_use".into(),
            },
            text: format!("{spec}{which} value {value} is not in range [{min}, {max}]"),
        })
    }

    fn violations(&self, size: &Size) -> Vec<Violation> {
        let mut checked = vec![
            (Spec::MemorySize, size.memory_mib),
            (Spec::CpuCount, size.cpus),
            (Spec::NicCount, size.nics),
            (Spec::SpindleUse, size.spindles),
        ];
        // Whether diskless instances are allowed depends on the templates alone.
        if size.template.has_disks() {
            checked.push((Spec::DiskCount, size.disks_mib.len() as u64));
        }
        let checked = checked.into_iter().filter_map(|(spec, value)| self.range_violation(spec, "", value));
        let disks = size.disks_mib.iter().enumerate();
        checked
            .chain(disks.filter_map(|(index, mib)| self.range_violation(Spec::DiskSize, &format!("/{index}"), *mib)))
            .collect()
    }
}

impl OwnPolicy {
    /// Applies a change, which may allow only `enabled` templates. [`Policy::check`] validates the resulting policy.
    pub fn change(&mut self, change: &PolicyChange, enabled: &[DiskTemplate]) -> Result<(), String> {
        let mut allowed = change.disk_templates.iter().flatten().flatten();
        if let Some(template) = allowed.find(|template| !enabled.contains(template)) {
            return Err(format!("Disk template '{template}' is allowed by the policy, but not enabled on the cluster"));
        }
        set(&mut self.minmax, &change.minmax);
        match &change.std {
            Some(Some(specs)) => self.std.get_or_insert_default().extend(specs.clone()),
            Some(None) => self.std = None,
            None => {}
        }
        set(&mut self.disk_templates, &change.disk_templates);
        set(&mut self.vcpu_ratio, &change.vcpu_ratio);
        set(&mut self.spindle_ratio, &change.spindle_ratio);
        Ok(())
    }
}

fn set<T: Clone>(own: &mut Option<T>, change: &Option<Option<T>>) {
    if let Some(part) = change {
        own.clone_from(part);
    }
}

impl Policy {
    /// Returns the effective policy of a group, given the cluster's policy and enabled disk templates.
    pub fn fill(enabled: &[DiskTemplate], cluster: &OwnPolicy, group: &OwnPolicy) -> Self {
        let of_cluster = cluster.minmax.clone().unwrap_or_else(|| vec![default_bounds()]);
        // Clamp the default standard size to the first bounds.
        let defaults = Spec::ALL.into_iter().zip(DEFAULT_SPECS).map(|(spec, value)| {
            let bound = |end: fn(&Bounds) -> &Specs| of_cluster.first().and_then(|it| end(it).get(&spec)).copied();
            let (min, max) = (bound(|it| &it.min), bound(|it| &it.max));
            (spec, value.min(max.unwrap_or(value)).max(min.unwrap_or(value)))
        });
        let mut std: Specs = defaults.collect();
        std.extend(cluster.std.clone().unwrap_or_default());
        let templates = group.disk_templates.as_ref().or(cluster.disk_templates.as_ref());
        Self {
            std,
            minmax: group.minmax.clone().unwrap_or(of_cluster),
            disk_templates: templates.map_or_else(|| enabled.to_vec(), Clone::clone),
            vcpu_ratio: group.vcpu_ratio.or(cluster.vcpu_ratio).unwrap_or(VCPU_RATIO),
            spindle_ratio: group.spindle_ratio.or(cluster.spindle_ratio).unwrap_or(SPINDLE_RATIO),
        }
    }

    /// Checks that the policy is consistent.
    pub fn check(&self) -> Result<(), String> {
        if self.minmax.is_empty() {
            return Err("The policy has no bounds for the sizes of instances".into());
        }
        if self.disk_templates.is_empty() {
            return Err("The policy allows no disk template".into());
        }
        self.minmax.iter().try_for_each(Bounds::check)
    }

    /// Like [`Self::check`], and also checks the standard size, which only a cluster has.
    pub fn check_cluster(&self) -> Result<(), String> {
        self.check()?;
        let outside = |bounds: &Bounds| {
            self.std.iter().find_map(|(spec, value)| Some(bounds.range_violation(*spec, "", *value)?.text))
        };
        match self.minmax.iter().map(outside).min() {
            Some(Some(why)) => Err(format!("The policy's standard size is outside of its bounds: {why}")),
            _ => Ok(()),
        }
    }

    /// Returns an instance's violations in Ganeti's wording, measured against the closest bounds.
    pub fn violations(&self, size: &Size) -> Vec<Violation> {
        let sizes = self.minmax.iter().map(|bounds| bounds.violations(size)).min_by_key(Vec::len);
        let mut found = sizes.unwrap_or_default();
        if !self.disk_templates.contains(&size.template) {
            let allowed: Vec<&str> = self.disk_templates.iter().map(|template| template.name()).collect();
            let (template, allowed) = (size.template, allowed.join(", "));
            let text = format!("Disk template {template} is not allowed (allowed templates: {allowed})");
            found.push(Violation { parameter: "disk_template".into(), text });
        }
        found
    }
}

impl State {
    /// Returns the effective policy of a group, or of the cluster for `None`.
    pub fn policy(&self, group: Option<GroupId>) -> Policy {
        let none = OwnPolicy::default();
        let group = group.and_then(|group| self.groups.get(&group)).map_or(&none, |group| &group.ipolicy);
        match &self.cluster {
            Some(cluster) => Policy::fill(&cluster.disk_templates, &cluster.ipolicy, group),
            None => {
                // The built-in policy is released, and `rbd` is enabled by its first pool.
                let templates = Vec::from_iter(DiskTemplate::ALL.into_iter().filter(|template| !template.is_in_ceph()));
                Policy::fill(&templates, &none, group)
            }
        }
    }

    /// Returns the properties of an instance that policies constrain.
    pub fn size_of(&self, instance: &Instance) -> Size {
        let disks_mib = instance.guest_disks().map(|disk| disk.size_mib).collect();
        self.size(&instance.beparams, disks_mib, instance.nics.len(), instance.disk_template)
    }

    /// Like [`Self::size_of`], for an instance that does not exist yet.
    pub fn size(&self, beparams: &Params, disks_mib: Vec<u64>, nics: usize, template: DiskTemplate) -> Size {
        let number = |name: &str| {
            self.beparam(beparams, name).and_then(|value| u64::try_from(value.as_int()?).ok()).unwrap_or(0)
        };
        Size {
            cpus: number("vcpus"),
            memory_mib: number("maxmem"),
            disks_mib,
            nics: nics as u64,
            spindles: number("spindle_use"),
            template,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounds(change: &[(Spec, u64, u64)]) -> Bounds {
        let mut bounds = default_bounds();
        for (spec, min, max) in change {
            bounds.min.insert(*spec, *min);
            bounds.max.insert(*spec, *max);
        }
        bounds
    }

    fn texts(violations: Vec<Violation>) -> Vec<String> {
        violations.into_iter().map(|violation| violation.text).collect()
    }

    fn policy(minmax: Vec<Bounds>) -> Policy {
        let own = OwnPolicy { minmax: Some(minmax), ..OwnPolicy::default() };
        Policy::fill(&[DiskTemplate::Drbd, DiskTemplate::Diskless], &own, &OwnPolicy::default())
    }

    fn size(memory_mib: u64, disks_mib: &[u64], template: DiskTemplate) -> Size {
        Size { cpus: 1, memory_mib, disks_mib: disks_mib.to_vec(), nics: 1, spindles: 1, template }
    }

    #[test]
    fn an_instance_has_to_be_within_one_of_the_bounds() {
        let small = bounds(&[(Spec::MemorySize, 128, 512), (Spec::DiskSize, 1024, 4096)]);
        let large = bounds(&[(Spec::MemorySize, 1024, 4096), (Spec::DiskSize, 1024, 65536), (Spec::DiskCount, 1, 2)]);
        let policy = policy(vec![small, large]);
        let of = |memory, disks: &[u64]| texts(policy.violations(&size(memory, disks, DiskTemplate::Drbd)));
        assert!(of(512, &[4096]).is_empty() && of(4096, &[65536, 1024]).is_empty());
        // Too large for one range and too small for the other: the closest range is reported.
        assert_eq!(of(600, &[4096]), ["memory-size value 600 is not in range [128, 512]"]);
        assert_eq!(of(1024, &[65536, 512]), ["disk-size/1 value 512 is not in range [1024, 65536]"]);
    }

    #[test]
    fn templates_are_allowed_or_not() {
        let policy = policy(vec![bounds(&[(Spec::DiskCount, 1, 1)])]);
        assert!(policy.violations(&size(128, &[], DiskTemplate::Diskless)).is_empty());
        assert_eq!(
            texts(policy.violations(&size(128, &[], DiskTemplate::File))),
            [
                "disk-count value 0 is not in range [1, 1]",
                "Disk template file is not allowed (allowed templates: drbd, diskless)",
            ]
        );
    }

    #[test]
    fn an_inconsistent_policy_is_refused() {
        let mut gap = default_bounds();
        gap.max.remove(&Spec::NicCount);
        for (minmax, words) in [
            (vec![], "no bounds"),
            (vec![gap], "lack nic-count in 'max'"),
            (vec![default_bounds(), bounds(&[(Spec::CpuCount, 5, 4)])], "min/max values for cpu-count: 5/4"),
        ] {
            let why = policy(minmax).check().unwrap_err();
            assert!(why.contains(words), "{why}");
        }
        // The standard size follows the bounds unless it is set.
        let large = bounds(&[(Spec::MemorySize, 4096, 8192)]);
        let mut own = OwnPolicy { minmax: Some(vec![large]), ..OwnPolicy::default() };
        let filled = |own: &OwnPolicy| Policy::fill(&DiskTemplate::ALL, own, &OwnPolicy::default());
        assert_eq!(filled(&own).std[&Spec::MemorySize], 4096);
        filled(&own).check_cluster().unwrap();
        own.std = Some([(Spec::MemorySize, 128)].into());
        assert!(filled(&own).check_cluster().unwrap_err().contains("memory-size value 128 is not in range"));
    }

    #[test]
    fn parts_are_set_and_reset() {
        let read = |text: &str| serde_json::from_str::<PolicyChange>(text);
        let mut own = OwnPolicy::default();
        let mut change = |text: &str| own.change(&read(text).unwrap(), &[DiskTemplate::Drbd]);
        change(r#"{"vcpu-ratio": 2.5, "disk-templates": ["drbd"], "std": {"cpu-count": 2}}"#).unwrap();
        change(r#"{"spindle-ratio": 8, "disk-templates": "default", "std": {"nic-count": 2}}"#).unwrap();
        assert!(change(r#"{"disk-templates": ["drbd", "plain"]}"#).unwrap_err().contains("'plain' is allowed"));
        assert_eq!(
            serde_json::to_string(&own).unwrap(),
            r#"{"std":{"cpu-count":2,"nic-count":2},"vcpu-ratio":2.5,"spindle-ratio":8.0}"#
        );
        own.change(&read(r#"{"vcpu-ratio": null, "std": null, "spindle-ratio": "default"}"#).unwrap(), &[]).unwrap();
        assert_eq!(own, OwnPolicy::default());
        for wrong in [r#"{"vcpu-ratio": -1}"#, r#"{"vcpu": 1}"#, r#"{"minmax": {}}"#, r#"{"std": {"memory": 1}}"#] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
        // A change survives serialization to the Raft log.
        let change = read(r#"{"vcpu-ratio": 0.333, "spindle-ratio": null}"#).unwrap();
        assert_eq!(read(&serde_json::to_string(&change).unwrap()).unwrap(), change);
        assert_eq!(change.vcpu_ratio.unwrap().unwrap().of(10), 3);
    }
}
