//! `--wait`: shows a code, and waits for the master whose owner has entered it.

use std::net::{SocketAddr, SocketAddrV4};
use std::time::Duration;

use anyhow::Context as _;
use pairing::{Code, Invitation, Offer, Setback};
use protocol::wire::{API_PORT, Join};

use super::SetupArgs;
use super::cluster::Api;
use super::console::Console;
use super::plan::Plan;

/// Completes the plan with an invitation. Returns the cluster's port, by which a network change can be confirmed.
pub fn await_invitation(
    args: &SetupArgs,
    plan: &mut Plan,
    api: &Api,
    console: &Console<'_>,
) -> anyhow::Result<SocketAddrV4> {
    let network = &plan.answers.network;
    let bridge = network.bridge.as_ref().map(|bridge| bridge.name.clone());
    let offer = Offer {
        name: nix::unistd::gethostname()?.to_string_lossy().into_owned(),
        address: network.address.ip,
        link_address: network.link.as_ref().map(|link| link.address.ip),
        interface: bridge.clone().filter(|_| plan.network.creates_bridge).unwrap_or_else(|| network.interface.clone()),
        bridge,
    };
    let outcome = api.wait(show_and_wait(&offer, args.options.wait_minutes, console));
    let Invitation { master_ip, token, link_peer } = outcome?;
    console.say(format_args!("The cluster at {master_ip} has accepted this machine."));
    if let (Some(change), Some(link), Some(peer)) = (&mut plan.network.change, &network.link, link_peer) {
        change.expect_neighbour(&link.nic, SocketAddrV4::new(peer, API_PORT));
    }
    plan.join = Some(Join { address: master_ip.to_string(), token });
    Ok(SocketAddrV4::new(master_ip, API_PORT))
}

async fn show_and_wait(offer: &Offer, minutes: u64, console: &Console<'_>) -> anyhow::Result<Invitation> {
    let (address, code) = (offer.address, Code::generate()?);
    // The daemon opens this port only in a cluster, and the site's firewall has to let it through anyway.
    let listener = rpc::serve::bind(SocketAddr::from((address, API_PORT))).await?;
    console.say(format_args!(
        "\nThis machine waits for {minutes} minutes. In the web interface, choose Nodes, Add by code, and enter:\n  \
         Address: {address}\n  Code:    {code}\nOr, on a server of the cluster: cardume node admit {address}"
    ));
    let report = |setback| match setback {
        Setback::WrongCode { from, attempts_left } => {
            console.say(format_args!("{} has tried a wrong code; {attempts_left} more attempt(s).", from.ip()));
        }
        Setback::Refused(reason) => {
            console.say(format_args!("{}. This machine goes on waiting.", base::text::escaped(&reason, &[])));
        }
    };
    let outcome = pairing::wait(listener, code, offer, Duration::from_mins(minutes), report).await;
    outcome.context("this machine no longer waits (for a new code, run this again)")
}
