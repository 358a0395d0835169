//! Cluster initialization: `gnt-cluster init`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use agent::host_names::resolve;
use agent::{Config, KeySet, now, to_failure};
use master::ADDRESS_PROBE_TIMEOUT;
use model::capabilities::{HypervisorKind, StorageKind};
use model::policy::{OwnPolicy, Policy};
use model::{Cluster, Command, DiskTemplate, NewNode, Params, Proposal, Timestamp, Uuid, params};
use protocol::wire::Init;
use protocol::{ErrorCode, Failure};
use rpc::{ClusterCa, Identity, NodeKey};

/// Defaults of `gnt-cluster init`; Ganeti's where it has one.
const NETDEV: &str = "br0";
const NETMASK: u8 = 32;
const MAC_PREFIX: &str = "aa:00:00";
const FILE_STORAGE_DIR: &str = "/srv/ganeti/file-storage";
const CANDIDATE_POOL_SIZE: u32 = 10;
const MAX_RUNNING_JOBS: u32 = 20;

/// A cluster about to be initialized: the first proposal and this node's identity.
pub struct Bootstrap {
    pub identity: Identity,
    pub proposal: Proposal,
    pub address: Ipv4Addr,
    pub lease_ms: u32,
    /// The cluster key, and the record that activates it.
    pub keys: (KeySet, model::Keys),
}

/// Validates the request and prepares the new cluster, without changing anything.
pub async fn prepare(config: &Config, init: &Init) -> Result<Bootstrap, Failure> {
    let refused = |text: String| Failure::refused(ErrorCode::WrongInput, text);
    let lookup = async |name: &str| {
        resolve(name).await.map_err(|why| {
            Failure::refused(ErrorCode::ResolverError, format!("The given name ({name}) does not resolve: {why}"))
        })
    };
    let address = lookup(&init.cluster_name).await?;
    let own = lookup(&config.host_name).await?;
    let (host, name) = (&config.host_name, &init.cluster_name);
    if own.is_loopback() {
        return Err(environment(format!(
            "This host's name ('{host}') resolves to the loopback address {own}; give it its real address in /etc/hosts"
        )));
    }
    if !network::address::is_usable(address) {
        let text = format!("The cluster name '{name}' resolves to {address}, which can't be used as the master IP");
        return Err(environment(text));
    }
    if own == address {
        return Err(refused(format!(
            "The cluster name '{name}' and this host's name resolve to the same address {own}; the cluster needs one of its own"
        )));
    }
    let netdev = init.master_netdev.clone().unwrap_or_else(|| NETDEV.into());
    check_address(&netdev, own, address).await?;

    let hypervisors = init.enabled_hypervisors.clone().unwrap_or_else(|| vec![HypervisorKind::default().name().into()]);
    if hypervisors.is_empty() {
        return Err(refused("Enabled hypervisors list must contain at least one member".into()));
    }
    for name in hypervisors.iter().chain(init.hvparams.keys()) {
        if params::hypervisor(name).is_none() {
            let known: Vec<&str> = params::HYPERVISORS.iter().map(|(name, _)| *name).collect();
            return Err(refused(format!("Unknown hypervisor '{name}'; this version has {}", known.join(", "))));
        }
    }
    let checked = |what: &str, outcome: Result<Params, params::ParamError>| {
        outcome.map_err(|error| refused(format!("{what}: {error}")))
    };
    let mut hvparams = BTreeMap::new();
    for (name, given) in &init.hvparams {
        let defs = params::hypervisor(name).unwrap_or(&[]);
        hvparams.insert(name.clone(), checked(&format!("Hypervisor '{name}'"), params::check(defs, given))?);
    }
    hvparams.values().try_for_each(model::identity::check_inheritable).map_err(refused)?;
    // The built-in default is what upgraded clusters have always done.
    for (name, _) in params::HYPERVISORS.iter().filter(|(name, _)| model::capabilities::hypervisor(name).cpu_models) {
        let policy =
            hvparams.entry((*name).to_owned()).or_default().entry(model::hv_key!(migration_cross_vendor).into());
        policy.or_insert_with(|| model::ParamValue::Text("refuse".into()));
    }
    let mut diskparams = BTreeMap::new();
    for (template, given) in &init.diskparams {
        let what = format!("Disk template '{template}'");
        diskparams.insert(*template, checked(&what, params::check(params::disk(*template), given))?);
    }
    let mac_prefix = init.mac_prefix.clone().unwrap_or_else(|| MAC_PREFIX.into()).to_ascii_lowercase();
    check_mac_prefix(&mac_prefix)?;
    let lease_ms = init.lease_ms.unwrap_or(model::LEASE_MS);
    model::check_lease(lease_ms).map_err(refused)?;
    let netmask = init.master_netmask.unwrap_or(NETMASK);
    if !(1..=32).contains(&netmask) {
        return Err(refused(format!("Netmask {netmask} is not in range [1, 32]")));
    }
    let file_storage_dir = init.file_storage_dir.clone().unwrap_or_else(|| FILE_STORAGE_DIR.into());
    if !file_storage_dir.starts_with('/') {
        return Err(refused(format!("File storage directory '{file_storage_dir}' is not an absolute path")));
    }
    let shared_file_storage_dir = init.shared_file_storage_dir.clone().unwrap_or_default();
    if !shared_file_storage_dir.is_empty() && !shared_file_storage_dir.starts_with('/') {
        return Err(refused(format!(
            "Shared file storage directory '{shared_file_storage_dir}' is not an absolute path"
        )));
    }
    let volume_group = init.vg_name.clone().unwrap_or_default();
    if !volume_group.is_empty() {
        let dir = storage::lvm::group_dir(&volume_group);
        let space = fsutil::blocking(move || storage::lvm::group_space(&dir)).await;
        space.map_err(|error| environment(crate::chain(&error)))?;
    }
    let default_templates = |template: &DiskTemplate| match template.capabilities().storage {
        Some(StorageKind::SharedFiles) => !shared_file_storage_dir.is_empty(),
        Some(StorageKind::Volumes) => !volume_group.is_empty(),
        Some(StorageKind::Ceph) => false,
        Some(StorageKind::Replicas | StorageKind::Files) | None => true,
    };
    let default_templates = DiskTemplate::ALL.into_iter().filter(default_templates).collect();
    let disk_templates: Vec<DiskTemplate> =
        init.enabled_disk_templates.clone().filter(|templates| !templates.is_empty()).unwrap_or(default_templates);
    let mut ipolicy = OwnPolicy::default();
    ipolicy.change(&init.ipolicy, &disk_templates).map_err(refused)?;
    Policy::fill(&disk_templates, &ipolicy, &OwnPolicy::default()).check_cluster().map_err(refused)?;

    let uuid = Uuid::new_v4();
    let ca = ClusterCa::generate(&init.cluster_name).map_err(to_failure)?;
    let key = NodeKey::generate().map_err(to_failure)?;
    let request = key.csr_pem(&config.host_name).map_err(to_failure)?;
    let hosts = [config.host_name.clone(), own.to_string(), init.cluster_name.clone(), address.to_string()];
    let certificate = ca.sign_csr_for(&request, uuid, 1, &hosts).map_err(to_failure)?;
    let identity = key.into_identity(&certificate, &ca.cert_pem()).map_err(to_failure)?;

    let (encryption, key_set) = KeySet::generate()?;
    let verifying = [consensus::verifying_key(ca.public_key())].into();
    let keys = model::Keys { encryption, drbd: Some(encryption), verifying };

    let cluster = Cluster {
        name: init.cluster_name.clone(),
        uuid,
        ctime: Timestamp(0),
        mtime: Timestamp(0),
        serial_no: 0,
        address,
        netmask,
        netdev,
        mac_prefix,
        hypervisors,
        hvparams,
        beparams: checked("Back-end parameters", params::check(params::BACKEND, &init.beparams))?,
        nicparams: checked("NIC parameters", params::check(params::NIC, &init.nicparams))?,
        diskparams,
        ndparams: checked("Node parameters", params::check(params::NODE, &init.ndparams))?,
        ipolicy,
        disk_templates,
        file_storage_dir,
        shared_file_storage_dir,
        volume_group,
        candidate_pool_size: init.candidate_pool_size.unwrap_or(CANDIDATE_POOL_SIZE).max(1),
        max_running_jobs: MAX_RUNNING_JOBS,
        uid_pool: init.uid_pool.clone(),
        tags: BTreeSet::new(),
        os: BTreeMap::new(),
        drained: false,
        ha: true,
        lease_ms,
        user_shutdown: init.user_shutdown,
        settings: Default::default(),
        ca_certificate: ca.cert_pem(),
        ca_key: key_set.encrypt(encryption, &ca.to_pem(), false)?,
    };
    let node = NewNode {
        name: config.host_name.clone(),
        uuid: Uuid::new_v4(),
        primary_ip: own,
        secondary_ip: init.secondary_ip.unwrap_or(own),
        group: None,
        master_capable: true,
        vm_capable: true,
    };
    let command =
        Command::Init { cluster: Box::new(cluster), incarnation: Uuid::new_v4(), group: Uuid::new_v4(), node };
    let proposal =
        Proposal { incarnation: model::Incarnation::default(), master_term: None, at: now(), commands: vec![command] };
    Ok(Bootstrap { identity, proposal, address: own, lease_ms, keys: (key_set, keys) })
}

fn environment(text: String) -> Failure {
    Failure::refused(ErrorCode::EnvironmentError, text)
}

fn check_mac_prefix(prefix: &str) -> Result<(), Failure> {
    let digits = |part: &str| part.len() == 2 && part.bytes().all(|digit| digit.is_ascii_hexdigit());
    let octet = |part| if digits(part) { u8::from_str_radix(part, 16).ok() } else { None };
    let octets: Vec<Option<u8>> = prefix.split(':').map(octet).collect();
    match octets.as_slice() {
        [Some(first), Some(_), Some(_)] if first & 1 == 0 => Ok(()),
        _ => Err(Failure::refused(
            ErrorCode::WrongInput,
            format!("Invalid MAC address prefix '{prefix}'; it has to be like aa:00:00"),
        )),
    }
}

/// Checks that the interface exists and has this host's address, and that the master IP is unused.
async fn check_address(netdev: &str, own: Ipv4Addr, cluster: Ipv4Addr) -> Result<(), Failure> {
    let failed = |error: network::Error| environment(crate::chain(&error));
    let net = network::Netlink::open().map_err(failed)?;
    let addresses = network::address::list(&net, netdev).await.map_err(|error| match error {
        network::Error::NoSuchInterface(_) => {
            environment(format!("The master network device '{netdev}' does not exist; choose one with --master-netdev"))
        }
        error => failed(error),
    })?;
    if !addresses.iter().any(|(address, _)| *address == own) {
        return Err(environment(format!("This host's address {own} is not on the master network device '{netdev}'")));
    }
    let own_already = addresses.iter().any(|(address, _)| *address == cluster);
    if !own_already && is_taken(cluster, protocol::wire::NODE_PORT).await {
        let text = format!("Cluster IP {cluster} already active: a machine answers there");
        return Err(Failure::refused(ErrorCode::ResourceNotUnique, text));
    }
    Ok(())
}

/// Returns whether any machine has the address, judging by an accepted or refused connection.
pub async fn is_taken(address: Ipv4Addr, port: u16) -> bool {
    let probe = tokio::net::TcpStream::connect((address, port));
    match tokio::time::timeout(ADDRESS_PROBE_TIMEOUT, probe).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == std::io::ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_is_taken_also_where_the_port_is_closed() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(is_taken(Ipv4Addr::LOCALHOST, port).await);
        drop(listener);
        assert!(is_taken(Ipv4Addr::LOCALHOST, port).await);
    }

    #[test]
    fn a_mac_prefix_is_three_octets_of_a_single_machine() {
        for good in ["aa:00:00", "52:54:00"] {
            check_mac_prefix(good).unwrap();
        }
        for bad in ["", "aa:00", "aa:00:00:00", "a:00:00", "+a:00:00", "ab:00:00", "gg:00:00"] {
            assert!(check_mac_prefix(bad).is_err(), "{bad}");
        }
    }
}
