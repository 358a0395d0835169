//! The page that tells where a target's backups are, and how to restore them once the cluster is lost.

use model::backup::{Location, Login, NodeDirectory, ShareProtocol};
use model::{Rejection, State};

/// The parts of a sheet that depend on the kind of location.
#[derive(Default)]
struct Access {
    /// What is needed besides the key.
    needs: Vec<String>,
    /// The options and the location for `cardume backup target add`.
    options: String,
    location: String,
    /// The command that has to precede restic.
    preparation: Option<String>,
    /// restic's repository, and its options.
    restic: String,
}

fn quote(word: &str) -> String {
    // Only a null byte can't be quoted, and no location has one.
    shlex::try_quote(word).unwrap_or_default().into_owned()
}

fn access(location: &Location) -> Access {
    let plain = |place: &str| Access { location: quote(place), restic: quote(place), ..Access::default() };
    match location {
        Location::Directory(path) => {
            Access { needs: vec![format!("the shared file system that holds {path}, mounted")], ..plain(path) }
        }
        Location::Node(NodeDirectory { node, disk: None, path }) => Access {
            needs: vec![format!("the directory {path} of {node}; on another server, change --node")],
            options: format!(" --node {}", quote(node)),
            ..plain(path)
        },
        Location::Node(NodeDirectory { node, disk: Some(disk), path }) => Access {
            needs: vec![format!("the disk, connected to {node}; on another server, change --node")],
            options: format!(" --node {}", quote(node)),
            location: quote(&format!("UUID={disk}{path}")),
            preparation: Some(format!("mount -o ro UUID={disk} /mnt")),
            restic: quote(&format!("/mnt{path}")),
        },
        Location::Sftp(server) => {
            let (secret, option, preparation) = match server.login {
                Login::Password(_) => ("password", "--ssh-password-file", None),
                Login::PrivateKey(_) => {
                    ("private SSH key", "--ssh-key-file", Some("eval \"$(ssh-agent)\" && ssh-add credentials".into()))
                }
            };
            Access {
                needs: vec![format!("the {secret} of {} on {}, in the file 'credentials'", server.user, server.host)],
                options: format!(" {option} credentials --host-key {}", quote(&server.host_key)),
                preparation,
                ..plain(&location.to_string())
            }
        }
        Location::Share(share) => {
            let (kind, package, options) = match share.protocol {
                ShareProtocol::Nfs => ("nfs", "nfs-common", "ro,nolock".into()),
                ShareProtocol::Smb => ("cifs", "cifs-utils", format!("ro,{}", share.account_options())),
            };
            let mut access = Access {
                needs: vec![format!("access to {}, and the package {package}", share.source())],
                preparation: Some(format!("mount -t {kind} -o {} {} /mnt", quote(&options), quote(&share.source()))),
                restic: quote(&format!("/mnt/{}", share.path)),
                ..plain(&location.to_string())
            };
            if let Some(user) = &share.user {
                access.needs.push(format!("the password of {user} there, in the file 'credentials'"));
                access.options += " --smb-password-file credentials";
            }
            access
        }
        Location::S3(bucket) => {
            let (endpoint, region) = (quote(&bucket.endpoint), quote(&bucket.region));
            let mut access = Access {
                needs: vec![
                    "the lines AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=..., in the file 'credentials'".into(),
                ],
                options: format!(" --s3-endpoint {endpoint} --s3-region {region} --s3-credentials-file credentials"),
                location: quote(&format!("s3://{}/{}", bucket.bucket, bucket.prefix)),
                preparation: Some("set -a && . ./credentials".into()),
                restic: format!("{} -o s3.region={region}", quote(&location.to_string())),
            };
            if bucket.session_token.is_some() {
                access.needs.push("AWS_SESSION_TOKEN=... there too, if the credentials are temporary".into());
            }
            if bucket.virtual_host {
                access.options += " --s3-virtual-host";
                access.restic += " -o s3.bucket-lookup=dns";
            }
            if bucket.ca.is_some() {
                access.needs.push("the certificate of the server's CA, in the file 'ca.pem'".into());
                access.options += " --ca-file ca.pem";
                access.restic += " --cacert ca.pem";
            }
            access
        }
    }
}

/// Returns the recovery sheet of a target. It has no secrets.
pub fn recovery_sheet(state: &State, name: &str) -> Result<String, Rejection> {
    let target = state.backup_target(name)?;
    let (place, id) = (&target.repository.location, protocol::backups::short_id(&target.repository_id));
    let cluster = state.cluster.as_ref().map_or("", |cluster| &cluster.name);
    let Access { needs, mut options, location, preparation, restic } = access(place);
    let protection = state.backup_protection(name)?;
    if !protection.access.is_full() {
        options += &format!(" --access {}", protection.access);
    }
    if protection.min_age_s > 0 {
        options += &format!(" --min-age {}", protocol::op::duration_text(protection.min_age_s));
    }
    let needs = needs.join("\n  - ");
    let preparation = preparation.map(|command| format!("\n  {command}")).unwrap_or_default();
    let restic = format!("restic --no-lock --password-file backup.key --repo {restic}");
    Ok(format!(
        "\
RECOVERY SHEET for the backup target '{name}' of the cluster {cluster}
Keep it outside the cluster, and apart from the backups.

Location:   {place}
Repository: {id}

You need:
  - the key, in the file 'backup.key'
  - {needs}

With Cardume, on a new cluster, which may be one server:
  cardume backup target add --key-file backup.key{options} {name} {location}
  cardume backup history --target {name}
  cardume backup restore-config --target {name}
  cardume backup restore --target {name} --all --source-is-off
After an attack, add the target with --access read-only, and omit restore-config: it brings back the
old users and schedules. Backups that were protected one by one have to be protected again.

Without Cardume, with restic 0.14 or later (https://restic.net):{preparation}
  {restic} snapshots
  {restic} dump --host INSTANCE latest /disk0.raw >disk0.raw
That is a raw disk image. Further disks are /disk1.raw and so on, and /config.json has the settings."
    ))
}
