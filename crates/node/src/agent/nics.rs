//! The node's ends of guests' network interfaces: made, moved here by a migration, plugged in and out.

use std::net::Ipv4Addr;
use std::sync::Arc;

use hypervisor::{MAX_NICS, NicModel, NicPort, NicSpec};
use jobs::agent::{Hardware, InstanceSpec, NicRef};
use model::params::Vlans;
use model::{InstanceId, Params, RunId};
use network::attachment::{Attachment, MAIN_TABLE};
use network::{Netlink, link, steer, tap};
use opcodes::{ErrorCode, Failure};

use super::machine::{is_xen, text};
use super::{Agent, hypervisor_failed, run_name};

/// Where an interface leads.
fn attachment(nic: &NicRef) -> Result<Attachment, Failure> {
    let wrong = |why: &str| Failure::refused(ErrorCode::WrongInput, format!("Interface {} {why}", nic.mac));
    let [mode, link, vlan] = ["mode", "link", "vlan"].map(|name| text(&nic.params, name).unwrap_or_default());
    if mode != "routed" {
        let Vlans { untagged, tagged } = Vlans::parse(&vlan).ok_or_else(|| wrong("has a 'vlan' that means nothing"))?;
        return Ok(Attachment::Bridged { bridge: link, untagged, tagged });
    }
    if !vlan.is_empty() {
        return Err(wrong("is routed, so it is in no VLAN"));
    }
    let address = match nic.ip.as_deref() {
        // It is only being checked; the cluster gives it one.
        Some(model::network::POOL) => Ipv4Addr::UNSPECIFIED,
        ip => ip.and_then(|ip| ip.parse().ok()).ok_or_else(|| wrong("is routed, so it needs an address: ip=…"))?,
    };
    let table = match link.as_str() {
        "" | "main" => MAIN_TABLE,
        number => {
            number.parse().map_err(|_| wrong("is routed, so its link is a routing table: link=main, or a number"))?
        }
    };
    Ok(Attachment::Routed { address, table })
}

/// The bridge into which Xen puts an interface, by a script that knows nothing else.
fn bridge_for_xen(to: &Attachment) -> Result<String, Failure> {
    match to {
        Attachment::Bridged { bridge, .. } if !to.has_vlans() => Ok(bridge.clone()),
        _ => Err(Failure::refused(
            ErrorCode::WrongInput,
            "Interfaces of Xen guests are bridged and have no 'vlan'; make a bridge for the VLAN, and name it as 'link'",
        )),
    }
}

/// The fake hypervisor needs no network, and Xen makes the node's ends itself.
fn has_taps(spec: &InstanceSpec) -> bool {
    spec.hypervisor == "kvm"
}

fn tap_of(instance: InstanceId, nic: &NicRef) -> String {
    tap::name(&instance.to_string(), nic.slot)
}

/// Its id in the machine.
fn id(slot: u8) -> String {
    format!("nic{slot}")
}

/// An interface with the node's end of it.
pub(super) async fn make(spec: &InstanceSpec, hv: &Params, nic: &NicRef) -> Result<NicSpec, Failure> {
    let (interface, to) = (tap_of(spec.id, nic), attachment(nic)?);
    let port = if has_taps(spec) {
        let device = tap::create(&netlink()?, &interface, &to, &spec.id.to_string()).await;
        NicPort::Tap(Arc::new(device.map_err(network_failed)?))
    } else {
        NicPort::Bridge { bridge: bridge_for_xen(&to)?, interface }
    };
    let model = match text(hv, "nic_type").as_deref() {
        Some("rtl8139") => NicModel::Rtl8139,
        Some("e1000") => NicModel::E1000,
        _ => NicModel::Virtio,
    };
    Ok(NicSpec { id: id(nic.slot), slot: nic.slot, mac: nic.mac.clone(), port, model })
}

/// Keeps what bridges flood away from a guest that is still on another node.
pub(super) async fn hold(spec: &InstanceSpec) -> Result<(), Failure> {
    for nic in &spec.nics {
        if has_taps(spec) && matches!(attachment(nic)?, Attachment::Bridged { .. }) {
            steer::hold(&netlink()?, &tap_of(spec.id, nic)).await.map_err(network_failed)?;
        }
    }
    Ok(())
}

impl Agent {
    /// Refuses interfaces that can't be connected here.
    pub(super) async fn check_nics(&self, spec: &InstanceSpec) -> Result<(), Failure> {
        for nic in &spec.nics {
            let to = attachment(nic)?;
            if is_xen(&spec.hypervisor) {
                bridge_for_xen(&to)?;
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

    fn nics_of(&self, run: RunId) -> Vec<NicRef> {
        self.hardware().get::<Hardware>(run).unwrap_or_default().nics
    }

    /// Leads packets to the routed interfaces of a guest that runs here from now on.
    pub(super) async fn route(&self, spec: &InstanceSpec, run: RunId) -> Result<(), Failure> {
        for nic in self.nics_of(run) {
            if let to @ Attachment::Routed { .. } = attachment(&nic)?
                && has_taps(spec)
            {
                to.route(&netlink()?, &tap_of(spec.id, &nic)).await.map_err(network_failed)?;
            }
        }
        Ok(())
    }

    /// Lets the frames of a guest that migrates come here.
    pub(crate) async fn take_frames(&self, instance: InstanceId, run: RunId) -> Result<(), Failure> {
        let net = netlink()?;
        let here = tap::list(&net).await.map_err(network_failed)?;
        for nic in self.nics_of(run) {
            let name = tap_of(instance, &nic);
            // A guest of Xen tells the network itself where it is.
            if !here.iter().any(|tap| tap.name == name) {
                continue;
            }
            let mac = hardware_address(&nic.mac).ok_or_else(|| {
                Failure::failed(format!("'{}' is no hardware address: its frames can't be directed", nic.mac))
            })?;
            let taken = match attachment(&nic)? {
                Attachment::Bridged { untagged, tagged, .. } => {
                    steer::take(&net, &name, mac, untagged.or(tagged.first().copied())).await
                }
                routed => routed.route(&net, &name).await,
            };
            taken.map_err(network_failed)?;
        }
        Ok(())
    }

    /// See [`jobs::agent::Call::Hotplug`]. The note of the run's hardware follows each change, so a repetition goes on from there.
    pub(super) async fn hotplug(&self, spec: &InstanceSpec, run: RunId, meant: &[String]) -> Result<(), Failure> {
        let _turn = self.making.take(run).await;
        if !has_taps(spec) {
            return Err(Failure::failed(format!("there is no hotplug under {}", spec.hypervisor)));
        }
        let (driver, name, net) = (self.hypervisor(&spec.hypervisor)?, run_name(run), netlink()?);
        let mut now: Hardware =
            self.hardware().get(run).ok_or_else(|| Failure::failed("its node has no note of how it was started"))?;
        self.clear_unsure(spec, run, &mut now).await?;
        let is_same = |a: &NicRef, b: &NicRef| (&a.uuid, &a.mac) == (&b.uuid, &b.mac);
        let goes = |old: &NicRef| meant.contains(&old.uuid) && !spec.nics.iter().any(|new| is_same(old, new));
        while let Some(place) = now.nics.iter().position(goes) {
            now.unsure = Some(now.nics.remove(place).slot);
            self.clear_unsure(spec, run, &mut now).await?;
        }
        for new in &spec.nics {
            if !meant.contains(&new.uuid) {
                continue;
            }
            if let Some(old) = now.nics.iter_mut().find(|old| is_same(old, new)) {
                let (to, tap) = (attachment(new)?, tap_of(spec.id, old));
                // One that is down was left so by a change that failed.
                if to != attachment(old)? || !link::is_up(&net, &tap).await.map_err(network_failed)? {
                    to.connect(&net, &tap).await.map_err(network_failed)?;
                }
                *old = NicRef { slot: old.slot, ..new.clone() };
            } else {
                let slot = (0u8..).take(MAX_NICS).find(|slot| now.nics.iter().all(|it| it.slot != *slot));
                let new = NicRef {
                    slot: slot.ok_or_else(|| Failure::failed("its machine has no free slot"))?,
                    ..new.clone()
                };
                self.note_hardware(run, &Hardware { unsure: Some(new.slot), ..now.clone() })?;
                let (nic, boots) =
                    (make(spec, &now.hvparams, &new).await?, text(&now.hvparams, "kernel_path").is_none());
                driver.plug_nic(&name, &nic, boots).await.map_err(hypervisor_failed)?;
                now.nics.push(new);
            }
            self.note_hardware(run, &now)?;
        }
        self.route(spec, run).await
    }

    /// Empties the slot that is [`Hardware::unsure`]. A guest that does not let go has no cable there any more.
    async fn clear_unsure(&self, spec: &InstanceSpec, run: RunId, now: &mut Hardware) -> Result<(), Failure> {
        let Some(slot) = now.unsure else { return Ok(()) };
        self.note_hardware(run, now)?;
        let (net, tap) = (netlink()?, tap::name(&spec.id.to_string(), slot));
        if link::exists(&net, &tap).await.map_err(network_failed)? {
            link::set_down(&net, &tap).await.map_err(network_failed)?;
        }
        self.hypervisor(&spec.hypervisor)?.unplug_nic(&run_name(run), &id(slot)).await.map_err(hypervisor_failed)?;
        tap::delete(&net, &tap).await.map_err(network_failed)?;
        now.unsure = None;
        self.note_hardware(run, now)
    }

    /// Removes the interfaces that were made for an instance.
    pub(super) async fn remove_taps(&self, instance: &str) -> Result<(), Failure> {
        let net = netlink()?;
        for found in tap::list(&net).await.map_err(network_failed)? {
            if found.instance.as_deref() == Some(instance) {
                tap::delete(&net, &found.name).await.map_err(network_failed)?;
            }
        }
        Ok(())
    }
}

fn netlink() -> Result<Netlink, Failure> {
    Netlink::open().map_err(network_failed)
}

/// `aa:00:00:fa:3a:3f`.
fn hardware_address(text: &str) -> Option<[u8; 6]> {
    let bytes: Result<Vec<u8>, _> = text.split(':').map(|byte| u8::from_str_radix(byte, 16)).collect();
    bytes.ok()?.try_into().ok()
}

fn network_failed(error: network::Error) -> Failure {
    Failure::failed(crate::chain(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hardware_addresses_are_read() {
        assert_eq!(hardware_address("aa:00:00:fA:3a:3f"), Some([0xaa, 0, 0, 0xfa, 0x3a, 0x3f]));
        for bad in ["", "aa:00:00:fa:3a", "aa:00:00:fa:3a:3f:00", "aa:00:00:fa:3a:3x", "aa:00:00:fa:3a:333"] {
            assert_eq!(hardware_address(bad), None, "{bad}");
        }
    }
}
