//! This node's work on backup repositories. Each operation is a child process of the crate [`backup`], so a target that
//! hangs holds no thread of the daemon.
//!
//! It owns the tasks of jobs, and the workers that serve mounted and attached backups.

mod boot_test;
mod files;
mod labels;
mod listings;
mod pictures;
pub(crate) mod receipts;
pub mod relay;
mod served;
pub(crate) mod sources;
mod tasks;
pub(crate) mod unmounted;

use std::collections::BTreeSet;
use std::sync::Arc;

use backup::{ErrorKind, Operation, Runner};
use model::Secret;
use model::backup::{Location, Maintenance, Repository, Space};
use model::instance_list::InstanceList;
use model::standby::Promotion;
use protocol::agent::{BackupProgress, Expiry, OpenedRepository};
use protocol::{ErrorCode, Failure};

use self::served::Served;
use crate::config::Config;
use crate::disks::Disks;
use crate::guests::Guests;
use crate::hypervisors::Hypervisors;
use crate::machines::Machines;
use crate::member::Member;
use crate::secrets::Readers;
use crate::tasks::Tasks;

/// Returns the job of a repository's last verification, if that has failed.
fn failed_verification(member: &Member, repository: &Repository) -> Option<model::JobId> {
    let state = member.state();
    let targets = state.backups.targets.values().filter(|target| target.repository == *repository);
    targets.filter_map(|target| target.failures.get(&Maintenance::Verify)).map(|failed| failed.job).max()
}

fn runner(member: &Member, repository: &Repository) -> Runner {
    // The verification may have run on another node, and have found a file that is cached here.
    let damage_report = failed_verification(member, repository).map(|job| job.0);
    Runner::current_exe().with_cache(member.state_dir.backup_cache_dir(), damage_report)
}

/// Returns the ID that a target's repository must have. Otherwise a protected repository that is mounted in the place of
/// another would lose its protection. A cluster that protects none may go on swapping a shared directory or a bucket,
/// as version 0.8.0 allowed.
fn expected_id(member: &Member, repository: &Repository) -> Option<String> {
    let state = member.state();
    let target = state.backups.targets.values().find(|target| target.repository == *repository)?;
    let may_be_swapped =
        state.backups.protections.is_empty() && matches!(repository.location, Location::Directory(_) | Location::S3(_));
    (!may_be_swapped).then(|| target.repository_id.clone())
}

/// A repository with decrypted secrets.
struct Access {
    target: backup::Target,
    runner: Runner,
    /// The name of this node, for messages.
    node: String,
}

impl Access {
    /// Decrypts a repository of the state.
    fn new(member: &Member, repository: &Repository) -> Result<Self, Failure> {
        let keys = member.state_dir.keyring.keys();
        let decrypt = |secret: &Secret| keys.decrypt_for(Readers::Servers, &secret.0);
        let location = match &repository.location {
            Location::Directory(path) => backup::Location::Directory(path.into()),
            Location::Node(directory) => backup::Location::Node {
                directory: directory.clone(),
                relay: (directory.node != member.name()).then(|| relay::socket(member)),
            },
            Location::Sftp(server) => {
                let mut server = (**server).clone();
                let secret = server.login.secret_mut();
                secret.0 = decrypt(secret)?;
                backup::Location::Sftp(server)
            }
            Location::Share(share) => {
                let password = share.password.as_ref().map(decrypt).transpose()?.map(Secret);
                backup::Location::Share(model::backup::Share { password, ..(**share).clone() })
            }
            Location::S3(it) => backup::Location::S3(backup::Bucket {
                endpoint: it.endpoint.clone(),
                region: it.region.clone(),
                bucket: it.bucket.clone(),
                prefix: it.prefix.clone(),
                access_key: decrypt(&it.access_key)?,
                secret_key: backup::Secret(decrypt(&it.secret_key)?),
                session_token: it.session_token.as_ref().map(decrypt).transpose()?.map(backup::Secret),
                virtual_host: it.virtual_host,
                ca_pem: it.ca.clone(),
            }),
        };
        let target = backup::Target {
            location,
            access: repository.access,
            expected_id: expected_id(member, repository),
            bandwidth_mbit: repository.bandwidth_mbit,
            key: backup::Secret(decrypt(&repository.key)?),
        };
        let runner = runner(member, repository);
        Ok(Self { target, runner, node: member.name() })
    }

    async fn run<O: Operation>(&self, operation: O) -> Result<O::Output, Failure> {
        self.runner.run(&self.target, operation).await.map_err(|error| self.failure(&error))
    }

    fn failure(&self, error: &backup::Error) -> Failure {
        let text = format!("On node '{}', {error}", self.node);
        match error.kind {
            ErrorKind::NoRepository | ErrorKind::WrongKey => Failure::refused(ErrorCode::EnvironmentError, text),
            ErrorKind::Login => Failure::refused(ErrorCode::WrongInput, text),
            _ => Failure::failed(text),
        }
    }
}

/// See [`protocol::agent::Call::AbsentBackupDisks`].
pub(crate) fn absent_disks(member: &Member) -> Vec<String> {
    let (state, this_node) = (member.state(), member.name());
    let absent = state.backups.targets.iter().filter(|(_, target)| {
        target.repository.removable_disk().is_some_and(|(node, disk)| node == this_node && !backup::is_connected(disk))
    });
    absent.map(|(name, _)| name.clone()).collect()
}

/// See [`protocol::agent::Call::MeasureBackupTarget`].
pub(crate) async fn measure(member: &Member, repository: &Repository) -> Result<Option<Space>, Failure> {
    Access::new(member, repository)?.run(backup::Measure {}).await
}

/// See [`protocol::agent::Call::FindBackup`].
pub(crate) async fn find_backup(member: &Member, repository: &Repository, backup: String) -> Result<(), Failure> {
    Access::new(member, repository)?.run(backup::Find { backup }).await
}

/// See [`protocol::agent::Call::ReadInstanceLists`].
pub(crate) async fn read_instance_lists(
    member: &Member,
    repository: &Repository,
    until: Option<u64>,
) -> Result<Vec<InstanceList>, Failure> {
    Access::new(member, repository)?.run(backup::ReadInstanceLists { until }).await
}

/// See [`protocol::agent::Call::WriteInstanceList`].
pub(crate) async fn write_instance_list(
    member: &Member,
    repository: &Repository,
    list: InstanceList,
) -> Result<(), Failure> {
    Access::new(member, repository)?.run(backup::WriteInstanceList { list }).await
}

/// Tries a repository as a backup would, and leaves nothing there.
pub async fn probe_repository(member: &Member, repository: &Repository) -> Result<(), Failure> {
    let access = Access::new(member, repository)?;
    access.runner.run(&access.target, backup::Probe {}).await.map_err(|error| Failure::failed(error.to_string()))
}

/// This node's access to backup repositories.
pub struct Repositories {
    config: Arc<Config>,
    hypervisors: Arc<Hypervisors>,
    disks: Arc<Disks>,
    machines: Arc<Machines>,
    guests: Arc<Guests>,
    tasks: Tasks<tasks::TaskKey, BackupProgress>,
    served: Served,
    /// Held by a boot test, since all have the same directories.
    boot_test_turn: tokio::sync::Mutex<()>,
    file_readers: files::Slots,
    listings: listings::Listings,
}

impl Repositories {
    pub(crate) fn new(
        config: &Arc<Config>,
        hypervisors: &Arc<Hypervisors>,
        disks: &Arc<Disks>,
        machines: &Arc<Machines>,
        guests: &Arc<Guests>,
    ) -> Arc<Self> {
        Arc::new(Self {
            config: Arc::clone(config),
            hypervisors: Arc::clone(hypervisors),
            disks: Arc::clone(disks),
            machines: Arc::clone(machines),
            guests: Arc::clone(guests),
            tasks: Tasks::new("opening"),
            served: Default::default(),
            boot_test_turn: Default::default(),
            file_readers: Default::default(),
            listings: Default::default(),
        })
    }

    /// See [`protocol::agent::Call::OpenRepository`].
    pub(crate) async fn init(
        &self,
        member: &Member,
        repository: &Repository,
        create: bool,
    ) -> Result<OpenedRepository, Failure> {
        let opened = Access::new(member, repository)?.run(backup::Init { create }).await?;
        let backup::Repository { id, created, write_error, keeps_versions } = opened;
        let keeps_versions = keeps_versions && member.state().level >= model::Level::VERSIONED_BUCKETS;
        Ok(OpenedRepository { id, created, write_error, keeps_versions })
    }

    /// See [`protocol::agent::Call::ListPromotions`].
    pub(crate) async fn list_promotions(
        &self,
        member: &Member,
        repository: &Repository,
    ) -> Result<Vec<Promotion>, Failure> {
        Access::new(member, repository)?.run(backup::ReadMarks {}).await
    }

    /// See [`protocol::agent::Call::MarkPromotions`].
    pub(crate) async fn mark_promotions(
        &self,
        member: &Member,
        repository: &Repository,
        promotions: Vec<Promotion>,
    ) -> Result<(), Failure> {
        Access::new(member, repository)?.run(backup::WriteMarks { promotions }).await
    }

    /// See [`protocol::agent::Call::ReadBackupManifest`].
    pub(crate) async fn read_backup_manifest(
        &self,
        member: &Member,
        repository: &Repository,
        backup: String,
    ) -> Result<Secret, Failure> {
        let access = Access::new(member, repository)?;
        access.runner.run(&access.target, backup::ReadConfig { backup }).await.map(Secret).map_err(|mut error| {
            if error.kind == ErrorKind::Damaged {
                error.message.push_str(
                    ", so the backup's configuration can't be read. Choose another backup, or try to copy this \
                     one's disks with 'cardume backup mount'",
                );
            }
            access.failure(&error)
        })
    }

    /// See [`protocol::agent::Call::ForgetBackups`].
    pub(crate) async fn forget_backups(
        &self,
        member: &Member,
        repository: &Repository,
        expiry: Expiry,
    ) -> Result<Vec<String>, Failure> {
        let access = Access::new(member, repository)?;
        match expiry {
            // The master asks for this only if a job has found its own backup unsound.
            Expiry::Backups(backups) if !repository.access.is_full() => {
                access.run(backup::Withdraw { backups }).await.map(|()| Vec::new())
            }
            Expiry::Backups(ids) => {
                let backup::Listing { backups, unreadable, .. } = access.run(backup::List {}).await?;
                let stored = backups.into_iter().map(|backup| backup.id).chain(unreadable);
                let existing: BTreeSet<_> = stored.filter(|it| ids.iter().any(|id| it.starts_with(id))).collect();
                let backups = Vec::from_iter(existing);
                access.run(backup::Remove { backups: backups.clone() }).await.map(|()| backups)
            }
            Expiry::Vanished(backups) => access.run(backup::AcceptLoss { backups }).await,
        }
    }
}
