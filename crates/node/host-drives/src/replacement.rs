//! Puts a new drive in the place of a failed member of md arrays.
//!
//! The new drive gets the partitions of a working member, the *model*, and joins each array that the model is in. So it
//! needs no record of how the failed drive was laid out, and also works for arrays that Cardume has not made.

use std::path::Path;

use protocol::drives::{Replacement, size_text};
use protocol::health::DegradedArray;
use serde::Deserialize;
use uuid::Uuid;

use crate::erase::{partitions, unchanged};
use crate::listing::{Device, signatures, tree};
use crate::{Drive, Error, Scope, erase, find, list, partition, read, read_json, write};

/// Machines that were installed from Cardume's image have it. It writes the loader to every drive of the root array.
const BOOT_LOADER_PROGRAM: &str = "/usr/sbin/cardume-boot-loader";
/// The types of an EFI system partition and of GRUB's BIOS boot partition.
const BOOT_TYPES: [&str; 2] = ["C12A7328-F81F-11D2-BA4B-00A0C93EC93B", "21686148-6449-6E6F-744E-656564454649"];
/// The bytes that the second copy of a GPT takes, rounded up to a sector of 4 KiB.
const GPT_COPY_SIZE: u64 = 20 << 10;

#[derive(Deserialize)]
struct Dump {
    partitiontable: Table,
}

/// A partition table, as `sfdisk --json` prints it.
#[derive(Deserialize)]
struct Table {
    label: String,
    firstlba: Option<u64>,
    sectorsize: u64,
    partitions: Vec<Partition>,
}

#[derive(Deserialize)]
struct Partition {
    node: String,
    start: u64,
    size: u64,
    #[serde(rename = "type")]
    kind: String,
    name: Option<String>,
    #[serde(default)]
    bootable: bool,
}

impl Table {
    /// Returns `None` for a drive that is a member as a whole.
    fn of(drive: &Drive) -> Result<Option<Self>, Error> {
        if partitions(&drive.device)?.is_empty() {
            return Ok(None);
        }
        Ok(Some(read_json::<Dump>(&["sfdisk", "--json", &drive.device])?.partitiontable))
    }

    fn needed_size(&self) -> u64 {
        let end = self.partitions.iter().map(|partition| partition.start + partition.size).max().unwrap_or_default();
        end * self.sectorsize + if self.label == "gpt" { GPT_COPY_SIZE } else { 0 }
    }

    fn boots(&self) -> bool {
        self.partitions.iter().any(|partition| partition.bootable || BOOT_TYPES.contains(&partition.kind.as_str()))
    }

    /// Returns the script for the same partitions under new UUIDs. `sfdisk` takes only the number from a device's name.
    fn script(&self, id: Uuid) -> String {
        let id = if self.label == "gpt" { id.to_string() } else { format!("0x{:08x}", id.as_fields().0) };
        let mut script = format!("label: {}\nlabel-id: {id}\n", self.label);
        script.extend(self.firstlba.map(|sector| format!("first-lba: {sector}\n")));
        for Partition { node, start, size, kind, name, bootable } in &self.partitions {
            script += &format!("{node} : start={start}, size={size}, type={kind}");
            let is_plain = |c: &char| c.is_ascii_alphanumeric() || " ._-".contains(*c);
            script.extend(
                name.iter().map(|name| format!(", name=\"{}\"", String::from_iter(name.chars().filter(is_plain)))),
            );
            script += if *bootable { ", bootable\n" } else { "\n" };
        }
        script
    }
}

/// Finds out how the drive that a user has named can repair the arrays. It changes nothing.
pub fn plan_replacement(
    drives: &[Drive],
    degraded: &[DegradedArray],
    typed: &str,
    array: Option<&str>,
) -> Result<Replacement, Error> {
    let drive = find(drives, typed).map_err(Error::Refused)?;
    let (model, is_begun) = choose_model(drives, degraded, drive, array).map_err(Error::Refused)?;
    let table = Table::of(model)?;
    let needed = table.as_ref().map_or(model.size, Table::needed_size);
    if drive.size < needed {
        let lacking = size_text((needed - drive.size).max(1 << 20));
        return Err(Error::Refused(format!("{drive} is {lacking} too small to mirror {model}")));
    }
    let sector_size = |drive: &Drive| read(&["blockdev", "--getss", &drive.device]);
    if sector_size(drive)? != sector_size(model)? {
        return Err(Error::Refused(format!("{drive} has sectors of another size than {model}")));
    }
    Ok(Replacement { drive: drive.clone(), model: model.clone(), is_begun, boots: table.is_some_and(|it| it.boots()) })
}

/// Returns the model, and whether the new drive is in one of its arrays already.
fn choose_model<'a>(
    drives: &'a [Drive],
    degraded: &[DegradedArray],
    new: &Drive,
    array: Option<&str>,
) -> Result<(&'a Drive, bool), String> {
    let has_failed = |drive: &Drive| degraded.iter().any(|array| drive.has_any(&array.faulty));
    let is_rebuilding = |drive: &Drive| degraded.iter().any(|array| drive.has_any(&array.rebuilding));
    let others = || drives.iter().filter(|drive| drive.device != new.device);
    if has_failed(new) {
        return Err(format!("{new} is the drive that has failed. Connect a new one, and name that"));
    }
    let is_chosen =
        |device: &String| array.is_none_or(|name| device == name || device.strip_prefix("/dev/") == Some(name));
    let wanting = degraded.iter().filter(|it| (it.needs_member() || !it.faulty.is_empty()) && is_chosen(&it.device));
    let mut wanting = Vec::from_iter(wanting);

    // An array that nothing uses came with a used drive, which is to be erased.
    let is_partner = |other: &&Drive| {
        new.used_by.is_some()
            && other.arrays.iter().any(|array| new.arrays.contains(array))
            && other.arrays.iter().any(is_chosen)
            && wanting.iter().all(|it| other.arrays.contains(&it.device))
    };
    if let Some(model) = others().filter(is_partner).find(|other| !has_failed(other) && !is_rebuilding(other)) {
        return Ok((model, true));
    }

    wanting.retain(|it| !new.arrays.contains(&it.device));
    let Some(first) = wanting.first() else {
        let which = array.map_or("No array".into(), |name| format!("No array '{name}'"));
        return Err(format!("{which} lacks a member. To replace a drive that still works, unplug it first"));
    };
    let model = others().find(|drive| drive.has_any(&first.in_sync));
    let model = model.ok_or_else(|| format!("No working member of {} is on a drive of this server", first.device))?;
    match wanting.iter().find(|other| !model.arrays.contains(&other.device)) {
        Some(other) => {
            Err(format!("{} and {} are on different drives; name one with --array", first.device, other.device))
        }
        None => Ok((model, false)),
    }
}

/// Executes a plan, and returns whether the drive has got a boot loader. The arrays rebuild afterwards. After an
/// interruption, it can be called again with the same arguments.
pub fn replace(scope: &Scope, plan: &Replacement, table_id: Uuid) -> Result<bool, Error> {
    let drives = list(scope)?;
    let now = |seen: &Drive| {
        let is_it = |now: &&Drive| (&now.device, &now.serial) == (&seen.device, &seen.serial);
        drives.iter().find(is_it).ok_or_else(|| Error::Refused(format!("{seen} is gone")))
    };
    let (drive, model) = (now(&plan.drive)?, now(&plan.model)?);
    read(&["mdadm", "--version"])?;
    if !drive.arrays.iter().any(|array| model.arrays.contains(array)) {
        if plan.is_begun {
            return Err(Error::Refused(format!("{drive} has left its array since it was checked")));
        }
        let table = Table::of(model)?;
        erase(&unchanged(scope, &plan.drive, table_id)?)?;
        if let Some(table) = table {
            partition(&drive.device, &table.script(table_id))?;
        }
    }

    let mut own = partitions(&drive.device)?;
    let mut of_model = partitions(&model.device)?;
    if of_model.is_empty() {
        own = vec![(0, tree(&drive.device)?)];
        of_model = vec![(0, tree(&model.device)?)];
    }
    for (number, member) in &of_model {
        let Some(array) = member.children.iter().find(|device| device.is_array()) else { continue };
        let counterpart = own.iter().find(|(own, _)| own == number);
        let (_, counterpart) =
            counterpart.ok_or_else(|| Error::Refused(format!("{drive} lacks partition {number}")))?;
        join(&array.kname, counterpart)?;
    }

    let has_loader = plan.boots && Path::new(BOOT_LOADER_PROGRAM).exists();
    if has_loader {
        write(&[BOOT_LOADER_PROGRAM])?;
    }
    Ok(has_loader)
}

/// If the failed drive still works in this array, the new one is its spare until the failed one is unplugged.
fn join(array: &str, member: &Device) -> Result<(), Error> {
    if member.children.iter().any(|device| device.kname == array) {
        return Ok(());
    }
    // Only an erased drive gets here with this partition free, unless somebody has made a different layout by hand.
    if !signatures(&member.kname)?.is_empty() {
        return Err(Error::Refused(format!("{} has data, and was not added to {array}", member.kname)));
    }
    // An idle array may not have noticed that its member is gone.
    write(&["mdadm", array, "--fail", "detached"])?;
    write(&["mdadm", array, "--remove", "failed"])?;
    write(&["mdadm", array, "--add", &member.kname])
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::Content;

    fn drive(name: &str, arrays: &[&str]) -> Drive {
        let contents = vec![Content { device: format!("/dev/{name}1"), ..Content::default() }];
        let arrays = arrays.iter().map(|array| format!("/dev/{array}")).collect();
        Drive { device: format!("/dev/{name}"), contents, arrays, ..Drive::default() }
    }

    fn degraded(array: &str, in_sync: &str) -> DegradedArray {
        let (device, in_sync) = (format!("/dev/{array}"), vec![format!("/dev/{in_sync}1")]);
        DegradedArray { device, missing: 1, in_sync, ..DegradedArray::default() }
    }

    fn model(drives: &[Drive], arrays: &[DegradedArray], new: &str, array: Option<&str>) -> String {
        match choose_model(drives, arrays, find(drives, new).unwrap(), array) {
            Ok((model, is_begun)) => format!("{} {is_begun}", model.device),
            Err(why) => why,
        }
    }

    #[test]
    fn the_model_is_the_working_member_of_the_only_set_of_drives_that_lacks_one() {
        let drives = [drive("sda", &["md0", "md1"]), drive("sdb", &["md0"]), drive("sdc", &["md2"]), drive("sdd", &[])];
        let failed = DegradedArray { faulty: vec!["/dev/sdb1".into()], ..degraded("md0", "sda") };
        let arrays = [failed, degraded("md1", "sda"), degraded("md2", "sdc")];
        assert_eq!(model(&drives, &arrays[..2], "sdd", None), "/dev/sda false");
        assert!(model(&drives, &arrays, "sdd", None).contains("--array"));
        assert_eq!(model(&drives, &arrays, "sdd", Some("md2")), "/dev/sdc false");
        assert!(model(&drives, &arrays, "sdd", Some("2")).starts_with("No array '2'"));
        assert!(model(&drives, &[], "sdd", None).starts_with("No array lacks"));
        assert!(model(&drives, &arrays, "sdb", None).contains("the drive that has failed"));
        // A used drive, whose own old array udev has assembled.
        assert_eq!(model(&drives, &arrays, "sdc", None), "/dev/sda false");
    }

    #[test]
    fn an_interrupted_replacement_goes_on_and_never_in_the_other_direction() {
        let in_use = |drive| Drive { used_by: Some("mounted at /".into()), ..drive };
        let drives = [drive("sda", &["md0", "md1"]), drive("sdb", &["md0"])].map(in_use);
        let rebuilding = DegradedArray { rebuilding: vec!["/dev/sdb1".into()], ..degraded("md0", "sda") };
        let arrays = [rebuilding, degraded("md1", "sda")];
        assert_eq!(model(&drives, &arrays, "sdb", None), "/dev/sda true");
        assert!(model(&drives, &arrays, "sda", None).starts_with("No array lacks"));
    }

    #[test]
    fn one_of_a_used_pair_is_not_taken_for_a_replacement_that_has_begun() {
        let drives = [drive("sda", &["md0"]), drive("sdb", &["md127"]), drive("sdc", &["md127"])];
        assert_eq!(model(&drives, &[degraded("md0", "sda")], "sdb", None), "/dev/sda false");
    }

    #[test]
    fn a_copy_of_a_table_has_the_same_places_and_a_new_identity() {
        let table: Table = from_value(json!({"label": "gpt", "firstlba": 34, "sectorsize": 512, "partitions": [
            {"node": "/dev/sda2", "start": 34, "size": 2014, "type": BOOT_TYPES[0], "uuid": "OLD", "name": "a\"b"},
        ]}))
        .unwrap();
        let (id, kind) = (Uuid::from_u128(7), BOOT_TYPES[0]);
        let partition = format!("/dev/sda2 : start=34, size=2014, type={kind}, name=\"ab\"");
        assert_eq!(table.script(id), format!("label: gpt\nlabel-id: {id}\nfirst-lba: 34\n{partition}\n"));
        assert!(table.boots() && table.needed_size() == (1 << 20) + GPT_COPY_SIZE);
    }
}
