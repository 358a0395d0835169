//! Reads the state of md arrays from sysfs (Linux, `Documentation/admin-guide/md.rst`).

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use protocol::health::DegradedArray;

use crate::{SharedProbes, mounts};

const CHECK_INTERVAL: Duration = Duration::from_secs(6);

pub(super) async fn watch(ignored: &[String], probes: &SharedProbes) {
    loop {
        let mut outcome = match mounts::probe("/sys/block".as_ref(), degraded_arrays).await {
            Ok(arrays) => arrays.map_err(|error| error.to_string()),
            Err(why) => Err(why),
        };
        if let Ok(arrays) = &mut outcome {
            arrays.retain(|array| !ignored.contains(&array.device));
        }
        {
            let mut probes = probes.lock();
            probes.degraded_arrays = probes.record("its md arrays", outcome);
        }
        guard::next_tick(CHECK_INTERVAL).await;
    }
}

pub(super) fn degraded_arrays(sys_block: &Path) -> io::Result<Vec<DegradedArray>> {
    let mut arrays = Vec::new();
    // A container may have no such directory.
    for name in unless_gone(names_after("md", sys_block))?.unwrap_or_default() {
        // An array without redundancy, or one that is not started, lacks the attribute `degraded`.
        let array = unless_gone(read_array(sys_block, &format!("md{name}")))?;
        arrays.extend(array.filter(|array| array.missing > 0 || !array.faulty.is_empty()));
    }
    Ok(arrays)
}

fn read_array(sys_block: &Path, name: &str) -> io::Result<DegradedArray> {
    let dir = sys_block.join(name).join("md");
    let attribute = |name: &str| fs::read_to_string(dir.join(name)).map(|value| value.trim().to_owned());
    let mut array = DegradedArray {
        device: format!("/dev/{name}"),
        missing: attribute("degraded")?.parse().map_err(io::Error::other)?,
        ..DegradedArray::default()
    };
    for member in names_after("dev-", &dir)? {
        let state = unless_gone(attribute(&format!("dev-{member}/state")))?;
        let slot = unless_gone(attribute(&format!("dev-{member}/slot")))?;
        let (Some(state), Some(slot)) = (state, slot) else { continue };
        let has_flag = |wanted| state.split(',').any(|flag| flag == wanted);
        let device = format!("/dev/{member}");
        // A working member is also shown as faulty until a new bad block is recorded.
        if has_flag("in_sync") {
            array.in_sync.push(device);
        } else if has_flag("faulty") {
            array.faulty.push(device);
        } else if has_flag("spare") && slot != "none" && !has_flag("replacement") {
            array.rebuilding.push(device);
        }
    }
    Ok(array)
}

/// Returns how far the rebuild of an array is. The attribute is `none` or `delayed` while none runs.
pub(super) fn rebuilt_percent(sys_block: &Path, array: &DegradedArray) -> Option<u8> {
    let dir = sys_block.join(array.device.strip_prefix("/dev/")?);
    let sectors = fs::read_to_string(dir.join("md/sync_completed")).ok()?;
    let (done, all) = sectors.trim().split_once(" / ")?;
    (done.parse::<u64>().ok()? * 100).checked_div(all.parse().ok()?)?.try_into().ok()
}

/// Returns, sorted, the rest of each name in a directory that begins with `prefix`.
fn names_after(prefix: &str, dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.extend(entry?.file_name().to_string_lossy().strip_prefix(prefix).map(str::to_owned));
    }
    names.sort();
    Ok(names)
}

/// Arrays and their members can be removed between two reads, or during one.
fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.raw_os_error() == Some(nix::libc::ENODEV) => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member is its name, state and slot.
    fn read(degraded: Option<&str>, members: &[[&str; 3]]) -> io::Result<Vec<DegradedArray>> {
        let sys_block = tempfile::tempdir().unwrap();
        let write = |name: &str, value: &str| {
            let path = sys_block.path().join("md0/md").join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{value}\n")).unwrap();
        };
        degraded.into_iter().for_each(|value| write("degraded", value));
        for [name, state, slot] in members {
            write(&format!("dev-{name}/state"), state);
            write(&format!("dev-{name}/slot"), slot);
        }
        degraded_arrays(sys_block.path())
    }

    const GOOD: [&str; 3] = ["sda", "faulty,in_sync,blocked", "0"];
    const FAULTY: [&str; 3] = ["sdb", "faulty", "none"];
    const IDLE_SPARE: [&str; 3] = ["sdd", "spare", "none"];

    #[test]
    fn the_members_of_a_degraded_array_are_named_by_their_state() {
        let expected = DegradedArray {
            device: "/dev/md0".into(),
            missing: 1,
            in_sync: vec!["/dev/sda".into()],
            faulty: vec!["/dev/sdb".into()],
            rebuilding: vec!["/dev/sdc".into()],
        };
        assert_eq!(read(Some("1"), &[GOOD, FAULTY, ["sdc", "spare", "1"], IDLE_SPARE]).unwrap(), [expected]);
    }

    #[test]
    fn a_faulty_member_is_reported_after_a_spare_has_taken_over() {
        assert_eq!(read(Some("0"), &[GOOD, FAULTY]).unwrap()[0].faulty, ["/dev/sdb"]);
    }

    #[test]
    fn complete_arrays_and_those_without_redundancy_are_not_reported() {
        assert_eq!(read(Some("0"), &[GOOD, IDLE_SPARE]).unwrap(), []);
        assert_eq!(read(None, &[GOOD]).unwrap(), []);
        assert!(read(Some("?"), &[GOOD]).is_err());
    }
}
