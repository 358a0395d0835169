//! The cloud-init options of `instance add` and `instance modify`, and the files that they name.

use std::fs::File;
use std::io::Read as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use data_encoding::BASE64;
use model::Secret;
use model::cloud_init::parse_ssh_key;
use model::limits::{Limit, SSH_KEYS_SIZE, USER_DATA_SIZE};
use protocol::op::CloudInitRequest;
use saphyr_parser::{Event, Parser};

use crate::error::{Error, invalid_input};
use crate::session::Session;

/// The value that empties a setting.
const NONE: &str = "none";

#[derive(Args, Default)]
pub(super) struct CloudInitArgs {
    /// File with public SSH keys for the guest's users; may be repeated. Example: --ssh-key ~/.ssh/id_ed25519.pub
    #[arg(long, value_name = "FILE")]
    ssh_key: Vec<PathBuf>,
    /// User to create in the guest, with sudo and the SSH keys; may be repeated (default: the image's default user)
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// File with user data for cloud-init, in any of its formats; stored encrypted and never displayed
    #[arg(long, value_name = "FILE")]
    user_data: Option<PathBuf>,
    /// File with a password for the guest's first user, at the console. It replaces the user data
    #[arg(long, value_name = "FILE", conflicts_with_all = ["user_data", "no_cloud_init"])]
    password_file: Option<PathBuf>,
    /// Name server of a guest with a static address; may be repeated (default: the primary node's)
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    nameserver: Vec<String>,
    /// DNS search domain of a guest with a static address; may be repeated (default: the primary node's)
    #[arg(long, value_name = "DOMAIN", value_delimiter = ',')]
    search_domain: Vec<String>,
    /// Prefix length of a static IPv4 address that is in no network (default: that of the primary node's subnet)
    #[arg(long, value_name = "BITS")]
    prefix_length: Option<u8>,
    /// Gateway of a static IPv4 address that is in no network (default: the primary node's)
    #[arg(long, value_name = "ADDRESS")]
    gateway: Option<String>,
    /// Have cloud-init treat the next start as a first boot: it runs the user data again and makes new SSH host keys
    #[arg(long, conflicts_with = "no_cloud_init")]
    repeat_first_boot: bool,
    /// Give the guest a cloud-init seed; implied by --image and by each cloud-init setting
    #[arg(long)]
    cloud_init: bool,
    /// Give the guest no cloud-init seed
    #[arg(long, conflicts_with_all = [
        "ssh_key", "user", "user_data", "nameserver", "search_domain", "prefix_length", "gateway", "cloud_init",
    ])]
    no_cloud_init: bool,
}

impl CloudInitArgs {
    /// Reads the files and builds the request; `None` if no option is given.
    pub(super) fn request(&self) -> Result<Option<CloudInitRequest>, Error> {
        if self.no_cloud_init {
            return Ok(Some(CloudInitRequest::disabled()));
        }
        let address = |text: &String| match text.parse::<IpAddr>() {
            Ok(address) => Ok(vec![address]),
            Err(_) => Err(invalid_input(format!("Invalid name server '{text}': expected an IP address")).into()),
        };
        let user_data = self.user_data.as_deref().map(|path| match path == Path::new(NONE) {
            true => Ok(Vec::new()),
            false => read(path, USER_DATA_SIZE).map(decode_user_data),
        });
        let user_data = user_data.or_else(|| self.password_file.as_deref().map(password_as_user_data));
        let request = CloudInitRequest {
            enabled: self.cloud_init.then_some(true),
            users: list(&self.user, |name| Ok(vec![name.clone()]))?,
            ssh_keys: list(&self.ssh_key, |path| ssh_keys(path))?,
            user_data: user_data.transpose()?.map(|bytes| Secret(BASE64.encode(&bytes))),
            nameservers: list(&self.nameserver, address)?,
            search_domains: list(&self.search_domain, |domain| Ok(vec![domain.clone()]))?,
            prefix_length: self.prefix_length,
            gateway: self.gateway.clone(),
            repeat_first_boot: self.repeat_first_boot,
        };
        Ok(Some(request).filter(|request| *request != CloudInitRequest::default()))
    }
}

fn password_as_user_data(path: &Path) -> Result<Vec<u8>, Error> {
    let bytes = read(path, USER_DATA_SIZE)?;
    match base::text::decode(&bytes).trim_end_matches(['\r', '\n']) {
        "" => Err(invalid_input(format!("'{}' has no password. Nothing was changed", path.display())).into()),
        password => Ok(CloudInitRequest::user_data_for(password).into_bytes()),
    }
}

/// Warns of user data that cloud-init would ignore.
pub(super) fn warn_of_unknown_format(session: &mut Session, request: Option<&CloudInitRequest>) {
    let user_data = request.and_then(|request| BASE64.decode(request.user_data.as_ref()?.0.as_bytes()).ok());
    let Some(bytes) = user_data else { return };
    if let Some(problem) = cloud_config_problem(&String::from_utf8_lossy(&bytes)) {
        session.warn(format!("Warning: cloud-init will probably ignore this user data: {problem}"));
    } else if !has_known_format(&bytes) {
        session.warn(
            "Warning: cloud-init will probably ignore this user data: it must begin with a header such as \
             '#cloud-config' or '#!/bin/sh'",
        );
    }
}

/// Returns why a `#cloud-config` is not a mapping in YAML. Other user data need not be one.
fn cloud_config_problem(text: &str) -> Option<String> {
    if !text.split_whitespace().next()?.eq_ignore_ascii_case("#cloud-config") {
        return None;
    }
    let mut is_root = false;
    for event in Parser::new_from_str(text) {
        let (event, span) = match event {
            Ok(parsed) => parsed,
            Err(error) => return Some(format!("line {} is not valid YAML ({})", error.marker().line(), error.info())),
        };
        let is_empty = matches!(&event, Event::Scalar(value, ..) if value.is_empty() || value == "~");
        if is_root && !is_empty && !matches!(event, Event::MappingStart(..)) {
            return Some(format!("line {} is not of the form 'key: value'", span.start.line()));
        }
        is_root = matches!(event, Event::DocumentStart(..));
    }
    None
}

/// Converts user data from the form that an editor saved to the one that cloud-init reads. Other formats than text with
/// a header stay as they are, and so does a script whose first line works, because binary data may follow it.
fn decode_user_data(bytes: Vec<u8>) -> Vec<u8> {
    let text = base::text::decode(&bytes);
    let first_line = text.split_inclusive('\n').next().unwrap_or_default();
    let is_working_script = first_line.starts_with("#!") && bytes.starts_with(first_line.as_bytes());
    if has_header(&text) && !is_working_script { text.into_bytes() } else { bytes }
}

fn has_header(text: &str) -> bool {
    const HEADERS: [&str; 5] = ["#cloud-", "#!", "#include", "#part-handler", "## template:"];
    let text = text.trim_start().to_lowercase();
    HEADERS.iter().any(|header| text.starts_with(header))
}

fn has_known_format(user_data: &[u8]) -> bool {
    const GZIP: &[u8] = &[0x1f, 0x8b];
    let text = String::from_utf8_lossy(user_data).to_lowercase();
    user_data.is_empty() || user_data.starts_with(GZIP) || text.contains("mime-version:") || has_header(&text)
}

/// Returns the distinct values of a repeated option; `None` if it is not given.
fn list<A: AsRef<std::ffi::OsStr>, T: PartialEq>(
    given: &[A],
    values: impl Fn(&A) -> Result<Vec<T>, Error>,
) -> Result<Option<Vec<T>>, Error> {
    let mut all = Vec::new();
    for argument in given.iter().filter(|argument| argument.as_ref() != NONE) {
        for value in values(argument)? {
            if !all.contains(&value) {
                all.push(value);
            }
        }
    }
    Ok((!given.is_empty()).then_some(all))
}

fn read(path: &Path, limit: Limit) -> Result<Vec<u8>, Error> {
    let failed = |why: String| invalid_input(format!("Cannot read '{}': {why}", path.display()));
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(limit.value as u64 + 1).read_to_end(&mut bytes));
    read.map_err(|error| failed(error.to_string()))?;
    limit.check(bytes.len()).map_err(|exceeded| failed(format!("it {exceeded}")))?;
    Ok(bytes)
}

fn ssh_keys(path: &Path) -> Result<Vec<String>, Error> {
    let keys = parse_ssh_keys(&read(path, SSH_KEYS_SIZE)?);
    Ok(keys.map_err(|why| invalid_input(format!("'{}' {why}. Nothing was changed", path.display())))?)
}

/// Returns the keys in a file like `authorized_keys`. An error quotes nothing, because the file may be a secret.
fn parse_ssh_keys(bytes: &[u8]) -> Result<Vec<String>, String> {
    let text = base::text::decode(bytes);
    if text.contains("PRIVATE KEY-----") || text.contains("PuTTY-User-Key-File") {
        return Err("is a private key; name the public one, which usually ends in '.pub'".into());
    }
    if text.contains("BEGIN SSH2 PUBLIC KEY") {
        return Err("is in the format of RFC 4716; convert it with 'ssh-keygen -i -f FILE'".into());
    }
    let lines = text.lines().map(str::trim).zip(1..);
    let keys = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')).map(|(line, number)| {
        let key = parse_ssh_key(line).map(|_| line.to_owned());
        key.ok_or_else(|| format!("has no complete public key in line {number}, such as 'ssh-ed25519 AAAA... comment'"))
    });
    match keys.collect::<Result<Vec<String>, String>>()? {
        keys if keys.is_empty() => Err("contains no key".into()),
        keys => Ok(keys),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";

    #[test]
    fn a_cloud_config_must_be_a_mapping_in_yaml() {
        let problem = |body: &str| cloud_config_problem(&format!("#cloud-config\n{body}"));
        for (body, line) in
            [("packages:\n\t- nginx\n", 3), ("users:\n  - name: a\n   shell: b\n", 4), ("hostname:a\n", 2)]
        {
            assert!(
                problem(body).is_some_and(|text| text.starts_with(&format!("line {line} "))),
                "{:?}",
                problem(body)
            );
        }
        for body in ["", "---\n", "a: &b [1, 2]\nc: *b\nd: !!binary |\n  AA==\ne: |\n  f\n  \tg\n"] {
            assert_eq!(problem(body), None);
        }
        assert_eq!(cloud_config_problem("#cloud-config-archive\n- a\n"), None);
    }

    #[test]
    fn key_files_are_read_as_editors_save_them() {
        let text = format!("\u{feff}# team\r\n\r\n{KEY} Zoë  \r\n  no-pty {KEY}");
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            assert_eq!(parse_ssh_keys(bytes).unwrap(), [format!("{KEY} Zoë"), format!("no-pty {KEY}")]);
        }
    }

    #[test]
    fn other_files_are_refused_without_being_quoted() {
        for (text, words) in [
            ("-----BEGIN OPENSSH PRIVATE KEY-----\nhush\n".to_owned(), "private key"),
            ("PuTTY-User-Key-File-3: ssh-ed25519\nhush\n".to_owned(), "private key"),
            ("---- BEGIN SSH2 PUBLIC KEY ----\n".to_owned(), "ssh-keygen -i"),
            (format!("{KEY}\nhush\n"), "line 2"),
            (format!("{}\n{}", &KEY[..60], &KEY[60..]), "line 1"),
            ("# nobody\n".to_owned(), "no key"),
        ] {
            let why = parse_ssh_keys(text.as_bytes()).unwrap_err();
            assert!(why.contains(words) && !why.contains("hush"), "{why}");
        }
    }

    fuzzer::tests!(key_files);

    fn key_files(fuzzer: fuzzer::Fuzzer) {
        let samples = [format!("# team\r\nno-pty {KEY} a b\n").into_bytes(), format!("{KEY}\n").into_bytes()];
        fuzzer.inputs(|mutator| mutator.bytes(&samples), |bytes| parse_ssh_keys(bytes).is_ok());
    }

    #[test]
    fn omitted_settings_are_unchanged_and_none_empties_one() {
        assert_eq!(CloudInitArgs::default().request().unwrap(), None);
        let user = ["b", "a", "b"].map(str::to_owned).into();
        let args =
            CloudInitArgs { user, ssh_key: vec![NONE.into()], user_data: Some(NONE.into()), ..Default::default() };
        let expected = CloudInitRequest {
            users: Some(vec!["b".into(), "a".into()]),
            ssh_keys: Some(Vec::new()),
            user_data: Some(Secret::default()),
            ..CloudInitRequest::default()
        };
        assert_eq!(args.request().unwrap(), Some(expected));
    }

    #[test]
    fn a_password_becomes_user_data() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let args = CloudInitArgs { password_file: Some(file.path().into()), ..CloudInitArgs::default() };
        assert!(args.request().unwrap_err().to_string().contains("has no password"));
        std::fs::write(file.path(), "a: b\r\n").unwrap();
        let expected = BASE64.encode(b"#cloud-config\npassword: \"a: b\"\nchpasswd: {expire: false}\n");
        assert_eq!(args.request().unwrap().unwrap().user_data, Some(Secret(expected)));
    }

    #[test]
    fn an_endless_file_is_refused() {
        let args = CloudInitArgs { user_data: Some("/dev/zero".into()), ..CloudInitArgs::default() };
        assert!(args.request().unwrap_err().to_string().contains("'user-data-size'"));
    }

    #[test]
    fn user_data_is_converted_only_where_it_is_text() {
        let utf16 = "\u{feff}#cloud-config\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (saved, clean) in [
            (utf16, "#cloud-config\n"),
            (b"#cloud-config\n# Jos\xe9\n".to_vec(), "#cloud-config\n# José\n"),
            (b"#!/bin/sh\r\ntrue\r\n".to_vec(), "#!/bin/sh\ntrue\n"),
            ("\u{feff}#!/bin/sh\n".into(), "#!/bin/sh\n"),
        ] {
            assert_eq!(decode_user_data(saved), clean.as_bytes());
        }
        for binary in [&b"#!/bin/sh\nexit\n\xff\r\n\0"[..], b"\x1f\x8b\x08\r\n", b"MIME-Version: 1.0\r\n", b"#ps1\r\n"]
        {
            assert_eq!(decode_user_data(binary.to_vec()), binary);
        }
    }

    #[test]
    fn user_data_needs_a_header() {
        for known in [&b"#cloud-config\r\n"[..], b"\n#!/bin/sh", b"## template: jinja\n", b"\x1f\x8b\x08"] {
            assert!(has_known_format(known), "{known:?}");
        }
        assert!(!has_known_format(b"packages: [vim]\n") && !has_known_format("\u{feff}#cloud-config\n".as_bytes()));
    }
}
