//! `cardume pool`.

use clap::{Args, Parser};
use model::Secret;
use protocol::Opcode;
use protocol::op::{CephSettings, PoolAdd, PoolRebuild, PoolSetParams};
use protocol::wire::Resource;

use crate::error::Error;
use crate::follow;
use crate::listing::{self, InfoArgs, ListArgs, ListFieldsArgs};
use crate::options::Job;
use crate::session::Session;

const HELP: &str = "\
A pool is a directory or a volume group on each server, or a pool of Ceph. Each disk is in one pool.

EXAMPLES
  cardume pool add --directory /srv/hdd hdd
  cardume pool add --rbd vms --monitors 10.0.0.1,10.0.0.2,10.0.0.3 --user cardume --key-file cardume.key \\
    --guest-user cardume-guest --guest-key-file guest.key ceph
  cardume instance modify --disk add:size=2t,pool=hdd vm1
  cardume disk move --pool hdd vm1 0
  cardume pool list";

const REBUILD_HELP: &str = "\
Mount the new drive, or create the volume group, first. Guests that run on the server are migrated away and back.
Replicas that are intact stay, so the command can be repeated. A disk's last good copy is never replaced.

EXAMPLES
  cardume pool rebuild hdd node02";

#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) enum Command {
    /// Add a storage pool
    Add {
        #[command(flatten)]
        job: Job<PoolAdd>,
        #[command(flatten)]
        keys: KeyFiles,
    },
    /// List the pools and their space on each server
    List(ListArgs),
    /// List the fields that 'list' can show
    ListFields(ListFieldsArgs),
    /// Show details of pools, on each server
    Info(InfoArgs),
    /// Rename a pool, or change which servers have it or how they reach Ceph
    Modify {
        #[command(flatten)]
        job: Job<PoolSetParams>,
        #[command(flatten)]
        keys: KeyFiles,
    },
    /// Take a new drive into a pool, and recreate the replicas that the old one had
    #[command(after_help = REBUILD_HELP)]
    Rebuild(Job<PoolRebuild>),
}

#[derive(Args)]
pub(crate) struct KeyFiles {
    /// File with the key or the keyring of --user; '-' is standard input
    #[arg(long, value_name = "FILE")]
    key_file: Option<String>,
    /// File with the key or the keyring of --guest-user
    #[arg(long, value_name = "FILE")]
    guest_key_file: Option<String>,
}

impl KeyFiles {
    fn read_into(self, session: &mut Session, settings: &mut CephSettings) -> Result<(), Error> {
        for (file, key) in
            [(self.key_file, &mut settings.ceph_key), (self.guest_key_file, &mut settings.ceph_guest_key)]
        {
            let Some(file) = file else { continue };
            let text = crate::tags::read(session, &file)?;
            let text = text.trim_start_matches('\u{feff}');
            let in_keyring =
                text.lines().filter_map(|line| line.split_once('=')).filter(|(name, _)| name.trim() == "key");
            *key = Some(Secret(match Vec::from_iter(in_keyring)[..] {
                [] => text.trim().to_owned(),
                [(_, only)] => only.trim().to_owned(),
                _ => return Err(Error::message(format!("'{file}' has the keys of several users; give only one"))),
            }));
        }
        Ok(())
    }
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Add { job: Job { mut op, job }, keys } => {
                keys.read_into(session, &mut op.ceph)?;
                follow::run(session, Opcode::PoolAdd(op), &job).await
            }
            Command::List(args) => listing::list(session, Resource::Pool, args.names, &args.options).await,
            Command::Info(args) => listing::details(session, Resource::Pool, args).await,
            Command::ListFields(args) => listing::list_fields(session, Resource::Pool, &args.names, &args.options),
            Command::Modify { job: Job { mut op, job }, keys } => {
                keys.read_into(session, &mut op.ceph)?;
                follow::run(session, Opcode::PoolSetParams(op), &job).await
            }
            Command::Rebuild(Job { op, job }) => {
                let Some((all, failed)) = follow::submitting(session, op, &job).await? else {
                    return Ok(0);
                };
                match all {
                    0 => session.say("The pool is ready, and no mirrored disk needs a new replica.")?,
                    _ => session.say(format_args!("Rebuilt the disks of {} of {all} instance(s).", all - failed))?,
                }
                Ok(u8::from(failed > 0))
            }
        }
    }
}
