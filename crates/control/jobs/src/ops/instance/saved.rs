//! Plans an instance that is made from a saved one, for clone, restore and import.
//!
//! | | the same machine | a copy |
//! |---|---|---|
//! | tags | all | neither `no-backup` nor one that selects a service's backends; from a backup, none at all |
//! | tags with a grant | only from a backup, and if no instance is replaced | none |
//! | MAC addresses | kept if they are free | likewise; a clone gets new ones |
//! | IP addresses | kept; a restore replaces those in use | likewise; a clone gets new ones |
//! | SMBIOS UUID | kept if it is free | only a free `smbios_uuid`; a clone gets a new one |
//! | generation ID | new | new |
//! | serial numbers of disks | kept | kept, since the guest may mount by them |
//! | rule sets of the firewall | all | all, even without the tags that selected them |
//! | USB devices | kept | none |
//! | `deletion_protection`, `template` | kept | not kept |
//! | notes | kept | kept |

use std::collections::BTreeMap;

use model::backup::EXEMPT_TAG;
use model::capabilities::StorageKind;
use model::network::{Network, POOL};
use model::service::Selector;
use model::{Disk, Instance, NetworkId, Nic, ParamValue, Params, State, image};
use protocol::Failure;
use protocol::op::{DiskRequest, InstanceCreate, NicRequest};

use super::sectors;
use crate::context::{Context, Halt};
use crate::ops::common::pools;
use crate::ops::{wrong_input, wrong_state};

/// An instance's configuration, and where it comes from.
pub struct SavedInstance<'a> {
    pub instance: &'a Instance,
    pub origin: Origin<'a>,
}

#[derive(Clone, Copy)]
pub enum Origin<'a> {
    /// An instance of this cluster, or one of its snapshots.
    Live,
    Export,
    Backup {
        /// The instance's effective back-end parameters at that time.
        beparams: &'a Params,
        /// The networks of the cluster that made the backup.
        networks: &'a BTreeMap<NetworkId, Network>,
    },
}

/// What the new instance is to the saved one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Identity {
    /// It takes the saved one's place.
    Same,
    /// It may run beside the saved one.
    Copy,
}

/// The request that creates the instance, and how that will differ from the saved one.
pub struct Planned {
    pub request: InstanceCreate,
    pub warnings: Vec<String>,
}

impl Planned {
    pub async fn warn(&self, ctx: &Context) -> Result<(), Halt> {
        for warning in &self.warnings {
            ctx.warn(warning).await?;
        }
        Ok(())
    }
}

/// Returns the request for an empty disk like this one.
pub fn disk_request(disk: &Disk) -> DiskRequest {
    DiskRequest {
        size: disk.size_mib,
        mode: disk.access,
        name: disk.name.clone(),
        identity: disk.identity.clone(),
        ..DiskRequest::default()
    }
}

impl SavedInstance<'_> {
    /// Returns what an instance called `name` is to the saved one.
    pub fn identity(&self, state: &State, name: &str) -> Identity {
        let is_renamed = state.instance_by_name(name).is_some_and(|existing| existing.id == self.instance.id);
        if self.instance.name == name || is_renamed { Identity::Same } else { Identity::Copy }
    }

    /// Fills in what `given` omits. `nics` replace the saved NICs, even if there are none.
    pub fn plan(
        &self,
        state: &State,
        given: InstanceCreate,
        nics: Option<Vec<NicRequest>>,
    ) -> Result<Planned, Failure> {
        let mut plan = Planned { request: InstanceCreate { no_install: true, ..given }, warnings: Vec::new() };
        self.fill_disks(state, &mut plan.request)?;
        for (index, (old, new)) in self.instance.guest_disks().zip(&plan.request.disks).enumerate() {
            if !old.pool.is_implicit() && new.pool.is_none() {
                plan.warnings.push(format!("Disk {index} does not keep the storage pool that it had"));
            }
        }
        self.keep_sector_size(state, &mut plan)?;
        self.fill_parameters(state, &mut plan);
        plan.request.nics = match nics {
            Some(nics) => nics,
            None => {
                let saved = self.instance.nics.iter().enumerate();
                saved.map(|(index, nic)| self.nic_request(state, index, nic, &mut plan)).collect::<Result<_, _>>()?
            }
        };
        self.fill_tags(state, &mut plan);
        self.fill_notes(&mut plan.request);
        Ok(plan)
    }

    fn fill_disks(&self, state: &State, request: &mut InstanceCreate) -> Result<(), Failure> {
        let saved = self.instance;
        let template = *request.disk_template.get_or_insert(saved.disk_template);
        if request.disks.is_empty() {
            // Only a clone is made on a node that is known to have the volume group.
            let keeps_group = matches!(self.origin, Origin::Live)
                && template.is_stored_in(StorageKind::Volumes)
                && saved.disk_template.is_stored_in(StorageKind::Volumes);
            for disk in saved.guest_disks() {
                let pool = pools::inherited(state, template, &[], disk).map(|pool| pool.name.clone());
                let vg = if keeps_group && disk.pool.is_implicit() { disk.volume_group.clone() } else { None };
                request.disks.push(DiskRequest { vg, pool, ..disk_request(disk) });
            }
        }
        if request.disks.len() != saved.guest_disks().count()
            || request.disks.iter().zip(saved.guest_disks()).any(|(new, old)| new.size < old.size_mib)
        {
            let sizes: Vec<String> = saved.guest_disks().map(|disk| format!("{} MiB", disk.size_mib)).collect();
            return Err(wrong_input(format!(
                "The new instance needs the same number of disks as the export, and none may be smaller: {}",
                sizes.join(", ")
            )));
        }
        for (new, old) in request.disks.iter_mut().zip(saved.guest_disks()).filter(|(new, _)| new.identity.is_empty()) {
            new.identity.clone_from(&old.identity);
        }
        Ok(())
    }

    fn keep_sector_size(&self, state: &State, Planned { request, warnings }: &mut Planned) -> Result<(), Failure> {
        let (saved, is_backup) = (self.instance, matches!(self.origin, Origin::Backup { .. }));
        let hypervisor = request.hypervisor.as_ref().unwrap_or(&saved.hypervisor);
        // A backup has no records of the mirrors.
        let was_large = if is_backup {
            saved.disk_template.is_mirrored() && sectors::are_large_on_mirror(state, saved)
        } else {
            sectors::are_large(state, saved)
        };
        if !was_large {
            sectors::default_to_small(state, hypervisor, &mut request.hvparams);
            return Ok(());
        }
        if request.disk_template.is_some_and(|template| template.is_mirrored()) && *hypervisor == saved.hypervisor {
            return Ok(());
        }
        let why = format!(
            "Instance '{}' has sectors of 4096 bytes, which only Xen on the built-in mirror provides",
            saved.name
        );
        if !is_backup {
            return Err(wrong_input(format!("{why}. Nothing was changed; keep its disk template and its hypervisor")));
        }
        // The site that needs the data may have no mirror.
        warnings.push(format!("{why}, so its guest may not find its partitions"));
        Ok(())
    }

    fn fill_parameters(&self, state: &State, Planned { request, warnings }: &mut Planned) {
        let saved = self.instance;
        request.os_type.get_or_insert_with(|| saved.os.clone());
        let public = saved.osparams.iter().filter(|(name, _)| !request.osparams_private.contains_key(*name));
        inherit(&mut request.osparams, public);
        let is_same = self.identity(state, &request.instance_name) == Identity::Same;
        let passes = |name: &String| {
            is_same || ![model::params::DELETION_PROTECTION, model::params::TEMPLATE].contains(&name.as_str())
        };
        inherit(&mut request.beparams, saved.beparams.iter().filter(|(name, _)| passes(name)));
        if let Origin::Backup { beparams, .. } = self.origin {
            // The guest keeps its memory and vCPUs where this cluster's defaults differ.
            let here = state.filled_beparams(&saved.beparams);
            let differs = |name, value| here.get(name).is_some_and(|own| own != value);
            inherit(
                &mut request.beparams,
                beparams.iter().filter(|(name, value)| passes(name) && differs(*name, *value)),
            );
        }
        if *request.hypervisor.get_or_insert_with(|| saved.hypervisor.clone()) != saved.hypervisor {
            return;
        }
        let mut hvparams = self.hvparams_for(state, request, warnings);
        for drive in image::CDROMS.into_iter().filter(|drive| !request.hvparams.contains_key(*drive)) {
            let cd = saved.hvparams.get(drive).and_then(ParamValue::as_text).and_then(image::referenced);
            if let Some(cd) = cd.filter(|cd| state.cdrom_image(cd).is_err()) {
                warnings.push(format!("The library has no image '{cd}', so its CD drive is left empty"));
                hvparams.remove(drive);
            }
        }
        inherit(&mut request.hvparams, &hvparams);
    }

    fn fill_notes(&self, request: &mut InstanceCreate) {
        if request.notes.is_none() && !self.instance.notes.is_empty() {
            request.notes = Some(self.instance.notes.clone());
        }
    }

    fn fill_tags(&self, state: &State, Planned { request, warnings }: &mut Planned) {
        let mut tags = &self.instance.tags - &request.tags;
        // A renamed original still serves, even if the new instance gets its former name.
        let is_beside = state.instances.get(&self.instance.id).is_some_and(|it| it.name != request.instance_name);
        match (self.identity(state, &request.instance_name), self.origin) {
            (Identity::Same, _) if !is_beside => {}
            // It must not join the schedules and takeover priorities of its original either.
            (Identity::Copy, Origin::Backup { .. }) => tags.clear(),
            (Identity::Same, _) | (Identity::Copy, Origin::Live | Origin::Export) => {
                // A template needs no backups, but the servers that are made from it do.
                if tags.remove(EXEMPT_TAG) {
                    warnings.push(format!("The copy does not get the tag '{EXEMPT_TAG}'"));
                }
                for (name, service) in &state.services {
                    if let Selector::Tag(tag) = &service.backends
                        && tags.remove(tag)
                    {
                        warnings.push(format!(
                            "The copy does not get the tag '{tag}', which would add it to service '{name}'"
                        ));
                    }
                }
            }
        }
        // An instance that was lost gets its users back. Otherwise only an explicit tag gives rights: an old backup must
        // not undo a revocation, and a copy may be meant for someone else.
        let replaced = state.instance_by_name(&request.instance_name);
        let is_lost = matches!(self.origin, Origin::Backup { .. })
            && replaced.is_none()
            && !is_beside
            && self.identity(state, &request.instance_name) == Identity::Same;
        tags.retain(|tag| {
            let is_new = replaced.is_none_or(|instance| !instance.tags.contains(tag));
            let Some(user) = state.accounts.grantee_of_tag(tag).filter(|_| is_new) else { return true };
            let outcome = if is_lost { "gets" } else { "does not get" };
            warnings.push(format!("The instance {outcome} the tag '{tag}', on which user '{user}' has a grant"));
            is_lost
        });
        request.tags.extend(tags);
    }

    fn nic_request(&self, state: &State, index: usize, nic: &Nic, plan: &mut Planned) -> Result<NicRequest, Failure> {
        let Planned { request, warnings } = plan;
        let network = self.network(state, nic)?;
        if nic.network.is_some() && network.is_none() {
            return Err(wrong_state(format!(
                "NIC {index} was in a network that this cluster lacks. Nothing was changed; name all NICs with --net, as \
                 in --net {index}:network=NAME,mac={}",
                nic.mac
            )));
        }
        // An instance of the same name is the one that is replaced.
        let others = state.instances.values().filter(|other| other.name != request.instance_name);
        let others: Vec<&Nic> = others.flat_map(|other| &other.nics).collect();
        let from_pool = network.and_then(|(_, network)| network.subnet).map(|_| POOL.to_owned());
        let ip = match (self.origin, &nic.ip) {
            (_, None) => None,
            (Origin::Live, Some(ip)) => {
                if from_pool.is_none() {
                    warnings.push(format!("NIC {index} does not get the IP address {ip}; --net gives it another"));
                }
                from_pool
            }
            (Origin::Backup { .. }, Some(ip)) if is_ip_taken(state, nic, network.map(|(id, _)| id), &others) => {
                let instead = if from_pool.is_some() { "one from the pool" } else { "none" };
                warnings.push(format!(
                    "The IP address {ip} is in use, so the NIC gets {instead}. The guest may still use it"
                ));
                from_pool
            }
            // An import starts its guest by default, so an address in use is left for the creation to refuse.
            (Origin::Backup { .. } | Origin::Export, Some(ip)) => Some(ip.clone()),
        };
        let mac = match self.origin {
            Origin::Live => None,
            Origin::Export | Origin::Backup { .. } if others.iter().any(|other| other.mac == nic.mac) => {
                warnings.push(format!("The MAC address {} is in use, so the NIC gets a new one", nic.mac));
                None
            }
            Origin::Export | Origin::Backup { .. } => Some(nic.mac.clone()),
        };
        let param = |name: &str| nic.params.get(name).map(ToString::to_string);
        let (mode, link) = if network.is_some() { (None, None) } else { (param("mode"), param("link")) };
        let network = network.map(|(_, network)| network.name.clone());
        Ok(NicRequest { mac, ip, mode, link, vlan: param("vlan"), network, name: nic.name.clone() })
    }

    /// Returns this cluster's network for a saved NIC. Only a backup also knows the network's name.
    fn network<'a>(&self, state: &'a State, nic: &Nic) -> Result<Option<(NetworkId, &'a Network)>, Failure> {
        let Some(id) = nic.network else { return Ok(None) };
        let same = state.networks.get(&id).map(|network| (id, network));
        let Origin::Backup { networks, .. } = self.origin else { return Ok(same) };
        let name = networks.get(&id).map_or("", |network| &network.name);
        same.or(state.network_by_name(name)).map(Some).ok_or_else(|| {
            wrong_state(format!(
                "The instance was in the network '{name}', which this cluster lacks. Nothing was changed; add it, run \
                 'cardume backup restore-config', or use --no-nics"
            ))
        })
    }
}

fn inherit<'a>(own: &mut Params, saved: impl IntoIterator<Item = (&'a String, &'a ParamValue)>) {
    for (name, value) in saved {
        own.entry(name.clone()).or_insert_with(|| value.clone());
    }
}

fn is_ip_taken(state: &State, nic: &Nic, network: Option<NetworkId>, others: &[&Nic]) -> bool {
    let is_separate = |other: &Nic| other.network.zip(network).is_some_and(|(theirs, ours)| theirs != ours);
    nic.ipv4().is_some_and(|ip| state.check_unclaimed(ip, network).is_err())
        || others.iter().any(|other| other.ip == nic.ip && !is_separate(other))
}
