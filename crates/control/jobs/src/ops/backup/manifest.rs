//! The file `config.json` of a backup: the instance's configuration and the cluster's.
//!
//! Its secrets are protected only by the repository's key, so that another cluster can read them. A [`Manifest`] must
//! therefore never be the result of a step.

use std::collections::{BTreeMap, BTreeSet};

use model::alert::Channel;
use model::backup::Schedule;
use model::cloud_init::CloudInit;
use model::firewall::RuleSets;
use model::network::Network;
use model::private_params::PrivateParams;
use model::rules::Placement;
use model::secret::Ciphertext;
use model::user::Accounts;
use model::{Disk, DiskRole, GroupId, Instance, NetworkId, OsSettings, Params, Secret};
use protocol::Failure;
use protocol::agent::calls;
use protocol::backups::short_id;
use protocol::config::Settings;
use serde::{Deserialize, Serialize};

use super::repository;
use crate::context::{Context, Halt};
use crate::ops::wrong_state;

/// Version of the format of [`Manifest`].
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
pub struct Manifest {
    version: u32,
    /// The instance, without the records of its replicas.
    pub instance: Instance,
    /// The names of the pools that its cluster had added.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pools: BTreeMap<model::PoolId, String>,
    /// Its effective back-end parameters.
    pub beparams: Params,
    pub cloud_init: Option<CloudInit>,
    pub osparams_private: PrivateParams,
    /// The rule sets of the firewall that apply to it.
    #[serde(default, skip_serializing_if = "RuleSets::is_empty")]
    pub rule_sets: RuleSets,
    pub cluster: ClusterConfig,
}

/// The part of the cluster's configuration that does not depend on its machines.
#[derive(Serialize, Deserialize)]
pub struct ClusterConfig {
    pub name: String,
    /// The cluster's name for the target that holds this backup.
    pub target: String,
    pub accounts: Accounts,
    pub alert_targets: BTreeMap<String, AlertTarget>,
    pub networks: BTreeMap<NetworkId, Network>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, model::service::Service>,
    #[serde(default, skip_serializing_if = "RuleSets::is_empty")]
    pub rule_sets: RuleSets,
    /// The names of the groups to which networks refer.
    pub groups: BTreeMap<GroupId, String>,
    pub schedules: BTreeMap<String, Schedule>,
    pub drill_interval_s: Option<u64>,
    #[serde(default, skip_serializing_if = "Placement::is_unused")]
    pub placement: Placement,
    pub hvparams: BTreeMap<String, Params>,
    pub beparams: Params,
    pub nicparams: Params,
    pub os: BTreeMap<String, OsSettings>,
    pub tags: BTreeSet<String>,
    /// The sections of `config export` that the other fields do not have in full.
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    pub settings: Settings,
}

#[derive(Serialize, Deserialize)]
pub struct AlertTarget {
    pub channel: Channel,
    pub destination: String,
}

/// Returns the name of a disk's file in a backup.
pub fn file_name(index: usize, disk: &Disk) -> String {
    match disk.role {
        None => format!("disk{index}.raw"),
        Some(DiskRole::EfiVars) => "uefi-vars.raw".into(),
        Some(DiskRole::SecureBootVars) => "secure-boot-vars.raw".into(),
        Some(DiskRole::TpmState) => "tpm.raw".into(),
        // No instance is backed up while it has one.
        Some(DiskRole::FillMap) => "fill-map.raw".into(),
    }
}

impl Manifest {
    /// Gives each disk and project whose pool is not in this cluster the pool of the same name, if there is one.
    pub fn with_pools_of(mut self, state: &model::State) -> Self {
        let of_disks = self.instance.disks.iter_mut().map(|disk| &mut disk.pool);
        let projects = self.cluster.accounts.projects.all.values_mut();
        let of_projects = projects.flat_map(|project| &mut std::sync::Arc::make_mut(project).pools);
        for id in of_disks.chain(of_projects).filter(|id| !state.pools.contains_key(&**id)) {
            let same_name = state.pools.values().find(|pool| self.pools.get(&*id) == Some(&pool.name));
            *id = same_name.map_or(*id, |pool| pool.id);
        }
        self
    }

    /// Describes an instance and the cluster for a backup to `target`.
    pub fn new(ctx: &Context, instance: &Instance, target: &str) -> Result<Self, Failure> {
        let state = ctx.state();
        let cluster = state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?;
        let (mut accounts, mut alert_targets) = (Accounts::default(), BTreeMap::new());
        if state.backup_target(target)?.trusted {
            accounts.clone_from(&state.accounts);
            accounts.sessions.clear();
            for external in accounts.users.values_mut().filter_map(|user| user.external.as_mut()) {
                external.refresh_token = None;
            }
            // Every backup would otherwise list all instances of all projects.
            accounts.projects.instances = Default::default();
            if let Some(own) = state.assignment(instance.id) {
                accounts.projects.instances.insert(instance.id, own.clone());
            }
            accounts.removed.clear();
            // An owner equals root. The key may be known to another site, or to an admin who added the target while
            // all paths were allowed.
            for owner in accounts.users.values_mut().filter(|user| user.owner) {
                (owner.password_hash, owner.totp) = (None, None);
            }
            for it in state.alerts.targets.values() {
                let (mut channel, destination) = (it.channel.clone(), it.destination.clone());
                if let Some(secret) = channel.secret_mut() {
                    *secret = ctx.world().reveal_alert_secret(secret)?;
                }
                alert_targets.insert(it.name.clone(), AlertTarget { channel, destination });
            }
        }
        let mut instance = Instance { owner: None, run: None, migration: None, standby: None, ..instance.clone() };
        instance.disks.iter_mut().for_each(|disk| disk.mirror = None);
        let mut manifest = Self {
            version: FORMAT,
            pools: state.pools.values().map(|pool| (pool.id, pool.name.clone())).collect(),
            beparams: state.filled_beparams(&instance.beparams),
            cloud_init: state.cloud_init.get(&instance.id).cloned(),
            osparams_private: state.private_osparams.instances.get(&instance.id).cloned().unwrap_or_default(),
            rule_sets: state.firewall.saved_for(&instance),
            instance,
            cluster: ClusterConfig {
                name: cluster.name.clone(),
                target: target.to_owned(),
                accounts,
                alert_targets,
                networks: state.networks.clone(),
                services: state.services.clone(),
                rule_sets: state.firewall.sets.clone(),
                groups: state.groups.iter().map(|(id, group)| (*id, group.name.clone())).collect(),
                schedules: state.backups.schedules.iter().map(|(name, it)| (name.clone(), it.clone())).collect(),
                drill_interval_s: state.drills.schedule.map(|schedule| schedule.interval_s),
                placement: Placement::clone(&state.placement),
                hvparams: cluster.hvparams.clone(),
                beparams: cluster.beparams.clone(),
                nicparams: cluster.nicparams.clone(),
                os: cluster.os.clone(),
                tags: cluster.tags.clone(),
                settings: super::restore::saved_config::settings(&state, target),
            },
        };
        for secret in manifest.secrets_mut() {
            secret.0 = ctx.world().reveal(secret)?;
        }
        Ok(manifest)
    }

    /// Returns the secrets other than those of alert targets.
    fn secrets_mut(&mut self) -> Vec<&mut Secret> {
        let users = self.cluster.accounts.users.values_mut();
        let logins =
            users.flat_map(|user| user.password_hash.iter_mut().chain(user.totp.as_mut().map(|totp| &mut totp.secret)));
        let user_data = self.cloud_init.as_mut().and_then(|settings| settings.user_data.as_mut());
        let directories = self.cluster.accounts.directories.values_mut().map(|directory| &mut directory.secret);
        logins.chain(directories).chain(user_data).chain(self.osparams_private.values_mut()).collect()
    }

    pub fn encode(&self) -> Result<Secret, Failure> {
        serde_json::to_string(self).map(Secret).map_err(|error| Failure::failed(error.to_string()))
    }

    /// Reads the manifest of a backup.
    pub async fn read(ctx: &Context, target: &str, backup: &str) -> Result<Self, Halt> {
        let call = calls::ReadBackupManifest { repository: repository::of(ctx, target)?, backup: backup.to_owned() };
        let (_, text) = repository::on_any_node(ctx, call).await?;
        let refused = |why| wrong_state(format!("The configuration in backup {} {why}", short_id(backup)));
        Ok(Self::parse(&text.0).map_err(refused)?)
    }

    /// An error omits serde's message, which may quote a secret.
    fn parse(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let malformed =
            |error: serde_json::Error| format!("is malformed at line {}, column {}", error.line(), error.column());
        let Versioned { version } = serde_json::from_str(text).map_err(malformed)?;
        if version > FORMAT {
            return Err(format!(
                "was written by a newer version of Cardume (format {version}). Upgrade this cluster first"
            ));
        }
        let mut manifest: Self = serde_json::from_str(text).map_err(malformed)?;
        // A value that was copied from this cluster's state would be decrypted and handed to a guest or a receiver.
        let looks_encrypted = |secret: &str| Ciphertext::parse(secret).is_some();
        let mut channels = manifest.cluster.alert_targets.values_mut().filter_map(|it| it.channel.secret_mut());
        if channels.any(|it| looks_encrypted(it)) || manifest.secrets_mut().iter().any(|it| looks_encrypted(&it.0)) {
            return Err("has a secret that begins with '$encrypted$'".into());
        }
        Ok(manifest)
    }
}
