//! Adding, changing and removing virtual services.

use model::service::{Check, Selector, Service};
use model::{Command, State, limits};
use protocol::op::{ServiceAdd, ServiceRemove, ServiceSetParams, ServiceSettings};
use protocol::{Failure, FailureExt};

use super::preflight::check_service;
use crate::context::{Context, Halt};
use crate::ops::wrong_input;

const ONE_SELECTOR: &str = "A service needs either --backends=TAG or --instance=INSTANCE";

pub async fn add(ctx: &Context, op: ServiceAdd) -> Result<(), Halt> {
    let ServiceAdd { service_name: name, address, udp, settings } = op;
    let check = || async {
        let state = ctx.state();
        if state.services.contains_key(&name) {
            let text = format!("Service '{name}' exists already; see 'cardume service modify'");
            return Err(Failure::name_in_use(text).at("service_name").into());
        }
        let backends = selector(&state, &settings)?.ok_or_else(|| wrong_input(ONE_SELECTOR))?;
        let initial = Service {
            address,
            udp,
            check: default_check(&backends),
            backends,
            backend_port: address.port(),
            weights: Default::default(),
            sticky: false,
        };
        let service = changed(&state, &name, initial, &settings)?;
        check_service(ctx, &service).await?;
        Ok(service)
    };
    let service = ctx.step("check", check).await?;
    store(ctx, name, service).await
}

pub async fn set_params(ctx: &Context, op: ServiceSetParams) -> Result<(), Halt> {
    let ServiceSetParams { service_name: name, address, settings } = op;
    let check = || async {
        let state = ctx.state();
        let old = state.services.get(&name).ok_or_else(|| Failure::from(state.service_names().unknown(&name)))?;
        if address.is_none() && settings == ServiceSettings::default() {
            return Err(wrong_input("Please pass at least one modification").into());
        }
        let moved = Service { address: address.unwrap_or(old.address), ..old.clone() };
        let service = changed(&state, &name, moved, &settings)?;
        if service.address != old.address {
            check_service(ctx, &service).await?;
        }
        Ok(service)
    };
    let service = ctx.step("check", check).await?;
    store(ctx, name, service).await
}

pub async fn remove(ctx: &Context, op: ServiceRemove) -> Result<(), Halt> {
    ctx.commit("remove", vec![Command::SetService { name: op.service_name, service: None }]).await?;
    Ok(())
}

async fn store(ctx: &Context, name: String, service: Service) -> Result<(), Halt> {
    let count = ctx.state().backends(&service).len();
    ctx.commit("set", vec![Command::SetService { name, service: Some(Box::new(service)) }]).await?;
    if count == 0 {
        ctx.warn("The service has no backend yet: it selects no instance that has a suitable IPv4 address").await?;
    } else if count == limits::SERVICE_BACKENDS.value {
        ctx.warn(format!("A service uses only its first {count} backends, in the order of their names")).await?;
    }
    Ok(())
}

fn selector(state: &State, settings: &ServiceSettings) -> Result<Option<Selector>, Failure> {
    match (&settings.backends, &settings.instance_name) {
        (Some(_), Some(_)) => Err(wrong_input(ONE_SELECTOR)),
        (None, Some(name)) => Ok(Some(Selector::Instance(state.find_instance(name).at("instance_name")?.id))),
        (tag, None) => Ok(tag.clone().map(Selector::Tag)),
    }
}

/// With one backend a check can't redirect anything, and servers such as OpenSSH ban its source address.
fn default_check(backends: &Selector) -> Check {
    if matches!(backends, Selector::Instance(_)) { Check::None } else { Check::Auto }
}

fn changed(state: &State, name: &str, old: Service, settings: &ServiceSettings) -> Result<Service, Failure> {
    let had_default_check = old.check == default_check(&old.backends);
    let backends = selector(state, settings)?.unwrap_or(old.backends);
    let check = if had_default_check { default_check(&backends) } else { old.check };
    let mut service = Service {
        backends,
        backend_port: settings.backend_port.unwrap_or(old.backend_port),
        sticky: settings.sticky.unwrap_or(old.sticky),
        check: settings.check.clone().unwrap_or(check),
        ..old
    };
    // Checked without the new weights first, so that a later refusal is about them.
    state.check_service_settings(name, &service)?;
    for (instance, weight) in settings.weights.iter().flatten() {
        service.weights.insert(state.find_instance(instance).at("weights")?.id, *weight);
    }
    service.weights.retain(|id, weight| *weight != 1 && state.instances.contains_key(id));
    state.check_service_settings(name, &service).at("weights")?;
    state.check_service_address(name, &service).at("address")?;
    Ok(service)
}
