//! Backup targets of each kind, and their keys.

use axum::http::StatusCode;
use model::backup::{Location, Login, Repository, Share, ShareProtocol};
use protocol::backups::{DEFAULT_DIRECTORY, DEFAULT_DISK_DIRECTORY, DEFAULT_S3_REGION, HostKey};
use protocol::operation::Operation::Request;
use protocol::wire::RequestId;
use protocol::wire::requests::{AddBackupTarget, CheckTargetKey, ModifyBackupTarget};
use serde_json::{Value, json};

use super::alerts::{CA, kept, name_ca_file};
use crate::client::{Client, Error, items, text};
use crate::forms::choices::Choices;
use crate::forms::definition::Kind::{Choice, Duration, Flag, Hidden, Key, Listed, Object, Secret, SecretLines, Text};
use crate::forms::definition::{ACTION, ARGUMENT, Action, Current, Field, Owner, Source, bound, field};
use crate::forms::draft::{Draft, Invalid, fill_url};
use crate::forms::parameter::{Parameter, fixed, parameter};
use crate::i18n::{t, tf};
use crate::values::Values;

/// A part of a [`Location`]. The body that changes a location has it in the same place as the body that adds a target.
macro_rules! location {
    ($variant:ident $($steps:tt)*) => {
        parameter!(AddBackupTarget.repository.location.variant(Location::$variant) $($steps)*)
    };
}

const ON_TARGET: Action = Action { owner: Owner::Preferred, back: "/ui/backups/{name}/settings", ..ACTION };
const ADD: Action = Action {
    effect: "Creates an encrypted repository there, or opens the one that exists. Unless you are an owner, the place must be among the allowed paths, and the backups omit users and alert targets.",
    operation: Request(RequestId::AddBackupTarget),
    fixed: &[fixed!(AddBackupTarget.no_replace = true)],
    current: Current::Load(|_, _| Box::pin(async { new_key() })),
    back: "/ui/backups/{target}/settings",
    flaw,
    ..ON_TARGET
};
const CHANGE: Action = Action {
    label: "Change location",
    effect: "Tells the cluster where the repository of {name} is now, and how to reach it. No backups are moved.",
    operation: Request(RequestId::SetTargetLocation),
    command: "backup target add",
    current: Current::Load(|api, values| Box::pin(location(api, values))),
    replaces_all: true,
    flaw,
    ..ON_TARGET
};

const NAME: Field = bound!("target", "Name", AddBackupTarget.name).new_name();
const KEY: Field = bound!("key_file", "Encryption key", Key, AddBackupTarget.repository.key).option("--key-file").current("new_key")
    .hint("Keep a copy outside the cluster: no backup can be restored without it. For an existing repository, enter its key.");
const KEY_AGAIN: Field = field("key_again", "Repeat the key", Secret).hint("Take it from your copy.");
const MIN_AGE: Field = bound!("min_age", "Minimum age", Duration, AddBackupTarget.min_age_s)
    .option("--min-age")
    .hint("Keeps admins from deleting younger backups, unless the directory is an allowed path. 14d is recommended.")
    .optional("None");
const ACCESSES: &[(&str, &str)] = &[("full", "Full"), ("append-only", "Append-only"), ("read-only", "Read-only")];
const ACCESS: Field = bound!("mode", "Access", Choice(ACCESSES), AddBackupTarget.access).option("--access");
const NEW_ACCESS: Field = ACCESS.optional("Full, or as before").advanced();

const SHARED_PATH: Parameter = location!(Directory);
const DIRECTORY: Field =
    field("directory", "Directory", Text).derives(&[SHARED_PATH, ON_DISK.parameter]).current("path");
const NODE: Field =
    field("node", "Server", Object(Source::Servers)).sets(location!(Node.node)).option("--node").current("node");
const ANY_NODE: Field = NODE.optional("All: the same storage is mounted on each");
const DISK: Field = field("disk", "UUID of the file system", Text).sets(location!(Node.disk)).current("disk");
const ON_DISK: Field = field("directory", "Directory", Text)
    .sets(location!(Node.path))
    .current("path")
    .default(DEFAULT_DISK_DIRECTORY)
    .advanced();

const HOST: Field = field("host", "", Hidden).sets(location!(Sftp.host));
const PORT: Field = field("port", "", Hidden).default("22");
const HOST_KEY: Field = field("host_key", "Host key", Listed(|api, values| Box::pin(host_keys(api, values))))
    .sets(location!(Sftp.host_key))
    .option("--host-key")
    .current("host_key")
    .hint("Check that the server itself shows this fingerprint.");
const USER: Field = field("user", "User", Text).sets(location!(Sftp.user)).current("user");
const PASSWORD: Field =
    field("password", "Password", Secret).sets(location!(Sftp.login.variant(Login::Password))).optional("");
const SSH_KEY: Field = field("ssh_key", "Private SSH key, in place of a password", SecretLines)
    .sets(location!(Sftp.login.variant(Login::PrivateKey)))
    .option("--ssh-key-file")
    .optional("")
    .advanced();
const OLD_LOGIN: Field = field("login", "", Hidden).current("login");
const ON_SERVER: Field =
    field("directory", "Directory", Text).sets(location!(Sftp.path)).current("path").default(DEFAULT_DIRECTORY);

const PROTOCOL: Field = field("protocol", "Protocol", Choice(&[("smb", "SMB (Windows)"), ("nfs", "NFS")]))
    .sets(location!(Share.protocol))
    .current("protocol");
const SHARE_HOST: Field = field("host", "Host name or address", Text).sets(location!(Share.host)).current("host");
const SHARE: Field = field("share", "Share", Text)
    .sets(location!(Share.name))
    .current("name")
    .hint("For SMB its name, such as backups. For NFS the exported path, such as /volume1/backups.");
const SHARE_USER: Field =
    field("user", "User", Text).sets(location!(Share.user)).current("user").optional("None, as for NFS");
const SHARE_PASSWORD: Field = field("password", "Password", Secret).sets(location!(Share.password)).optional("");
const ON_SHARE: Field =
    field("directory", "Directory", Text).sets(location!(Share.path)).current("path").default(DEFAULT_DIRECTORY);

const ENDPOINT: Field =
    field("endpoint", "URL", Text).sets(location!(S3.endpoint)).option("--s3-endpoint").current("endpoint");
const BUCKET: Field = field("bucket", "Bucket", Text).sets(location!(S3.bucket)).current("bucket");
const REGION: Field = field("region", "Region", Text)
    .sets(location!(S3.region))
    .option("--s3-region")
    .current("region")
    .default(DEFAULT_S3_REGION);
const ACCESS_KEY: Field = field("access", "Access key", Secret).sets(location!(S3.access_key));
const SECRET_KEY: Field = field("secret", "Secret key", Secret).sets(location!(S3.secret_key));
const PREFIX: Field =
    field("prefix", "Directory", Text).sets(location!(S3.prefix)).current("prefix").optional("None").advanced();
const TOKEN: Field =
    field("token", "Session token", Secret).sets(location!(S3.session_token)).optional("None").advanced();
const VIRTUAL_HOST: Field = field("virtual_host", "Address the bucket as BUCKET.HOST", Flag)
    .sets(location!(S3.virtual_host))
    .option("--s3-virtual-host")
    .current("virtual_host")
    .advanced();
const S3_CA: Field = CA.sets(location!(S3.ca)).current("ca");

pub(super) const ALL: &[Action] = &[
    Action {
        id: "target-directory",
        label: "Add directory",
        arguments: "--no-replace {options} {target} {directory}",
        fields: &[NAME, DIRECTORY, ANY_NODE, KEY, KEY_AGAIN, MIN_AGE, NEW_ACCESS],
        finish: directory,
        ..ADD
    },
    Action {
        id: "target-directory-change",
        arguments: "--key-file FILE {options} {name} {directory}",
        fields: &[DIRECTORY, ANY_NODE],
        finish: directory,
        ..CHANGE
    },
    Action {
        id: "target-disk",
        label: "Add USB disk",
        arguments: "--no-replace {options} {target} UUID={disk}{directory}",
        fields: &[NAME, NODE, DISK, ON_DISK, KEY, KEY_AGAIN, MIN_AGE, NEW_ACCESS],
        finish: disk,
        ..ADD
    },
    Action {
        id: "target-disk-change",
        arguments: "--key-file FILE {options} {name} UUID={disk}{directory}",
        fields: &[NODE, DISK, ON_DISK],
        finish: disk,
        ..CHANGE
    },
    Action {
        id: "target-sftp",
        label: "Add NAS (SFTP)",
        effect: "Creates an encrypted repository on {host}, or opens the one that exists.",
        owner: Owner::Required,
        arguments: "--no-replace {options} {target} sftp://{user}@{host}:{port}/{directory}",
        fields: &[NAME, HOST, PORT, HOST_KEY, USER, PASSWORD, SSH_KEY, ON_SERVER, KEY, KEY_AGAIN, MIN_AGE, NEW_ACCESS],
        finish: sftp,
        ..ADD
    },
    Action {
        id: "target-sftp-change",
        effect: "Looks for the repository of {name} on {host}, and logs in there. No backups are moved.",
        arguments: "--key-file FILE {options} {name} sftp://{user}@{host}:{port}/{directory}",
        fields: &[HOST, PORT, HOST_KEY, USER, PASSWORD.optional("Unchanged"), SSH_KEY, OLD_LOGIN, ON_SERVER],
        finish: sftp,
        ..CHANGE
    },
    Action {
        id: "target-share",
        label: "Add share (SMB, NFS)",
        effect: "Creates an encrypted repository on the share, or opens the one that exists. The servers mount it by themselves.",
        owner: Owner::Required,
        arguments: "--no-replace {target} {options}",
        fields: &[
            NAME,
            PROTOCOL,
            SHARE_HOST,
            SHARE,
            SHARE_USER,
            SHARE_PASSWORD,
            ON_SHARE,
            KEY,
            KEY_AGAIN,
            MIN_AGE,
            NEW_ACCESS,
        ],
        finish: share,
        ..ADD
    },
    Action {
        id: "target-share-change",
        arguments: "--key-file FILE {name} {options}",
        fields: &[PROTOCOL, SHARE_HOST, SHARE, SHARE_USER, kept(SHARE_PASSWORD), ON_SHARE],
        finish: share,
        ..CHANGE
    },
    Action {
        id: "target-s3",
        label: "Add S3 bucket",
        arguments: "--no-replace --s3-credentials-file FILE {target} {options}",
        fields: &[
            NAME,
            ENDPOINT,
            BUCKET,
            REGION,
            ACCESS_KEY,
            SECRET_KEY,
            KEY,
            KEY_AGAIN,
            MIN_AGE,
            PREFIX,
            TOKEN,
            VIRTUAL_HOST,
            S3_CA,
            NEW_ACCESS,
        ],
        finish: s3,
        ..ADD
    },
    Action {
        id: "target-s3-change",
        arguments: "--key-file FILE --s3-credentials-file FILE {name} {options}",
        fields: &[ENDPOINT, BUCKET, REGION, kept(ACCESS_KEY), kept(SECRET_KEY), PREFIX, TOKEN, VIRTUAL_HOST, S3_CA],
        finish: s3,
        ..CHANGE
    },
    Action {
        id: "target-modify",
        label: "Change limits",
        effect: "Only an owner can weaken the protection of {name}.",
        operation: Request(RequestId::ModifyBackupTarget),
        fields: &[
            ACCESS.current("/protection/access").default("full"),
            MIN_AGE.current("/protection/min_age_s").clears("0", "0"),
            bound!("bandwidth", "Bandwidth limit (Mbit/s)", ModifyBackupTarget.bandwidth_mbit)
                .option("--bandwidth-limit")
                .current("bandwidth_mbit")
                .optional("None")
                .clears("0", "0"),
        ],
        current: Current::Load(|api, values| Box::pin(find(api, values.get("name")))),
        sends_changes_only: true,
        ..ON_TARGET
    },
    Action {
        id: "target-check-key",
        label: "Check key",
        effect: "Compares the copy that you keep outside the cluster with the key of {name}.",
        operation: Request(RequestId::CheckTargetKey),
        fields: &[bound!("key_file", "Encryption key", CheckTargetKey.key)
            .option("--key-file")
            .hint("Take it from your copy.")],
        ..ON_TARGET
    },
    Action {
        id: "target-remove",
        label: "Remove",
        effect: "Makes the cluster forget the target {name} and its key. The backups stay where they are.",
        is_dangerous: true,
        operation: Request(RequestId::RemoveBackupTarget),
        arguments: "-f {name}",
        back: "/ui/backups",
        ..ON_TARGET
    },
];

/// Returns a target's entry in the API's list.
pub async fn find(api: &Client, name: &str) -> Result<Value, Error> {
    let report: Value = api.get("/2/backups").await?;
    let found = items(&report["targets"]).iter().find(|target| text(&target["name"]).eq_ignore_ascii_case(name));
    found.cloned().ok_or_else(|| Error::new(StatusCode::NOT_FOUND, t("There is no such page.")))
}

/// Returns the settings of the location of the target `name`, whatever its kind.
pub async fn location(api: &Client, values: &Values) -> Result<Value, Error> {
    let location: Value = api.get(&fill_url("/2/backups/targets/{name}/location", values)).await?;
    let mut settings = location.as_object().and_then(|kinds| kinds.values().next()).cloned().unwrap_or_default();
    if settings.is_string() {
        return Ok(json!({ "path": settings }));
    }
    settings["login"] = json!(settings["login"].as_object().and_then(|kinds| kinds.keys().next()));
    Ok(settings)
}

async fn host_keys(api: &Client, values: &Values) -> Result<Choices, Error> {
    let keys: Vec<HostKey> = api.get(&fill_url("/2/backups/host-keys/{host}?port={port}", values)).await?;
    let choice = |HostKey { kind, data, fingerprint }| (format!("{kind} {data}"), format!("{fingerprint} ({kind})"));
    Ok(keys.into_iter().map(choice).collect())
}

fn new_key() -> Result<Value, Error> {
    let random = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new())
        .map_err(|_| Error::new(StatusCode::INTERNAL_SERVER_ERROR, "The system supplies no random numbers"))?;
    Ok(json!({ "new_key": Repository::format_key(&random.expose()) }))
}

fn flaw(added: &Value) -> Option<String> {
    if let Some(error) = added["write_error"].as_str() {
        return Some(tf("The target was saved, but backups will fail until it can be written: {}", &[&error]));
    }
    let unchecked = text(&added["unchecked"]);
    if added["keeps_versions"] == true && unchecked.is_empty() {
        return Some(
            t("The target was saved. Its bucket keeps old versions, and frees their space only by a lifecycle rule.")
                .into(),
        );
    }
    (!unchecked.is_empty())
        .then(|| tf("The target was saved, but not checked on the servers that are down: {}", &[&unchecked]))
}

/// The cluster uses its own copy of the key, so a typing error would show only when the cluster is lost.
fn confirm_key(values: &Values) -> Result<(), Invalid> {
    if values.get(KEY.name).trim() != values.get(KEY_AGAIN.name).trim() {
        return Err(Invalid { field: KEY_AGAIN.name, text: t("The two keys differ.").into() });
    }
    Ok(())
}

fn directory(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    let parameter = if values.get(NODE.name).is_empty() { SHARED_PATH } else { ON_DISK.parameter };
    draft.set(parameter, json!(values.get(DIRECTORY.name).trim()));
    confirm_key(values)
}

fn disk(values: &Values, _: &mut Draft) -> Result<(), Invalid> {
    if values.get(DISK.name).trim().parse::<model::Uuid>().is_err() {
        return Err(Invalid {
            field: DISK.name,
            text: t("This is not the UUID of an ext4, XFS or btrfs file system.").into(),
        });
    }
    confirm_key(values)
}

fn sftp(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    draft.set(location!(Sftp.port), json!(values.get(PORT.name).parse::<u16>().unwrap_or_default()));
    let (has_password, has_key) = (!values.get(PASSWORD.name).is_empty(), !values.get(SSH_KEY.name).trim().is_empty());
    let old = values.get(OLD_LOGIN.name);
    if !has_password && !has_key && !old.is_empty() {
        draft.set(location!(Sftp.login), json!({ old: "" }));
    } else if has_password == has_key {
        return Err(Invalid { field: PASSWORD.name, text: t("Enter either a password or a private key.").into() });
    }
    confirm_key(values)
}

fn share(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    let [host, name, path, user] =
        [SHARE_HOST, SHARE, ON_SHARE, SHARE_USER].map(|it| values.get(it.name).trim().to_owned());
    if user.is_empty() && values.get(SHARE_PASSWORD.name).is_empty() {
        draft.set(SHARE_PASSWORD.parameter, Value::Null);
    }
    let protocol = if values.get(PROTOCOL.name) == "nfs" { ShareProtocol::Nfs } else { ShareProtocol::Smb };
    let user = Some(user).filter(|user| !user.is_empty());
    draft.option(ARGUMENT, Share { protocol, host, name, path, user, password: None }.to_string());
    confirm_key(values)
}

fn s3(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    name_ca_file(values, draft)?;
    draft.option(ARGUMENT, format!("s3://{}/{}", values.get(BUCKET.name).trim(), values.get(PREFIX.name).trim()));
    confirm_key(values)
}
