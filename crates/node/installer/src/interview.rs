//! The questions and their defaults.

use anyhow::{bail, ensure};
use host_drives::Drive;
use host_setup::Cidr;

use crate::answers::{Answers, Password, Role, Setup, list};
use crate::checks;
use crate::console::Dialogue;
use crate::hardware::{self, Hardware, Nic};

const NONE: &str = "none";

/// Returns the answers when the user has agreed to them. `use_keyboard` is called before any password is typed.
pub fn conduct(
    hardware: &Hardware,
    user: &mut dyn Dialogue,
    use_keyboard: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<Answers> {
    ensure!(!hardware.nics.is_empty(), "this machine has no NIC that Linux can use");
    user.say("\nEnter accepts the answer in brackets, and Ctrl-C begins again.");
    user.say("Nothing is changed before you agree to the plan.\n");
    let mut interview = Interview { hardware, user };
    let keyboard = interview
        .answer("Keyboard layout, such as us, gb, de, fr or pt", Some("us"), |text| checks::keyboard(text, hardware))?;
    use_keyboard(&keyboard)?;
    let time_zone = interview.answer("Time zone or its city", Some("UTC"), |text| checks::time_zone(text, hardware))?;
    let (root_password, root_ssh_keys) = interview.root_login()?;
    let role = interview.role()?;
    let disks = interview.disks(role)?;

    let usual_name = match role {
        Role::First => "node01",
        Role::Server => "node02",
        Role::Witness => "witness",
    };
    let name = interview.answer("\nHost name", Some(usual_name), checks::host_name)?;
    let nic = interview.nic()?;
    let leased = nic.interface.addresses.first();
    if leased.is_some() {
        interview.user.say("The default is from DHCP. It becomes fixed, so reserve it there, or give another.");
    }
    let default = leased.map(Cidr::to_string);
    let address: Cidr = interview.answer("Address, such as 10.0.0.5/24", default.as_deref(), str::parse)?;
    let default = list(nic.interface.gateway.filter(|gateway| address.has_host(*gateway)));
    let gateway = interview.answer("Gateway", Some(&default), |text| match text {
        NONE => Ok(None),
        _ => checks::neighbour(text, address).map(Some),
    })?;
    let default = if nic.dns.is_empty() { list(gateway) } else { list(&nic.dns) };
    let dns = interview.answer("DNS servers", Some(&default), |text| checks::dns(items(text)))?;

    let answers = Answers {
        keyboard,
        time_zone,
        root_password,
        root_ssh_keys,
        disks,
        name,
        nic: nic.interface.name.clone(),
        address,
        gateway,
        dns,
        serial_console: None,
        setup: Setup { role, is_unattended: false, arguments: Vec::new(), web_password: None },
    };
    interview.consent(&answers)?;
    Ok(answers)
}

fn items(answer: &str) -> impl Iterator<Item = &str> {
    answer.split([',', ' ']).filter(|item| !item.is_empty() && *item != NONE)
}

struct Interview<'a> {
    hardware: &'a Hardware,
    user: &'a mut dyn Dialogue,
}

impl<'a> Interview<'a> {
    /// A wrong answer is explained, and the question is repeated.
    fn answer<T>(
        &mut self,
        question: &str,
        default: Option<&str>,
        check: impl Fn(&str) -> Result<T, String>,
    ) -> anyhow::Result<T> {
        let shown = default.map(|default| format!(" [{default}]")).unwrap_or_default();
        loop {
            let line = self.user.ask(&format!("{question}{shown}: "))?;
            let typed = if line.trim().is_empty() { default } else { Some(line.trim()) };
            match typed.ok_or_else(|| "this question has no default".to_owned()).and_then(&check) {
                Ok(answer) => return Ok(answer),
                Err(why) => self.user.say(&format!("  {why}")),
            }
        }
    }

    fn root_login(&mut self) -> anyhow::Result<(Option<Password>, Vec<String>)> {
        let key = self.answer("Public SSH key for root", Some(NONE), |text| match text {
            NONE => Ok(None),
            _ => checks::ssh_key(text).map(Some),
        })?;
        let question = match key {
            Some(_) => "Password for root, only at the console [none]: ",
            None => "Password for root, at the console and by SSH: ",
        };
        let password = loop {
            let typed = self.user.ask_secret(question)?;
            if typed.is_empty() && key.is_some() {
                break None;
            }
            match checks::password(&typed) {
                Ok(password) if self.user.ask_secret("Once more: ")? == password => break Some(password),
                Ok(_) => self.user.say("  the two differ"),
                Err(why) => self.user.say(&format!("  {why}")),
            }
        };
        Ok((password.map(Password::Clear), Vec::from_iter(key)))
    }

    fn role(&mut self) -> anyhow::Result<Role> {
        self.user.say(
            "\n  first    the first server, which creates the cluster\
             \n  server   a further server, or one that is installed again\
             \n  witness  a small machine that only votes",
        );
        self.answer("Role of this machine", Some("first"), |text| match text.to_ascii_lowercase().as_str() {
            "first" => Ok(Role::First),
            "server" => Ok(Role::Server),
            "witness" => Ok(Role::Witness),
            _ => Err("type first, server or witness".into()),
        })
    }

    fn disks(&mut self, role: Role) -> anyhow::Result<Vec<Drive>> {
        let drives = &self.hardware.drives;
        let mut usable = Vec::new();
        self.user.say("");
        for drive in drives {
            match checks::obstacle(drive, role) {
                Some(why) => self.user.say(&format!("  -  {drive}\n       can't be used: {why}")),
                None => {
                    usable.push(drive);
                    self.user.say(&format!("  {}  {drive}\n       {}", usable.len(), hardware::contents(drive)));
                }
            }
        }
        ensure!(!usable.is_empty(), "this machine has no disk that can be used");
        // Enter never chooses a disk with data, or a pair that wastes much of one disk.
        let default = match usable[..] {
            [only] if only.is_empty() => Some("1"),
            [a, b] if a.is_empty() && b.is_empty() && a.size.abs_diff(b.size) <= a.size / 10 => Some("1 2"),
            _ => None,
        };
        self.answer("Disk for the system, or two for a RAID1", default, |text| {
            let find = |item: &str| match item.parse().ok().and_then(|n: usize| usable.get(n.checked_sub(1)?)) {
                Some(drive) => Ok(*drive),
                None => host_drives::find(drives, item),
            };
            checks::disks(&items(text).map(find).collect::<Result<Vec<_>, _>>()?, role)
        })
    }

    fn nic(&mut self) -> anyhow::Result<&'a Nic> {
        let hardware = self.hardware;
        if let [only] = &hardware.nics[..] {
            return Ok(only);
        }
        for Nic { interface, has_link, .. } in &hardware.nics {
            let link = if *has_link { "connected" } else { "no link" };
            let lease = interface.addresses.first().map(|address| format!(", {address} by DHCP")).unwrap_or_default();
            self.user.say(&format!("  {:<12} {}  {link}{lease}", interface.name, interface.mac));
        }
        let default = hardware.obvious_nic().map(|nic| nic.interface.name.as_str());
        self.answer("NIC on your network", default, |text| checks::nic(text, hardware))
    }

    fn consent(&mut self, answers: &Answers) -> anyhow::Result<()> {
        self.user.say(&format!("\n{answers}"));
        let is_kept = |drive: &&Drive| hardware::is_installed(drive) && !answers.disks.contains(drive);
        for drive in self.hardware.drives.iter().filter(is_kept) {
            self.user.say(&format!("Warning: {drive} keeps its old Cardume, which the machine may start instead."));
        }
        let agrees = self.answer("Type 'erase' to install, or 'no'", None, |text| match text {
            "erase" => Ok(true),
            "no" | "n" => Ok(false),
            _ => Err("type one of the two words".into()),
        })?;
        if !agrees {
            bail!("you have declined, and nothing was changed");
        }
        Ok(())
    }
}
