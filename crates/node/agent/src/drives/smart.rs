//! Asks drives for their SMART data, through `smartctl --json`.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use model::{NodeId, State};
use program::{Limit, Output, Program};
use protocol::health::DriveHealth;
use serde::Deserialize;
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::SharedProbes;
use crate::member::Member;

/// The default interval of smartd.
const CHECK_INTERVAL: Duration = Duration::from_secs(1800);
/// The interval while there is a problem, so that it ends soon after a replacement.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// Time after which a `smartctl` that has not returned is reported.
const CALL_TIMEOUT: Duration = Duration::from_secs(90);
const PROBE: &str = "its drives";
/// The type with which smartctl detects the real one. That may spin the drive up, even with `-n standby`.
const DETECT: &str = "auto";
/// The bits of an NVMe drive's critical warning, from the lowest.
const NVME_WARNINGS: [&str; 5] = [
    "is short of spare blocks",
    "is outside its temperature range",
    "reports degraded reliability",
    "has become read-only",
    "has lost its power-loss protection",
];

/// An entry of `smartctl --scan`, or of `extra_drives`. The drives behind a RAID controller share a name, and differ in their type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Device {
    name: String,
    #[serde(rename = "type")]
    kind: String,
}

impl Device {
    /// Returns what identifies the drive on smartctl's command line. The type that autodetection adds is left out,
    /// because it changes when the drive stops answering.
    fn label(&self) -> String {
        match self.kind.contains(',') {
            true => format!("{} -d {}", self.name, self.kind.trim_start_matches("sat+")),
            false => self.name.clone(),
        }
    }

    /// Returns the type with which to ask the drive from now on, if it has reported its status.
    fn type_in<'a>(&'a self, report: &'a Value) -> Option<&'a str> {
        // The type in a report need not say which of a controller's drives is meant.
        let detected = report["device"]["type"].as_str().filter(|it| self.kind == DETECT || it.ends_with(&self.kind));
        report["smart_status"]["passed"].is_boolean().then(|| detected.unwrap_or(&self.kind))
    }
}

#[derive(Default)]
struct Monitor {
    /// The type with which each drive has last reported its status, by its device and the type that it is listed with.
    detected: BTreeMap<Device, String>,
    /// The drives that have SMART, by label. Those without a symptom are healthy.
    drives: BTreeMap<String, DriveHealth>,
    /// The calls that have timed out, by their arguments. A process that waits for a drive can't be killed, so the call
    /// is not repeated until it has returned.
    hung: BTreeMap<String, JoinHandle<Result<Output, program::Error>>>,
}

fn extra_drives(state: &State, node: NodeId) -> Vec<Device> {
    let text = state.ndparam(node, "extra_drives").map(|value| value.to_string()).unwrap_or_default();
    let drives = model::params::parse_drives(&text).unwrap_or_default();
    drives.into_iter().map(|(kind, name)| Device { name: name.to_owned(), kind }).collect()
}

pub(super) async fn watch(member: &Member, ignored: &[String], probes: &SharedProbes) {
    let (mut monitor, mut views) = (Monitor::default(), member.log.watch_configuration());
    loop {
        let extra = extra_drives(&views.borrow().state, member.id);
        let outcome = monitor.check_all(&extra, ignored).await.map_err(|error| format!("smartctl: {error}"));
        let is_failing = |drive: &&DriveHealth| !drive.symptoms.is_empty() && !ignored.contains(&drive.serial);
        let failing = Vec::from_iter(monitor.drives.values().filter(is_failing).cloned());
        let interval = if failing.is_empty() && outcome.is_ok() { CHECK_INTERVAL } else { RETRY_INTERVAL };
        {
            let mut probes = probes.lock();
            probes.drives = monitor.drives.values().cloned().collect();
            // An incomplete check can begin the problem, but not end it.
            if probes.record(PROBE, outcome).is_some() || !failing.is_empty() {
                probes.failing_drives = Some(failing);
            }
        }
        let has_changed = async { views.wait_for(|view| extra_drives(&view.state, member.id) != extra).await.is_ok() };
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            true = has_changed => {}
        }
    }
}

impl Monitor {
    /// Returns the last error. A drive that can't be checked keeps its state, and the others are still checked.
    async fn check_all(&mut self, extra: &[Device], ignored: &[String]) -> io::Result<()> {
        // Unlike `--scan-open`, this detects no types.
        let scanned = match self.smartctl(&["--scan"]).await {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Err(_) if !extra.is_empty() || has_physical_drives(Path::new("/")) => {
                return Err(io::Error::other("not found; install the package smartmontools"));
            }
            Err(_) => Vec::new(),
            Ok(scan) => devices(&scan)?,
        };
        let by_label = |device: &Device| (device.label(), device.clone());
        let mut all = BTreeMap::from_iter(scanned.iter().chain(extra).map(by_label));
        all.retain(|_, device| !ignored.contains(&device.name));
        self.detected.retain(|device, _| all.get(&device.label()) == Some(device));
        let (mut known, mut outcome) = (std::mem::take(&mut self.drives), Ok(()));
        for (label, device) in all {
            let before = known.remove(&label);
            let now = self.check(&device, before.as_ref()).await.unwrap_or_else(|error| {
                outcome = Err(error);
                before
            });
            if now.is_none() && outcome.is_ok() && extra.contains(&device) {
                outcome = Err(io::Error::other(format!("'{label}' of extra_drives reports no SMART status")));
            }
            self.drives.extend(now.map(|drive| (label, drive)));
        }
        outcome
    }

    async fn check(&mut self, device: &Device, before: Option<&DriveHealth>) -> io::Result<Option<DriveHealth>> {
        // Only a drive whose state is known may stay spun down. A restart of the daemon would otherwise end its problem.
        let detected = self.detected.get(device).cloned();
        let drive = ["-d", detected.as_ref().unwrap_or(&device.kind), &device.name];
        if detected.is_some() && is_spun_down(&self.smartctl(&[["-i", "-n", "standby"], drive].concat()).await?) {
            return Ok(before.cloned());
        }
        let report = self.smartctl(&[["-i", "-H", "-A"], drive].concat()).await?;
        match device.type_in(&report) {
            Some(kind) => self.detected.insert(device.clone(), kind.to_owned()),
            // Another kind of drive may have taken the device's name.
            None => self.detected.remove(device),
        };
        Ok(assess(&device.label(), &report, before))
    }

    async fn smartctl(&mut self, arguments: &[&str]) -> io::Result<Value> {
        let line = arguments.join(" ");
        let hangs = || io::Error::other(format!("no answer to '{line}'"));
        self.hung.retain(|_, call| !call.is_finished());
        if self.hung.contains_key(&line) {
            return Err(hangs());
        }
        // A call that hangs in the kernel can't be killed, so it is kept, and not repeated until it has ended.
        let mut call = tokio::spawn(Program::new("smartctl", Limit::None).args(["--json=c"]).args(arguments).output());
        let Ok(joined) = tokio::time::timeout(CALL_TIMEOUT, &mut call).await else {
            self.hung.insert(line.clone(), call);
            return Err(hangs());
        };
        // The exit status is not zero for a failing drive, or for an old entry in its error log.
        let Output { stdout, status, .. } = joined?.map_err(|error| match error {
            program::Error::Missing(_) => ErrorKind::NotFound.into(),
            other => io::Error::other(other),
        })?;
        serde_json::from_str(&stdout).map_err(|_| io::Error::other(format!("no JSON for '{line}', {status}")))
    }
}

/// Whether this is no virtual machine, and has SCSI, ATA or NVMe drives. Xen's dom0 counts as physical.
fn has_physical_drives(root: &Path) -> bool {
    let has_word = |file, word| {
        std::fs::read_to_string(root.join(file)).is_ok_and(|text| text.split_whitespace().any(|found| found == word))
    };
    let is_virtual = has_word("proc/cpuinfo", "hypervisor") && !has_word("proc/xen/capabilities", "control_d");
    let mut names = std::fs::read_dir(root.join("sys/block")).into_iter().flatten().flatten().map(|it| it.file_name());
    !is_virtual && names.any(|name| ["sd", "nvme"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)))
}

/// The exit status would not do: smartctl takes a drive that does not answer for one in the mode SLEEP.
fn is_spun_down(report: &Value) -> bool {
    let mut messages = report["smartctl"]["messages"].as_array().into_iter().flatten();
    messages.any(|message| message["string"].as_str().is_some_and(|text| text.starts_with("Device is in STANDBY")))
}

fn devices(scan: &Value) -> io::Result<Vec<Device>> {
    if scan["smartctl"]["exit_status"] != 0 {
        return Err(io::Error::other("the scan for drives has failed"));
    }
    let mut devices: Vec<Device> = Option::deserialize(&scan["devices"])?.unwrap_or_default();
    // The scan calls every SATA drive `scsi`, and that type would prevent the detection of the right one.
    devices.iter_mut().filter(|device| !device.kind.contains(',')).for_each(|device| device.kind = DETECT.into());
    Ok(devices)
}

/// Returns a drive's state, or `None` if it has no SMART, like most virtual disks and RAID volumes.
fn assess(label: &str, report: &Value, before: Option<&DriveHealth>) -> Option<DriveHealth> {
    let serial = report["serial_number"].as_str();
    let Some(passed) = report["smart_status"]["passed"].as_bool() else {
        let same = before.filter(|before| serial.is_none_or(|serial| serial == before.serial))?;
        return Some(DriveHealth { symptoms: vec!["no longer reports its SMART status".into()], ..same.clone() });
    };
    let model = report["model_name"].as_str().or(report["scsi_model_name"].as_str());
    Some(DriveHealth {
        device: label.to_owned(),
        model: model.unwrap_or("unknown model").to_owned(),
        serial: serial.unwrap_or("unknown").to_owned(),
        has_failed: !passed,
        symptoms: symptoms(report, passed),
    })
}

/// Lifetime counters, such as that of reallocated sectors, are no symptom: the problem could never end.
fn symptoms(report: &Value, passed: bool) -> Vec<String> {
    let mut symptoms = Vec::new();
    if !passed {
        symptoms.push("fails its SMART health check".to_owned());
    }
    for attribute in report["ata_smart_attributes"]["table"].as_array().into_iter().flatten() {
        let name = attribute["name"].as_str().unwrap_or_default();
        let raw = attribute["raw"]["value"].as_u64().unwrap_or_default();
        // smartctl gives attribute 197 another name on drives that never reset it.
        if matches!(name, "Current_Pending_Sector" | "Pending_Sector_Count") && raw > 0 {
            symptoms.push(format!("has {raw} unreadable sector(s)"));
        } else if attribute["when_failed"] == "now" {
            symptoms.push(format!("has reached the threshold of {name}"));
        }
    }
    let nvme = &report["nvme_smart_health_information_log"];
    let warnings = nvme["critical_warning"].as_u64().unwrap_or_default();
    let raised = NVME_WARNINGS.iter().enumerate().filter(|(bit, _)| warnings >> bit & 1 == 1);
    symptoms.extend(raised.map(|(_, text)| (*text).to_owned()));
    let used = nvme["percentage_used"].as_u64().or(report["scsi_percentage_used_endurance_indicator"].as_u64());
    if let Some(percent @ 100..) = used {
        symptoms.push(format!("has used {percent} % of its rated endurance"));
    }
    symptoms
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The output of smartctl 7.3 for drives that QEMU emulates.
    fn sample(name: &str) -> Value {
        let path = format!("{}/src/drives/samples/{name}.json", env!("CARGO_MANIFEST_DIR"));
        serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
    }

    fn first_seen(report: &Value) -> DriveHealth {
        assess("/dev/sda", report, None).unwrap()
    }

    #[test]
    fn a_scan_lists_the_drives_or_fails() {
        let labels = Vec::from_iter(devices(&sample("scan")).unwrap().iter().map(Device::label));
        assert_eq!(labels, ["/dev/sda", "/dev/sdb", "/dev/nvme0", "/dev/nvme1"]);
        assert_eq!(devices(&json!({"smartctl": {"exit_status": 0}})).unwrap(), []);
        assert!(devices(&json!({"smartctl": {"exit_status": 1}})).is_err());
        let behind_controller = Device { name: "/dev/bus/0".into(), kind: "sat+megaraid,3".into() };
        assert_eq!(behind_controller.label(), "/dev/bus/0 -d megaraid,3");
    }

    #[test]
    fn a_detected_type_is_kept_unless_it_loses_the_number_of_the_drive() {
        let device = |kind: &str| Device { name: "/dev/sda".into(), kind: kind.into() };
        for (listed, reported, kept) in
            [(DETECT, "sat", "sat"), ("megaraid,3", "sat+megaraid,3", "sat+megaraid,3"), ("cciss,1", "sat", "cciss,1")]
        {
            let mut report = sample("ata");
            report["device"]["type"] = reported.into();
            assert_eq!(device(listed).type_in(&report), Some(kept));
        }
        assert_eq!(device(DETECT).type_in(&sample("no-smart")), None);
    }

    #[test]
    fn only_a_physical_machine_with_drives_needs_smartctl() {
        for (flag, device, expected) in
            [("sse2", "sda", true), ("hypervisor", "sda", false), ("sse2", "mmcblk0", false)]
        {
            let root = tempfile::tempdir().unwrap();
            for directory in ["proc".to_owned(), format!("sys/block/{device}")] {
                std::fs::create_dir_all(root.path().join(directory)).unwrap();
            }
            std::fs::write(root.path().join("proc/cpuinfo"), format!("flags : fpu {flag}\n")).unwrap();
            assert_eq!(has_physical_drives(root.path()), expected, "{flag} {device}");
        }
    }

    #[test]
    fn healthy_drives_and_those_without_smart_have_no_symptom() {
        for name in ["ata", "nvme"] {
            assert!(first_seen(&sample(name)).symptoms.is_empty(), "{name}");
        }
        assert_eq!(assess("/dev/sda", &sample("no-smart"), None), None);
    }

    #[test]
    fn a_failed_health_check_names_the_drive_and_the_reasons() {
        let drive = first_seen(&sample("nvme-failing"));
        assert_eq!((drive.model.as_str(), drive.serial.as_str(), drive.has_failed), ("QEMU NVMe Ctrl", "NV0002", true));
        assert_eq!(drive.symptoms[1..], ["is short of spare blocks", "reports degraded reliability"]);
    }

    #[test]
    fn a_drive_that_passes_its_health_check_may_have_symptoms() {
        let mut ata = sample("ata");
        let table = &mut ata["ata_smart_attributes"]["table"];
        table[0]["when_failed"] = json!("past");
        table[1] = json!({"name": "Current_Pending_Sector", "raw": {"value": 8}});
        table[2]["when_failed"] = json!("now");
        table[3]["raw"]["value"] = json!(12);
        let drive = first_seen(&ata);
        assert_eq!(drive.symptoms, ["has 8 unreadable sector(s)", "has reached the threshold of Start_Stop_Count"]);
        assert!(!drive.has_failed);

        let mut nvme = sample("nvme");
        nvme["nvme_smart_health_information_log"]["percentage_used"] = json!(100);
        assert_eq!(first_seen(&nvme).symptoms, ["has used 100 % of its rated endurance"]);
    }

    #[test]
    fn a_drive_without_an_answer_is_not_taken_for_healthy() {
        let healthy = first_seen(&sample("ata"));
        let skipped =
            |mode| json!({"smartctl": {"messages": [{"string": format!("Device is in {mode} mode, exit(2)")}]}});
        assert!(is_spun_down(&skipped("STANDBY")) && !is_spun_down(&skipped("SLEEP")));
        let silent = assess("/dev/sda", &json!({"smartctl": {"exit_status": 2}}), Some(&healthy)).unwrap();
        assert_eq!((silent.serial.as_str(), silent.symptoms.len()), ("QM00001", 1));
        assert_eq!(assess("/dev/sda", &json!({"serial_number": "another"}), Some(&healthy)), None);
    }
}
