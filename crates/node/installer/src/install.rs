//! Writes the system to the chosen disks.
//!
//! The installation is finished when [`MARKER`] exists, which is written after everything else is durable. Before that,
//! the disks can't boot, and the medium installs again. After that, the medium starts the system, which completes its
//! boot loaders itself.

use std::fs;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use fsutil::Durability;
use host_drives::Scope;

use crate::answers::{Answers, Password, Role};
use crate::console::Consoles;
use crate::{MEDIUM, execute, layout, program, settings};

const TARGET: &str = "/run/installer/target";
/// The medium's GRUB looks for this file.
const MARKER: &str = "boot/cardume-installed";
/// The directory of the default pool.
const POOL_DIRECTORY: &str = "/var/lib/cardume/disks";
const ROOT_ARRAY: &str = "/dev/md/root";
const POOL_ARRAY: &str = "/dev/md/pool";

const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

pub fn run(answers: &Answers, consoles: &Consoles) -> anyhow::Result<()> {
    step(consoles, "Checking the medium", || check(answers)).context("nothing was changed")?;
    let write = || {
        let fstab = step(consoles, "Preparing the disks", || make_file_systems(answers))?;
        let system = format!("{MEDIUM}/system.squashfs");
        step(consoles, "Copying the system", || execute(&["unsquashfs", "-q", "-n", "-f", "-d", TARGET, &system]))?;
        step(consoles, "Configuring it", || configure(answers, fstab))?;
        step(consoles, "Installing the boot loaders", finish)
    };
    write().context("the installation is incomplete, and can be repeated")
}

/// Frees the disks of an installation, however far it has come.
pub fn release() {
    let _ = execute(&["umount", "--recursive", TARGET]);
    for array in [ROOT_ARRAY, POOL_ARRAY] {
        let _ = execute(&["mdadm", "--stop", array]);
    }
}

/// Prints dots while the work lasts.
fn step<T>(consoles: &Consoles, title: &str, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    consoles.print(&format!("{title} ..."));
    let (working, ended) = mpsc::channel::<()>();
    let outcome = std::thread::scope(|scope| {
        scope.spawn(move || {
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                consoles.print(".");
            }
        });
        let _working = working;
        work()
    });
    consoles.print(if outcome.is_ok() { " done\n" } else { " failed\n" });
    outcome
}

fn check(answers: &Answers) -> anyhow::Result<()> {
    execute(&["env", "--chdir", MEDIUM, "sha256sum", "--check", "--quiet", "SHA256SUMS"])
        .map_err(|_| anyhow!("the medium is damaged; write the image to it again, or to another one"))?;
    // Another disk can have got the same device name while the questions were open.
    let present = host_drives::list(&Scope::Machine)?;
    for disk in &answers.disks {
        ensure!(present.contains(disk), "{disk} was removed or has changed since it was shown");
    }
    Ok(())
}

/// Leaves the root mounted on [`TARGET`], and returns the text of `/etc/fstab`.
fn make_file_systems(answers: &Answers) -> anyhow::Result<String> {
    let script = layout::script(&Vec::from_iter(answers.disks.iter().map(|disk| disk.size)), answers.setup.role);
    answers.disks.iter().try_for_each(host_drives::erase)?;
    let mut tables = Vec::new();
    for disk in &answers.disks {
        tables.push(host_drives::partition(&disk.device, &script)?);
    }
    let volume = |index: usize, array: &'static str| match &tables[..] {
        [first, second] => create_array(array, [&first[index], &second[index]]).map(|()| array),
        _ => Ok(tables[0][index].as_str()),
    };
    let uuid = |device: &str| execute(&["blkid", "--probe", "--output=value", "--match-tag=UUID", device]);

    let root = volume(layout::ROOT, ROOT_ARRAY)?;
    execute(&["mkfs.ext4", "-q", "-F", "-b", "4096", root])?;
    execute(&["mount", "--mkdir", "-t", "ext4", root, TARGET])?;
    let mut fstab = format!("UUID={} / ext4 errors=remount-ro 0 1\n", uuid(root)?);
    if answers.setup.role != Role::Witness {
        let pool = volume(layout::POOL, POOL_ARRAY)?;
        // Otherwise it could not be mounted once a disk with larger sectors has joined the array.
        execute(&["mkfs.xfs", "-q", "-f", "-s", "size=4096", pool])?;
        fstab += &format!("UUID={} {POOL_DIRECTORY} xfs nofail 0 0\n", uuid(pool)?);
    }
    Ok(fstab)
}

fn create_array(array: &str, [first, second]: [&str; 2]) -> anyhow::Result<()> {
    // A file system reads only what it has written, which goes to both disks. So the array is redundant at once, and
    // not after hours of copying.
    let options = ["--run", "--level=1", "--metadata=1.2", "--bitmap=internal", "--homehost=any", "--assume-clean"];
    execute(&[&["mdadm", "--create", array], &options[..], &["--raid-devices=2", first, second]].concat()).map(drop)
}

fn in_target(words: &[&str]) -> anyhow::Result<String> {
    execute(&[&["chroot", TARGET], words].concat())
}

fn configure(answers: &Answers, fstab: String) -> anyhow::Result<()> {
    let target = Path::new(TARGET);
    let mut files = settings::files(answers)?;
    let machine_id = fs::read_to_string("/proc/sys/kernel/random/uuid").context("can't draw a machine ID")?;
    files.extend([("etc/fstab", 0o644, fstab), ("etc/machine-id", 0o444, machine_id.replace('-', ""))]);
    if answers.setup.role != Role::Witness {
        let text = format!(
            "# Without its pool the machine boots, so that it can be repaired, but puts no replica on the root.\n\
             [Unit]\nRequiresMountsFor={POOL_DIRECTORY}\n"
        );
        files.push(("etc/systemd/system/cardume.service.d/pool.conf", 0o644, text));
    }
    if answers.disks.len() > 1 {
        let arrays = execute(&["mdadm", "--detail", "--scan"])?;
        files.push(("etc/mdadm/mdadm.conf", 0o644, format!("HOMEHOST <system>\nMAILADDR root\n{arrays}\n")));
    }
    for (name, mode, text) in files {
        let path = target.join(name);
        fs::create_dir_all(path.parent().unwrap_or(target))
            .and_then(|()| fsutil::atomic_write(&path, text, mode, Durability::Volatile))
            .with_context(|| format!("can't write /{name}"))?;
    }
    for directory in ["/dev", "/proc", "/sys"] {
        execute(&["mount", "--rbind", "--make-rslave", directory, &format!("{TARGET}{directory}")])?;
    }
    execute(&["mount", "-t", "tmpfs", "run", &format!("{TARGET}/run")])?;
    execute(&["mount", "--bind", "--mkdir", "/run/udev", &format!("{TARGET}/run/udev")])?;

    in_target(&["install", "-d", "-m", "700", "/var/lib/cardume", POOL_DIRECTORY, "/root/.ssh"])?;
    in_target(&["ln", "-sf", &format!("/usr/share/zoneinfo/{}", answers.time_zone), "/etc/localtime"])?;
    in_target(&["ssh-keygen", "-A"])?;
    if let Some(password) = &answers.root_password {
        let (options, secret) = match password {
            Password::Clear(clear) => (&[][..], clear),
            Password::Hashed(hash) => (&["--encrypted"][..], hash),
        };
        let chpasswd = program(&["chroot", TARGET, "chpasswd"]).args(options).input(format!("root:{secret}\n"));
        chpasswd.run_blocking().context("can't set root's password")?;
    }
    in_target(&["mkdir", "-p", "/boot/grub"])?;
    in_target(&["grub-mkconfig", "--output=/boot/grub/grub.cfg"]).map(drop)
}

fn finish() -> anyhow::Result<()> {
    execute(&["sync", "--file-system", TARGET])?;
    let marker = Path::new(TARGET).join(MARKER);
    let text = "The installer's medium starts the system that has this file, instead of the installer.\n";
    fsutil::atomic_write(&marker, text, 0o644, Durability::Durable).context("can't write to the new system")?;
    // GRUB reads no journal, and a freeze empties it.
    execute(&["fsfreeze", "--freeze", TARGET])?;
    execute(&["fsfreeze", "--unfreeze", TARGET])?;
    in_target(&["cardume-boot-loader"])?;
    execute(&["umount", "--recursive", TARGET])?;
    release();
    Ok(())
}
