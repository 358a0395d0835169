//! The networks and the services that a copy [brings along](model::standby::CopySettings::with_networks).
//!
//! A network is added before the copy that needs it. A service waits for the promotion, since its source has the
//! address until then. The target may be lost by that time, so the copy's record holds the service.

use std::collections::BTreeMap;

use model::network::NetworkChange;
use model::service::{Selector, Service};
use model::{Command, InstanceId, NetworkId, State, params};
use protocol::Failure;

use super::copy_of;
use super::received::NetworkMap;
use crate::context::{Context, Halt, HaltExt};
use crate::locks::Lock;
use crate::ops::backup::manifest::{ClusterConfig, Manifest};
use crate::ops::network::preflight;
use crate::ops::wrong_state;

/// Name of the step that records the services of the copies, whose records the promotion removes.
const SERVICES: &str = "services";

type Services = BTreeMap<String, Service>;

/// Adds the networks of a backup's NICs that this cluster neither has nor maps. A repetition finds nothing to do.
pub(super) async fn add_networks(ctx: &Context, manifest: &Manifest, map: &NetworkMap) -> Result<(), Halt> {
    let used = Vec::from_iter(manifest.instance.nics.iter().filter_map(|nic| nic.network));
    for id in used {
        let Some(saved) = manifest.cluster.networks.get(&id) else { continue };
        let exists = |state: &State| state.networks.contains_key(&id) || state.network_by_name(&saved.name).is_some();
        if map.contains_key(&saved.name) || exists(&ctx.state()) {
            continue;
        }
        let name = saved.name.escape_debug().to_string();
        match add_network(ctx, id, &manifest.cluster).await.caught()? {
            Ok(()) => ctx.log(format!(" - INFO: The network '{name}' is added")).await?,
            // The job of another copy has been quicker.
            Err(_) if exists(&ctx.state()) => {}
            Err(why) => {
                return Err(wrong_state(format!(
                    "The network '{name}' can't be added here: {}. Add it yourself, or name another with --map \
                     {name}=NETWORK",
                    why.text
                ))
                .into());
            }
        }
    }
    Ok(())
}

async fn add_network(ctx: &Context, id: NetworkId, source: &ClusterConfig) -> Result<(), Halt> {
    let (state, mut network) = (ctx.state(), source.networks[&id].clone());
    let mut connect = BTreeMap::new();
    for (group, nicparams) in &network.groups {
        let namesake = source.groups.get(group).and_then(|name| state.group_by_name(name)).map(|(group, _)| group);
        let only = state.groups.keys().copied().next().filter(|_| state.groups.len() == 1);
        let nicparams = params::check(params::NIC, nicparams).map_err(|error| Failure::failed(error.to_string()))?;
        connect.extend(namesake.or(only).map(|group| (group, nicparams)));
    }
    preflight::prepare_network(ctx, &mut network).await?;
    let change = Box::new(NetworkChange { connect, ..NetworkChange::default() });
    let add = Command::AddNetwork { id, network: Box::new(network) };
    ctx.propose(vec![add, Command::ModifyNetwork { network: id, change }]).await.map(drop)
}

/// Returns the services that select a backup's instance, each with only that instance's weight.
pub(super) fn services_of(Manifest { instance, cluster, .. }: &Manifest) -> Services {
    let selecting = cluster.services.iter().filter(|(_, service)| match &service.backends {
        Selector::Tag(tag) => instance.tags.contains(tag),
        Selector::Instance(id) => *id == instance.id,
    });
    let own = selecting.map(|(name, service)| {
        let weights = service.weights.get(&instance.id).map(|weight| (instance.id, *weight)).into_iter().collect();
        (name.clone(), Service { weights, ..service.clone() })
    });
    own.collect()
}

/// Returns the services of copies that are about to be promoted. Without any it records no step, as before level 10.
pub(super) async fn held_services(ctx: &Context, ids: &[InstanceId]) -> Result<Services, Halt> {
    let (state, mut all) = (ctx.state(), Services::new());
    for (name, service) in ids.iter().filter_map(|id| copy_of(&state, *id).ok()).flat_map(|(_, held)| &held.services) {
        all.entry(name.clone()).or_insert_with(|| service.clone()).weights.extend(&service.weights);
    }
    if all.is_empty() && !ctx.is_done(SERVICES) { Ok(all) } else { ctx.step(SERVICES, || async { Ok(all) }).await }
}

/// Adds the services that this cluster lacks. The guests run by now, so a failure is only a warning.
pub(super) async fn add_services(ctx: &Context, services: Services) -> Result<(), Halt> {
    for (name, service) in services {
        let _lock = ctx.hold_briefly(Lock::Service(name.clone())).await?;
        if ctx.state().services.contains_key(&name) {
            continue;
        }
        let (shown, address) = (name.escape_debug().to_string(), service.address);
        let add = async {
            ctx.state().check_service(&name, &service).map_err(Failure::from)?;
            preflight::check_service(ctx, &service).await?;
            ctx.propose(vec![Command::SetService { name: name.clone(), service: Some(Box::new(service.clone())) }])
                .await?;
            ctx.log(format!("The service {shown} is added, at {address}")).await
        };
        let warning = |why| format!("The service {shown} at {address} is not added: {why}. Use 'cardume service add'");
        ctx.or_warn(add.await, warning).await?;
    }
    Ok(())
}
