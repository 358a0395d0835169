//! The answers of an unattended installation. One medium can hold the files of many machines.

use anyhow::Context as _;
use host_setup::Cidr;
use serde::Deserialize;

use crate::answers::{Answers, Password, Role, Setup, list};
use crate::checks;
use crate::console::SERIAL_PORTS;
use crate::hardware::{Hardware, holds_answers};

const MAX_FILE_SIZE: usize = 64 << 10;

/// A file's name, with its text or the reason why it can't be read.
pub type File = (String, Result<String, String>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    disks: Vec<String>,
    role: Role,
    name: String,
    nic: Option<String>,
    address: String,
    gateway: Option<String>,
    #[serde(default)]
    dns: Vec<String>,
    keyboard: Option<String>,
    time_zone: Option<String>,
    root_password: Option<String>,
    root_password_hash: Option<String>,
    #[serde(default)]
    root_ssh_keys: Vec<String>,
    serial_console: Option<String>,
    link: Option<String>,
    cluster: Option<String>,
    master_ip: Option<String>,
    web_password: Option<String>,
    #[serde(default)]
    init_options: Vec<String>,
}

/// Reads with mtools: a partition can't be mounted while the whole medium is.
pub fn read_all(hardware: &Hardware) -> anyhow::Result<Vec<File>> {
    let mut files = Vec::new();
    for volume in hardware.drives.iter().flat_map(|drive| &drive.contents).filter(|content| holds_answers(content)) {
        let mtools = |words: &[&str]| crate::program(words).args(["-i", &volume.device]).max_output(MAX_FILE_SIZE);
        let paths = match mtools(&["mdir", "-b"]).run_blocking() {
            // It has no file.
            Err(program::Error::Failed { .. }) => continue,
            listed => listed.with_context(|| format!("can't list the answer files on {}", volume.device))?,
        };
        for path in paths.lines() {
            let name = path.trim_start_matches("::/");
            if is_answer_file(name) {
                let text = mtools(&["mtype"]).args([path]).run_blocking();
                files.push((name.to_owned(), text.map_err(|error| format!("mtype can't read it: {error}"))));
            }
        }
    }
    Ok(files)
}

/// macOS adds a hidden file for each file, and Notepad adds an ending.
pub fn is_answer_file(name: &str) -> bool {
    !name.starts_with('.') && name.to_ascii_lowercase().trim_end_matches(".txt").ends_with(".toml")
}

/// Returns the one file that names this machine's disks, with its answers.
pub fn select<'a>(files: &'a [File], hardware: &Hardware) -> Result<(&'a str, Answers), String> {
    if let Some(drive) = hardware.installation() {
        return Err(format!("  {drive} has a finished installation, which only a person can erase"));
    }
    let (mut own, mut reasons) = (Vec::new(), Vec::new());
    let is_here = |serial: &String| hardware.drives.iter().any(|drive| has_serial(&drive.serial, serial));
    for (name, text) in files {
        match text.clone().and_then(|text| parse(&text)) {
            Ok(keys) if keys.disks.iter().any(is_here) => own.push((name, keys)),
            Ok(_) => reasons.push(format!("  {name}: it names no serial number of this machine's disks")),
            Err(why) => reasons.push(format!("  {name}: {why}")),
        }
    }
    match &own[..] {
        [(name, keys)] => Ok((name, keys.check(hardware).map_err(|why| format!("  {name}: {why}"))?)),
        [] => {
            reasons.extend(hardware.drives.iter().map(|drive| format!("  This machine has {drive}")));
            Err(reasons.join("\n"))
        }
        _ => Err(format!("  several files name this machine's disks: {}", list(own.iter().map(|(name, _)| name)))),
    }
}

fn has_serial(own: &str, named: &str) -> bool {
    !own.is_empty() && own == named.trim()
}

fn parse(text: &str) -> Result<Keys, String> {
    if text.contains(['\0', char::REPLACEMENT_CHARACTER]) {
        return Err("it is not UTF-8; save it in that encoding".into());
    }
    let text = text.trim_start_matches('\u{feff}');
    toml::from_str(text).map_err(|error| {
        // The library's own text quotes the line, and its message quotes a value of the wrong type. Either could be a
        // password.
        let message = if error.message().starts_with("invalid type") { "wrong kind of value" } else { error.message() };
        match error.span().filter(|span| span.end > 0 && span.len() < text.len()) {
            Some(span) => format!("line {}: {message}", text[..span.start].matches('\n').count() + 1),
            None => message.to_owned(),
        }
    })
}

/// Names the key whose value is refused.
fn at<T>(key: &str, checked: Result<T, String>) -> Result<T, String> {
    checked.map_err(|why| format!("{key}: {why}"))
}

impl Keys {
    fn check(&self, hardware: &Hardware) -> Result<Answers, String> {
        let with_serial = |named: &String| {
            let found = Vec::from_iter(hardware.drives.iter().filter(|drive| has_serial(&drive.serial, named)));
            match found[..] {
                [drive] => Ok(drive),
                _ => Err(format!("{} disks have the serial number '{named}'", found.len())),
            }
        };
        let disks = at("disks", self.disks.iter().map(with_serial).collect::<Result<Vec<_>, _>>())?;
        let nic = match &self.nic {
            Some(nic) => at("nic", checks::nic(nic, hardware))?,
            None => hardware.obvious_nic().ok_or("nic: it is needed, since no single NIC has a link or a lease")?,
        };
        let address = at("address", self.address.parse())?;
        let gateway = self.gateway.as_ref().map(|gateway| checks::neighbour(gateway, address));
        if self.serial_console.as_ref().is_some_and(|port| !SERIAL_PORTS.contains(&port.as_str())) {
            return Err(format!("serial_console: it is {}", SERIAL_PORTS.join(" or ")));
        }
        Ok(Answers {
            keyboard: at("keyboard", checks::keyboard(self.keyboard.as_deref().unwrap_or("us"), hardware))?,
            time_zone: at("time_zone", checks::time_zone(self.time_zone.as_deref().unwrap_or("UTC"), hardware))?,
            root_password: self.root_password()?,
            root_ssh_keys: at("root_ssh_keys", self.root_ssh_keys.iter().map(|key| checks::ssh_key(key)).collect())?,
            disks: at("disks", checks::disks(&disks, self.role))?,
            name: at("name", checks::host_name(&self.name))?,
            nic: nic.interface.name.clone(),
            address,
            gateway: at("gateway", gateway.transpose())?,
            dns: at("dns", checks::dns(self.dns.iter().map(String::as_str)))?,
            serial_console: self.serial_console.clone(),
            setup: self.setup(hardware, &nic.interface.name, address)?,
        })
    }

    fn root_password(&self) -> Result<Option<Password>, String> {
        match (&self.root_password, &self.root_password_hash) {
            (Some(_), Some(_)) => Err("give only one of root_password and root_password_hash".into()),
            (Some(clear), None) => Ok(Some(Password::Clear(at("root_password", checks::password(clear))?))),
            (None, Some(hash)) => Ok(Some(Password::Hashed(at("root_password_hash", checks::password_hash(hash))?))),
            (None, None) if self.root_ssh_keys.is_empty() => {
                Err("nobody could log in; give root_ssh_keys, root_password_hash or root_password".into())
            }
            (None, None) => Ok(None),
        }
    }

    fn setup(&self, hardware: &Hardware, own_nic: &str, address: Cidr) -> Result<Setup, String> {
        let mut setup = Setup { role: self.role, is_unattended: true, arguments: Vec::new(), web_password: None };
        if let Some(link) = &self.link {
            let link = &at("link", checks::nic(link, hardware))?.interface.name;
            if self.role == Role::Witness || link == own_nic {
                return Err("link: a direct link needs a server, and a NIC of its own".into());
            }
            setup.arguments.push(format!("--link={link}"));
        }
        match (self.role, &self.master_ip, &self.web_password) {
            (Role::First, Some(master_ip), Some(password)) => {
                let cluster = self.cluster.as_deref().unwrap_or("cluster01");
                setup.arguments.extend([
                    format!("--cluster={}", at("cluster", checks::host_name(cluster))?),
                    format!("--master-ip={}", at("master_ip", checks::neighbour(master_ip, address))?),
                    "--".to_owned(),
                ]);
                setup.arguments.extend_from_slice(&self.init_options);
                setup.web_password = Some(at("web_password", checks::password(password))?);
            }
            (Role::First, ..) => return Err("the role 'first' needs master_ip and web_password".into()),
            (_, None, None) if self.cluster.is_none() && self.init_options.is_empty() => {}
            _ => return Err("cluster, master_ip, web_password and init_options are only for the role 'first'".into()),
        }
        Ok(setup)
    }
}
