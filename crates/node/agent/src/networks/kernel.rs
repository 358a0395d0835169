//! Brings the node's interfaces, rules and forwarding in line with a plan.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use network::nft::{self, Loader};
use network::{overlay, route, sysctl};
use nix::net::if_::if_nametoindex;
use protocol::Failure;

use super::netlink;
use super::plan::{Gateway, Plan};
use crate::to_failure;

/// Applies a plan. Nothing receives or forwards before its rules are loaded, or after they are gone.
pub(super) async fn apply(plan: &Plan, rules: &mut Loader, dir: &Path) -> Result<(), Failure> {
    let (net, networks) = (netlink()?, &plan.filter.networks);
    let ours = claim_forwarding(dir, &site_interfaces(&plan.gateway)?)?;
    overlay::retain(&net, |segment| plan.filter.segments().any(|(wanted, _)| wanted == segment))
        .await
        .map_err(to_failure)?;
    let indexes = Vec::from_iter(ours.iter().filter_map(|name| if_nametoindex(name.as_str()).ok()));
    rules.load(plan.filter.script(&indexes)).await.map_err(to_failure)?;
    let Some(endpoint) = plan.endpoint else { return Ok(()) };
    for (segment, mtu) in plan.filter.segments() {
        segment.ensure(&net, mtu, endpoint, &plan.peers).await.map_err(to_failure)?;
    }
    for network in networks {
        sysctl::set_forwarding(&network.segment.bridge(), !plan.gateway.zones.is_empty()).map_err(to_failure)?;
    }
    ours.iter().try_for_each(|name| sysctl::set_forwarding(name, true)).map_err(to_failure)
}

/// Returns the site's interfaces on which packets of clients, of backends and of NAT's peers arrive.
fn site_interfaces(gateway: &Gateway) -> Result<BTreeSet<String>, Failure> {
    let Some(uplink) = &gateway.uplink else { return Ok(BTreeSet::new()) };
    let routes = route::list().map_err(to_failure)?;
    let route_to = |address| routes.iter().filter(|it| it.overlaps(address, 32)).min_by_key(|it| Reverse(it.prefix));
    let backends = gateway.services.values().flat_map(|it| &it.backends).filter_map(|(_, it)| route_to(it.address));
    let defaults = routes.iter().filter(|it| it.prefix == 0 && !gateway.zones.is_empty());
    let names = backends.chain(defaults).map(|it| &it.interface).chain([uplink]);
    Ok(names.filter(|name| overlay::Segment::of_bridge(name).is_none()).cloned().collect())
}

/// Fails if the gateway of private networks has lost its default route. A site that has never had one needs none.
pub(super) fn check_way_out(plan: &Plan, had_one: &mut bool) -> Result<(), Failure> {
    let has_one = route::list().map_err(to_failure)?.iter().any(|route| route.prefix == 0);
    *had_one |= has_one;
    if has_one || !*had_one || plan.gateway.zones.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(
        "its default route is gone, so private networks reach only its own subnets (if that is intended, restart its \
         daemon)",
    ))
}

/// Undoes every plan.
pub(super) async fn clear(dir: &Path) -> Result<(), Failure> {
    super::addresses::remove_all().await?;
    claim_forwarding(dir, &BTreeSet::new())?;
    overlay::retain(&netlink()?, |_| false).await.map_err(to_failure)?;
    nft::clear().await.map_err(to_failure)?;
    fs::remove_dir(dir).map_err(to_failure)
}

/// Records and returns those of `wanted` on which the site has not enabled forwarding itself. Disables it again on the
/// interfaces that were recorded earlier and are no longer wanted.
fn claim_forwarding(dir: &Path, wanted: &BTreeSet<String>) -> Result<BTreeSet<String>, Failure> {
    let failed = |error| Failure::failed(format!("cannot update {}: {error}", dir.display()));
    fs::create_dir_all(dir).map_err(failed)?;
    for name in wanted.iter().filter(|name| sysctl::is_forwarding(name) == Some(false)) {
        fs::write(dir.join(name), "").map_err(failed)?;
    }
    let files = fs::read_dir(dir).map_err(failed)?.flatten();
    let recorded: BTreeSet<String> = files.filter_map(|file| file.file_name().into_string().ok()).collect();
    for name in recorded.difference(wanted) {
        sysctl::set_forwarding(name, false).map_err(to_failure)?;
        fs::remove_file(dir.join(name)).map_err(failed)?;
    }
    Ok(&recorded & wanted)
}
