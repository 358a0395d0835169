//! The host side of guests' NICs: creating them, and redirecting traffic to them in a migration.

use std::net::Ipv4Addr;
use std::sync::Arc;

use hypervisor::{Hypervisor, LiveState, NicModel, NicPort, NicSpec};
use model::capabilities::NicBackend;
use model::params::{HvParams, NicType, Vlans};
use model::{InstanceId, RunId, capabilities};
use network::attachment::{Attachment, MAIN_TABLE};
use network::{bridge, link, rate, steer, tap};
use protocol::agent::{Hardware, InstanceSpec, NicRef};
use protocol::{ErrorCode, Failure};

use super::Machines;
use super::spec::text;
use crate::networks::{netlink, parse_mac};
use crate::to_failure;

/// Returns the bridge or route to which a NIC attaches.
pub(crate) fn attachment(nic: &NicRef) -> Result<Attachment, Failure> {
    let wrong = |why: &str| Failure::refused(ErrorCode::WrongInput, format!("NIC {} {why}", nic.mac));
    let [mode, link, vlan] = ["mode", "link", "vlan"].map(|name| text(&nic.params, name).unwrap_or_default());
    if mode != "routed" {
        let Vlans { untagged, tagged } = Vlans::parse(&vlan).ok_or_else(|| wrong("has an invalid 'vlan'"))?;
        return Ok(Attachment::Bridged { bridge: link, untagged, tagged });
    }
    if !vlan.is_empty() {
        return Err(wrong("is routed, so it can't have a 'vlan'"));
    }
    let address = match nic.ip.as_deref() {
        // This is only a check; the address is allocated later.
        Some(model::network::POOL) if nic.network.contains_key("NETWORK_SUBNET") => Ipv4Addr::UNSPECIFIED,
        ip => ip.and_then(|ip| ip.parse().ok()).ok_or_else(|| wrong("is routed, so it needs an IPv4 address: ip=…"))?,
    };
    let table = match link.as_str() {
        "" | "main" => MAIN_TABLE,
        number => {
            number.parse().map_err(|_| wrong("is routed, so its link is a routing table: link=main, or a number"))?
        }
    };
    Ok(Attachment::Routed { address, table })
}

/// Returns the bridge for a Xen NIC. Xen's vif script supports only plain bridges.
fn bridge_for_xen(hypervisor: &str, to: &Attachment) -> Result<String, Failure> {
    match to {
        // The script would attach the interface without its anti-spoofing rules.
        _ if has_vifs(hypervisor) && to.segment().is_some() => Err(Failure::refused(
            ErrorCode::WrongInput,
            "Xen guests can't be in a private network; use a bridge of the site, or the hypervisor kvm",
        )),
        Attachment::Bridged { bridge, .. } if !to.has_vlans() => Ok(bridge.clone()),
        _ => Err(Failure::refused(
            ErrorCode::WrongInput,
            "NICs of Xen guests must be bridged and have no 'vlan'; create a bridge for the VLAN, and use it as 'link'",
        )),
    }
}

/// Returns whether the agent creates TAP devices. The fake hypervisor needs none, and Xen creates its own interfaces.
fn has_taps(spec: &InstanceSpec) -> bool {
    capabilities::hypervisor(&spec.hypervisor).nics == Some(NicBackend::Tap)
}

fn has_vifs(hypervisor: &str) -> bool {
    capabilities::hypervisor(hypervisor).nics == Some(NicBackend::Vif)
}

pub(crate) fn tap_of(instance: InstanceId, nic: &NicRef) -> String {
    tap::name(&instance.to_string(), nic.slot)
}

/// Returns the device id of the NIC in `slot`.
pub(crate) fn id(slot: u8) -> String {
    format!("nic{slot}")
}

/// Creates the host side of a NIC, and returns its specification.
pub(crate) async fn create_nic(spec: &InstanceSpec, hv: &HvParams, nic: &NicRef) -> Result<NicSpec, Failure> {
    let (interface, to) = (tap_of(spec.id, nic), attachment(nic)?);
    let model = match hv.nic_type {
        NicType::Rtl8139 => NicModel::Rtl8139,
        NicType::E1000 => NicModel::E1000,
        NicType::E1000e => NicModel::E1000e,
        NicType::Vmxnet3 => NicModel::Vmxnet3,
        NicType::Paravirtual => NicModel::Virtio,
    };
    let port = if has_taps(spec) {
        let queues = if model == NicModel::Virtio { hv.virtio_net_queues } else { 1 };
        let device = tap::with_queues(&netlink()?, &interface, &to, &spec.id.to_string(), queues).await;
        let device = device.map_err(to_failure)?;
        // Also without limits, because the tap may still have those of an earlier run.
        rate::set(&netlink()?, &interface, super::limits::of_nics(hv)).await.map_err(to_failure)?;
        NicPort::Tap(device.into())
    } else {
        NicPort::Bridge { bridge: bridge_for_xen(&spec.hypervisor, &to)?, interface }
    };
    Ok(NicSpec { id: id(nic.slot), slot: nic.slot, mac: nic.mac.clone(), port, model, mtu: nic.mtu })
}

/// Blocks flooded bridge traffic to a guest that still runs on another node.
pub(crate) async fn hold(spec: &InstanceSpec) -> Result<(), Failure> {
    for nic in &spec.nics {
        if has_taps(spec) && matches!(attachment(nic)?, Attachment::Bridged { .. }) {
            steer::exclude_from_flooding(&netlink()?, &tap_of(spec.id, nic)).await.map_err(to_failure)?;
        }
    }
    Ok(())
}

/// Returns the names of a guest's taps.
pub(crate) fn taps(spec: &InstanceSpec) -> Vec<String> {
    if has_taps(spec) { spec.nics.iter().map(|nic| tap_of(spec.id, nic)).collect() } else { Vec::new() }
}

/// Waits until STP lets the taps forward.
pub(crate) async fn wait_until_forwarding(taps: &[String]) -> Result<(), Failure> {
    for tap in taps {
        bridge::wait_until_forwarding(&netlink()?, tap).await.map_err(to_failure)?;
    }
    Ok(())
}

/// Announces a guest to the switches, in the background. They may have learned it on another node, and it
/// may not send anything for a long time.
pub(crate) fn announce(driver: Arc<dyn Hypervisor>, instance: String, taps: Vec<String>, run: String) {
    tokio::spawn(async move {
        let announced = async {
            wait_until_forwarding(&taps).await?;
            if driver.list().await.iter().any(|it| it.run == run && it.state == LiveState::Running) {
                driver.announce(&run).await.map_err(to_failure)?;
            }
            Ok::<(), Failure>(())
        };
        if let Err(failure) = announced.await {
            tracing::warn!(instance, %failure, "the guest could not be announced");
        }
    });
}

impl Machines {
    /// Checks that all NICs can be connected on this node.
    pub(super) async fn check_nics(&self, spec: &InstanceSpec) -> Result<(), Failure> {
        for nic in &spec.nics {
            let to = attachment(nic)?;
            if has_vifs(&spec.hypervisor) {
                bridge_for_xen(&spec.hypervisor, &to)?;
            }
            let why = match to.check(&netlink()?).await {
                Ok(()) => continue,
                Err(network::Error::NoSuchInterface(link)) => format!("Missing bridges {link}"),
                Err(error) => crate::chain(&error),
            };
            let text = format!("Error checking bridges on destination node '{}': {why}", self.config.host_name);
            return Err(Failure::refused(ErrorCode::EnvironmentError, text));
        }
        Ok(())
    }

    pub(crate) fn nics_of(&self, run: RunId) -> Vec<NicRef> {
        self.hardware().get::<Hardware>(run).unwrap_or_default().nics
    }

    /// Adds the routes to the routed NICs of a guest that now runs here.
    pub(crate) async fn route(&self, spec: &InstanceSpec, run: RunId) -> Result<(), Failure> {
        for nic in self.nics_of(run) {
            if let to @ Attachment::Routed { .. } = attachment(&nic)?
                && has_taps(spec)
            {
                to.route(&netlink()?, &tap_of(spec.id, &nic)).await.map_err(to_failure)?;
            }
        }
        Ok(())
    }

    /// Redirects a migrating guest's traffic to this node.
    pub(crate) async fn redirect_traffic(&self, instance: InstanceId, run: RunId) -> Result<(), Failure> {
        let net = netlink()?;
        for nic in self.nics_of(run) {
            let name = tap_of(instance, &nic);
            // A Xen guest has no TAP device, and announces itself. Listing all devices would prolong the guest's pause.
            if !link::exists(&net, &name).await.map_err(to_failure)? {
                continue;
            }
            let mac = parse_mac(&nic.mac).ok_or_else(|| {
                Failure::failed(format!("cannot redirect traffic: '{}' is not a MAC address", nic.mac))
            })?;
            let taken = match attachment(&nic)? {
                Attachment::Bridged { untagged, tagged, .. } => {
                    steer::redirect(&net, &name, mac, untagged.or(tagged.first().copied())).await
                }
                routed => routed.route(&net, &name).await,
            };
            taken.map_err(to_failure)?;
        }
        Ok(())
    }

    /// Connects a run's taps as for a boot, which also undoes [`hold`].
    pub(crate) async fn connect_taps(&self, instance: InstanceId, run: RunId) -> Result<(), Failure> {
        self.firewall.confirm(instance).await?;
        for nic in self.nics_of(run) {
            attachment(&nic)?.connect(&netlink()?, &tap_of(instance, &nic)).await.map_err(to_failure)?;
        }
        Ok(())
    }

    /// Removes an instance's TAP devices.
    pub(crate) async fn remove_taps(&self, instance: InstanceId) -> Result<(), Failure> {
        let net = netlink()?;
        for found in tap::list(&net).await.map_err(to_failure)? {
            if found.instance == Some(instance.to_string()) {
                tap::delete(&net, &found.name).await.map_err(to_failure)?;
            }
        }
        self.firewall.release(instance);
        Ok(())
    }
}
