//! The location of a new target, from its argument and the options for its kind.

use std::path::PathBuf;

use clap::Args;
use model::Secret;
use model::backup::{Bucket, Location, NodeDirectory};

use crate::error::{Error, refused};
use crate::secrets::read_file;
use crate::session::Session;
use crate::ssh::SshOptions;

#[derive(Args)]
pub(super) struct LocationOptions {
    /// The only server that has the directory, or to which the disk is connected
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    #[command(flatten)]
    sftp: SshOptions,
    /// Log in to the SMB server with the password in this file (default: ask for it)
    #[arg(long, value_name = "FILE")]
    smb_password_file: Option<PathBuf>,
    #[command(flatten)]
    s3: S3Options,
}

#[derive(Args, Default, PartialEq)]
struct S3Options {
    /// The S3 server, as https://HOST[:PORT] (default: Amazon's for the region)
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// The S3 region (default: us-east-1)
    #[arg(long, value_name = "REGION")]
    s3_region: Option<String>,
    /// A file with the lines AWS_ACCESS_KEY_ID=…, AWS_SECRET_ACCESS_KEY=… and perhaps AWS_SESSION_TOKEN=… (default:
    /// those environment variables)
    #[arg(long, value_name = "FILE")]
    s3_credentials_file: Option<PathBuf>,
    /// Trust the CA certificates in this PEM file instead of the system's
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Address the bucket as BUCKET.HOST instead of HOST/BUCKET
    #[arg(long)]
    s3_virtual_host: bool,
}

impl LocationOptions {
    pub async fn location(&self, session: &mut Session, text: &str) -> Result<Location, Error> {
        let (bucket, server) = (text.strip_prefix("s3://"), text.strip_prefix("sftp:"));
        if bucket.is_none() && self.s3 != S3Options::default() {
            return Err(refused("The options for S3 do not apply to a directory"));
        }
        if server.is_none() && self.sftp != SshOptions::default() {
            return Err(refused("The options for SSH apply only to sftp:USER@HOST:PATH"));
        }
        let share = super::share::parse(text)?;
        if self.smb_password_file.is_some() && share.as_ref().is_none_or(|share| share.user.is_none()) {
            return Err(refused("--smb-password-file applies only to smb://USER@HOST/SHARE"));
        }
        if (bucket.or(server).is_some() || share.is_some()) && self.node.is_some() {
            return Err(refused("--node applies only to a directory or a removable disk"));
        }
        if let Some(share) = share {
            return super::share::location(session, share, self.smb_password_file.as_deref());
        }
        if let Some(place) = bucket {
            return self.s3.location(place);
        }
        if let Some(place) = server {
            return super::sftp::location(session, &self.sftp, place).await;
        }
        if let Some(place) = text.strip_prefix("UUID=") {
            let (disk, path) = place.split_once('/').unwrap_or((place, protocol::backups::DEFAULT_DIRECTORY));
            let disk = disk
                .parse()
                .map_err(|_| refused("That is not the UUID of an ext4, XFS or btrfs file system; see 'lsblk --fs'"))?;
            let node = self.node.clone().ok_or_else(|| refused("Name the disk's server with --node"))?;
            return Ok(Location::Node(NodeDirectory { node, disk: Some(disk), path: format!("/{path}") }));
        }
        if !text.starts_with('/') {
            return Err(refused(
                "The location has to be an absolute path, UUID=UUID[/PATH], nfs://HOST/EXPORT, smb://USER@HOST/SHARE, \
                 sftp:USER@HOST:PATH or s3://BUCKET[/PATH]",
            ));
        }
        Ok(match self.node.clone() {
            Some(node) => Location::Node(NodeDirectory { node, disk: None, path: text.into() }),
            None => Location::Directory(text.into()),
        })
    }
}

impl S3Options {
    fn location(&self, place: &str) -> Result<Location, Error> {
        let file = self.s3_credentials_file.as_deref().map(read_file).transpose()?;
        let credential = |name: &str| match &file {
            Some(text) => {
                setting(text, name).map_err(|problem| refused(format!("The credentials file {problem} {name}")))
            }
            None => std::env::var(name).map_err(|_| refused(format!("Give --s3-credentials-file, or set {name}"))),
        };
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let region = self.s3_region.clone().unwrap_or(protocol::backups::DEFAULT_S3_REGION.into());
        let endpoint = self.s3_endpoint.as_ref().map(|url| url.trim_end_matches('/').to_owned());
        Ok(Location::S3(Box::new(Bucket {
            endpoint: endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com")),
            region,
            bucket: bucket.into(),
            prefix: prefix.trim_matches('/').into(),
            access_key: Secret(credential("AWS_ACCESS_KEY_ID")?),
            secret_key: Secret(credential("AWS_SECRET_ACCESS_KEY")?),
            session_token: credential("AWS_SESSION_TOKEN").ok().filter(|token| !token.is_empty()).map(Secret),
            virtual_host: self.s3_virtual_host,
            ca: self.ca_file.as_deref().map(read_file).transpose()?,
        })))
    }
}

/// Returns the only value of `name` in a file of shell variables, or in a credentials file of Amazon's tools.
fn setting(text: &str, name: &str) -> Result<String, &'static str> {
    let pairs = text.lines().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
    let mut values = pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value);
    match (values.next(), values.next()) {
        (Some(value), None) => Ok(value.trim().trim_matches(['"', '\'']).to_owned()),
        (Some(_), Some(_)) => Err("has more than one"),
        (None, _) => Err("has no"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_from_shell_variables_and_from_a_single_profile() {
        let id = |text| setting(text, "AWS_ACCESS_KEY_ID");
        assert_eq!(id("export AWS_ACCESS_KEY_ID='a=b'\r\n").as_deref(), Ok("a=b"));
        assert_eq!(id("[default]\n# aws_access_key_id = old\naws_access_key_id = new\n").as_deref(), Ok("new"));
        assert_eq!(id("[one]\naws_access_key_id=1\n[two]\naws_access_key_id=2"), Err("has more than one"));
        assert_eq!(id("AWS_SECRET_ACCESS_KEY=x"), Err("has no"));
    }
}
