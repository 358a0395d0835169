//! The decisions, on described hardware. `tests/it` runs the image.
#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;

use host_drives::{Content, Drive};
use host_setup::machine::Interface;

use crate::answers::{Answers, Password, Role};
use crate::console::Dialogue;
use crate::hardware::{self, Hardware, Nic};
use crate::{answer_file, checks, first_boot, interview, layout};

fn drive(letter: char, serial: &str, contents: &[(&str, &str, &str)]) -> Drive {
    let content = |&(kind, label, name): &(&str, &str, &str)| Content {
        kind: kind.into(),
        label: label.into(),
        partition_name: name.into(),
        ..Content::default()
    };
    let contents = contents.iter().map(content).collect();
    Drive { device: format!("/dev/sd{letter}"), serial: serial.into(), size: 1 << 40, contents, ..Drive::default() }
}

/// A machine with its stick, two empty disks, and a second NIC without a link.
fn machine(more: impl IntoIterator<Item = Drive>) -> Hardware {
    let nic = |name: &str, has_link| Nic {
        interface: Interface { name: name.into(), ..Interface::default() },
        has_link,
        dns: Vec::new(),
    };
    let usual = [drive('a', "STICK", &[("vfat", "ANSWERS", "")]), drive('b', "B", &[]), drive('c', "C", &[])];
    Hardware {
        drives: usual.into_iter().chain(more).collect(),
        nics: vec![nic("eno1", true), nic("eno2", false)],
        keyboards: hardware::keyboards(
            "! model\n  pc105 PC\n\n! layout\n  us English\n  de German\n\n! variant\n  x y\n",
        ),
        time_zones: hardware::time_zones("# comment\nUS\t+40-074\tAmerica/New_York\tEastern\n"),
    }
}

struct User {
    lines: VecDeque<String>,
    screen: String,
}

impl Dialogue for User {
    fn say(&mut self, line: &str) {
        self.screen += &format!("{line}\n");
    }

    fn ask(&mut self, prompt: &str) -> anyhow::Result<String> {
        self.say(prompt);
        self.lines.pop_front().ok_or_else(|| anyhow::anyhow!("the input has ended"))
    }

    fn ask_secret(&mut self, prompt: &str) -> anyhow::Result<String> {
        self.ask(prompt)
    }
}

/// Takes the defaults, apart from the disks and the consent. `|` separates lines.
fn converse(hardware: &Hardware, disks: &str, consent: &str) -> (anyhow::Result<Answers>, String) {
    let lines = format!("|||correct horse|correct horse||{disks}|||10.0.0.5|||{consent}");
    let mut user = User { lines: lines.split('|').map(str::to_owned).collect(), screen: String::new() };
    (interview::conduct(hardware, &mut user, |_| Ok(())), user.screen)
}

fn serials(answers: &Answers) -> Vec<&str> {
    answers.disks.iter().map(|disk| disk.serial.as_str()).collect()
}

#[test]
fn two_empty_disks_become_a_raid1_by_default() {
    let (answers, screen) = converse(&machine([]), "", "erase");
    let answers = answers.unwrap();
    assert_eq!(serials(&answers), ["B", "C"]);
    assert_eq!((answers.nic.as_str(), answers.address.prefix, answers.setup.role), ("eno1", 24, Role::First));
    assert_eq!(answers.root_password, Some(Password::Clear("correct horse".into())));
    assert!(!screen.contains("correct horse"), "{screen}");
}

#[test]
fn enter_neither_chooses_a_disk_with_data_nor_agrees() {
    let mut hardware = machine([]);
    hardware.drives[2] = drive('c', "C", &[("ntfs", "Photos", "")]);
    let (answers, screen) = converse(&hardware, "|2", "|y|erase");
    assert_eq!(serials(&answers.unwrap()), ["C"]);
    assert_eq!(screen.matches("this question has no default").count(), 2, "{screen}");
    assert!(screen.split_once("ERASED").unwrap().1.contains("ntfs 'Photos'"), "{screen}");
    assert!(converse(&hardware, "1", "no").0.is_err());
}

#[test]
fn only_one_or_two_free_disks_can_be_chosen() {
    let busy = Drive { used_by: Some("mounted at /mnt".into()), ..drive('d', "BUSY", &[]) };
    let hardware = machine([busy, Drive { size: 8_000_000_000, ..drive('e', "SMALL", &[]) }, drive('f', "F", &[])]);
    for wrong in ["STICK", "/dev/sda", "BUSY", "SMALL", "0", "4", "1 B", "1 2 3", "none"] {
        let (answers, screen) = converse(&hardware, &format!("{wrong}|3"), "erase");
        assert_eq!(answers.ok().as_ref().map(serials), Some(vec!["F"]), "{wrong}: {screen}");
    }
    assert_eq!(checks::obstacle(&hardware.drives[4], Role::Witness), None);
}

const FILE: &str =
    "disks = ['B', 'C']\nrole = 'server'\nname = 'node02'\naddress = '10.0.0.6/24'\nroot_password = 'a secret'\n";

fn select(texts: &[&str], hardware: &Hardware) -> Result<Answers, String> {
    let files = Vec::from_iter(texts.iter().zip(1..).map(|(text, n)| (format!("{n}.toml"), Ok((*text).to_owned()))));
    answer_file::select(&files, hardware).map(|(_, answers)| answers)
}

#[test]
fn a_machine_takes_the_file_that_names_its_disks_however_it_was_saved() {
    let (hardware, other) = (machine([]), FILE.replace("'B', 'C'", "'X'"));
    let answers = select(&[&other, FILE], &hardware).unwrap();
    assert_eq!(serials(&answers), ["B", "C"]);
    assert_eq!(select(&[&format!("\u{feff}{}", FILE.replace('\n', "\r\n"))], &hardware), Ok(answers));
    assert!(select(&["d\0i\0s\0"], &hardware).unwrap_err().contains("UTF-8"));
    assert!(select(&[&other], &hardware).unwrap_err().contains("serial number B"));
    assert!(select(&[FILE, FILE], &hardware).unwrap_err().contains("several files"));
    let names = ["a.toml", "A.TOML", "a.toml.txt", "._a.toml", "example.txt"];
    assert_eq!(names.map(answer_file::is_answer_file), [true, true, true, false, false]);
}

#[test]
fn no_file_is_used_on_a_machine_with_a_finished_installation() {
    let with = |name| select(&[FILE], &machine([drive('d', "D", &[("ext4", "", name)])]));
    assert!(with("cardume-root").unwrap_err().contains("finished installation"));
    assert!(with("cardume-unfinished").is_ok());
}

#[test]
fn a_mistake_in_a_file_is_named_and_its_password_is_not() {
    let hardware = machine([drive('d', "TWIN", &[]), drive('e', "TWIN", &[]), drive('f', "", &[])]);
    for (from, to, complaint) in [
        ("'C'", "'/dev/sdc'", "0 disks have"),
        ("'C'", "''", "0 disks have"),
        ("'C'", "'TWIN'", "2 disks have"),
        ("'C'", "'B'", "named twice"),
        ("'C'", "'STICK'", "the installer's medium"),
        ("'a secret'", "'a secret", "line 5"),
        ("'a secret'", "12345678", "line 5"),
        ("root_password", "root_pasword", "unknown field"),
        ("root_password", "root_password_hash", "root_password_hash:"),
        ("root_password = 'a secret'", "", "nobody could log in"),
        ("name = 'node02'", "", "missing field `name`"),
        ("'node02'", "\"a\\nb\"", "name:"),
        ("'server'", "'first'", "needs master_ip"),
        ("role", "master_ip = '10.0.0.20'\nrole", "only for the role"),
        ("role", "gateway = '10.0.1.1'\nrole", "gateway:"),
        ("role", "time_zone = '../passwd'\nrole", "time_zone:"),
        ("role", "keyboard = 'x'\nrole", "keyboard:"),
        ("role", "link = 'eno1'\nrole", "link:"),
        ("role", "serial_console = 'tty9'\nrole", "serial_console:"),
        ("role", "root_ssh_keys = ['ssh-ed25519 AAAA']\nrole", "root_ssh_keys:"),
    ] {
        let why = select(&[&FILE.replace(from, to)], &hardware).unwrap_err();
        assert!(why.contains(complaint) && !why.contains("a secret") && !why.contains("12345678"), "{to}: {why}");
    }
}

#[test]
fn the_example_lacks_only_its_users_disks_and_key() {
    let example = include_str!("../image/answers.example").replace("SERIAL-1", "B").replace("SERIAL-2", "C");
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";
    select(&[&example.replace("ssh-ed25519 AAAA...", key)], &machine([])).unwrap();
}

#[test]
fn the_first_servers_password_is_in_no_command_line() {
    let more = "master_ip = '10.0.0.20'\nweb_password = 'web secret'\nlink = 'eno2'\ntime_zone = 'new york'\n";
    let answers = select(&[&(FILE.replace("'server'", "'first'") + more)], &machine([])).unwrap();
    assert_eq!(answers.time_zone, "America/New_York");
    let command = format!("{:?}", first_boot::command(&answers.setup));
    assert!(command.contains(r#""--force" "--link=eno2""#) && !command.contains("secret"), "{command}");
}

#[test]
fn the_partitions_fit_the_smaller_disk_with_a_margin() {
    let end = |sizes: &[u64], role| {
        let script = layout::script(sizes, role);
        let numbers = script.lines().last().unwrap().split(|letter: char| !letter.is_ascii_digit());
        numbers.filter_map(|number| number.parse::<u64>().ok()).sum::<u64>() << 20
    };
    for role in [Role::Server, Role::Witness] {
        for size in [layout::least_size(role), 480_103_981_056, 30 << 40] {
            assert!((size - size / 90..size - (64 << 20)).contains(&end(&[40 << 40, size], role)), "{size}");
        }
    }
    assert!(layout::script(&[30 << 40], Role::First).contains("size=131072MiB, type=linux"));
}
