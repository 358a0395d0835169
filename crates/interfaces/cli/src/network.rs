//! `gnt-network`.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use clap::{Args, Parser};
use protocol::Opcode;
use protocol::op::{
    NetworkAdd, NetworkConnect, NetworkDisconnect, NetworkRemove, NetworkRename, NetworkSetParams, TagKind,
};
use protocol::wire::Resource;
use serde_json::Value;

use crate::error::{Error, invalid_input};
use crate::listing::{ListArgs, ListFieldsArgs};
use crate::options::JobOptions;
use crate::parameters::{self, Setting, Settings};
use crate::session::Session;
use crate::tags::{self, Change};
use crate::{follow, listing, usage};

const FIXED_SUBNET: &str =
    "A network's subnet can't be changed. Nothing was changed; add another network, and move the NICs to it";

#[derive(Parser)]
pub(crate) enum Command {
    /// Create an IP network with an address pool for instances
    #[command(after_help = "EXAMPLES\n  cardume network add --network=10.1.0.0/24 --gateway=10.1.0.1 lan\n  \
        cardume network connect -N link=br1 lan default\n  \
        cardume instance add --net 0:ip=pool,network=lan ... vm1\n  \
        cardume network add --private --network=10.9.0.0/24 backend")]
    Add(Box<AddArgs>),
    /// List the IP networks
    List(ListArgs),
    /// List the fields that 'list' can show
    ListFields(ListFieldsArgs),
    /// Show details of IP networks and their address usage
    Info(InfoArgs),
    /// Modify an IP network
    #[command(after_help = "EXAMPLES\n  cardume network modify --add-reserved-ips=10.1.0.7,10.1.0.8 lan\n  \
        cardume network modify --gateway=none lan")]
    Modify(Box<ModifyArgs>),
    /// Remove an IP network; it must not be connected to any group
    Remove(PlainArgs),
    /// Rename an IP network
    #[command(mut_arg("args", |arg| arg.value_name("NETWORK NAME")))]
    Rename(PlainArgs),
    /// Connect an IP network to node groups (default: all groups)
    #[command(
        after_help = "EXAMPLES\n  cardume network connect lan\n  cardume network connect -N mode=bridged,link=br1 lan rack1"
    )]
    Connect(ConnectArgs),
    /// Disconnect an IP network from node groups; no instance there may be using it
    #[command(mut_arg("args", |arg| arg.value_name("NETWORK GROUP").display_order(usage::REPEATED)))]
    Disconnect(PlainArgs),
    /// Add tags to an IP network
    AddTags(tags::ChangeArgs),
    /// Remove tags from an IP network
    RemoveTags(tags::ChangeArgs),
    /// List the tags of an IP network
    ListTags(tags::ListArgs),
}

#[derive(Args)]
pub(crate) struct AddArgs {
    /// Name of the network
    #[arg(value_name = "NETWORK", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Comma-separated IP addresses or ranges to reserve for external use. Example: 10.1.0.2-10.1.0.99,10.1.0.128/25
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',', value_parser = range)]
    add_reserved_ips: Vec<RangeInclusive<Ipv4Addr>>,
    /// Comma-separated tags
    #[arg(long, value_name = "TAGS", value_delimiter = ',')]
    tags: Vec<String>,
    #[command(flatten)]
    op: NetworkAdd,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct ModifyArgs {
    /// Name of the network
    #[arg(value_name = "NETWORK", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Comma-separated IP addresses or ranges to reserve for external use. Example: 10.1.0.2-10.1.0.99,10.1.0.128/25
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',', value_parser = range)]
    add_reserved_ips: Vec<RangeInclusive<Ipv4Addr>>,
    /// Comma-separated reserved IP addresses or ranges to release
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',', value_parser = range)]
    remove_reserved_ips: Vec<RangeInclusive<Ipv4Addr>>,
    // Only so that an IPv4 subnet gets a true answer.
    #[arg(long = "network", hide = true)]
    subnet: Option<String>,
    #[command(flatten)]
    op: NetworkSetParams,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct InfoArgs {
    /// Only these networks
    #[arg(value_name = "NETWORK")]
    names: Vec<String>,
}

#[derive(Args)]
pub(crate) struct PlainArgs {
    /// Name of the network; followed by the new name for 'rename', or by groups for 'disconnect'
    #[arg(value_name = "NETWORK", display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct ConnectArgs {
    /// Name of the network, followed by the group names
    #[arg(value_name = "NETWORK GROUP")]
    args: Vec<String>,
    /// NIC parameters for the network in these groups: mode, link, vlan. Example: -N link=br1
    #[arg(short = 'N', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    nic_parameters: Option<Settings>,
    /// Connect it even if instances outside the network use addresses in its subnet
    #[arg(long)]
    no_conflicts_check: bool,
    #[command(flatten)]
    job: JobOptions,
}

fn addresses(given: Vec<RangeInclusive<Ipv4Addr>>) -> Option<BTreeSet<Ipv4Addr>> {
    (!given.is_empty()).then(|| given.into_iter().flatten().collect())
}

/// Reads an address, `FIRST-LAST` or a subnet.
fn range(text: &str) -> Result<RangeInclusive<Ipv4Addr>, String> {
    if text.contains('/') {
        let subnet: model::network::Subnet = text.parse()?;
        return Ok(subnet.address(0)..=subnet.address(subnet.size() - 1));
    }
    let address = |text: &str| text.parse::<Ipv4Addr>().map_err(|_| format!("'{text}' is not an IPv4 address"));
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (address(first)?, address(last)?);
    // No network is larger than a /16.
    if first > last || first.octets()[..2] != last.octets()[..2] {
        return Err("a range goes from its lowest to its highest address, within one network".into());
    }
    Ok(first..=last)
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Add(args) => add(session, *args).await,
            Command::List(args) => listing::list(session, Resource::Network, args.names, &args.options).await,
            Command::ListFields(args) => listing::list_fields(session, Resource::Network, &args.names, &args.options),
            Command::Info(args) => info(session, args).await,
            Command::Modify(args) => {
                let args = *args;
                let [network_name] = usage::exactly("modify", args.args)?;
                // With an IPv6 subnet, --network abbreviates --network6.
                let network6 = match args.subnet {
                    Some(ref subnet) if !subnet.contains(':') => return Err(invalid_input(FIXED_SUBNET).into()),
                    subnet => subnet.or(args.op.network6),
                };
                let op = NetworkSetParams {
                    network_name,
                    network6,
                    add_reserved_ips: addresses(args.add_reserved_ips),
                    remove_reserved_ips: addresses(args.remove_reserved_ips),
                    ..args.op
                };
                follow::run(session, Opcode::NetworkSetParams(op), &args.job).await
            }
            Command::Remove(args) => {
                let [network_name] = usage::exactly("remove", args.args)?;
                follow::run(session, Opcode::NetworkRemove(NetworkRemove { network_name }), &args.job).await
            }
            Command::Rename(args) => {
                let [network_name, new_name] = usage::exactly("rename", args.args)?;
                let op = NetworkRename { network_name, new_name };
                follow::run(session, Opcode::NetworkRename(op), &args.job).await
            }
            Command::Connect(args) => connect(session, args).await,
            Command::Disconnect(args) => {
                let (network, groups) = with_groups(session, "disconnect", args.args, true).await?;
                let op = |group_name: &String| {
                    let network_name = network.clone();
                    Opcode::NetworkDisconnect(NetworkDisconnect { group_name: group_name.clone(), network_name })
                };
                for group in &groups {
                    follow::one(session, op(group), &args.job).await?;
                }
                Ok(0)
            }
            Command::AddTags(args) => tags::change(session, TagKind::Network, Change::Add, args).await,
            Command::RemoveTags(args) => tags::change(session, TagKind::Network, Change::Remove, args).await,
            Command::ListTags(args) => tags::list(session, TagKind::Network, args).await,
        }
    }
}

async fn add(session: &mut Session, args: AddArgs) -> Result<u8, Error> {
    let [network_name] = usage::exactly("add", args.args)?;
    let op = NetworkAdd {
        network_name,
        add_reserved_ips: addresses(args.add_reserved_ips),
        tags: args.tags.into_iter().filter(|tag| !tag.is_empty()).collect(),
        ..args.op
    };
    follow::run(session, Opcode::NetworkAdd(op), &args.job).await
}

async fn connect(session: &mut Session, args: ConnectArgs) -> Result<u8, Error> {
    let (network_name, groups) = with_groups(session, "connect", args.args, false).await?;
    let mut params = args.nic_parameters.unwrap_or_default().0;
    let mut take = |name: &str| match params.remove(name) {
        Some(Setting::Value(value)) => Some(value),
        _ => None,
    };
    let (mode, link, vlan) = (take("mode"), take("link"), take("vlan"));
    if let Some(name) = params.keys().next() {
        return Err(Error::message(format!("Unknown parameter '{name}'; there are mode, link and vlan")));
    }
    for group_name in groups {
        let op = NetworkConnect {
            group_name,
            network_name: network_name.clone(),
            network_mode: mode.clone(),
            network_link: link.clone(),
            network_vlan: vlan.clone(),
            conflicts_check: !args.no_conflicts_check,
        };
        follow::one(session, Opcode::NetworkConnect(op), &args.job).await?;
    }
    Ok(0)
}

/// Returns the network and the named groups. Without names, returns all groups, or with `connected` those that the
/// network is connected to.
async fn with_groups(
    session: &Session,
    command: &str,
    args: Vec<String>,
    connected: bool,
) -> Result<(String, Vec<String>), Error> {
    let mut words = usage::some(command, args)?.into_iter();
    let network = words.next().unwrap_or_default();
    let mut groups: Vec<String> = words.collect();
    if groups.is_empty() && connected {
        let names = Some(vec![network.clone()]);
        let table = listing::query(session, Resource::Network, vec!["group_list".into()], names).await?;
        let rows = table.data.iter().flatten().filter_map(|cell| cell.1.as_array()).flatten();
        groups = rows.filter_map(|row| row.get(0).and_then(Value::as_str)).map(str::to_owned).collect();
    } else if groups.is_empty() {
        groups = listing::existing(session, Resource::Group, Vec::new()).await?;
    }
    Ok((network, groups))
}

/// Addresses per line of the usage map.
const WIDTH: usize = 64;

async fn info(session: &mut Session, args: InfoArgs) -> Result<u8, Error> {
    let columns = [
        "name",
        "uuid",
        "serial_no",
        "network",
        "gateway",
        "network6",
        "gateway6",
        "mac_prefix",
        "free_count",
        "reserved_count",
        "map",
        "external_reservations",
        "group_list",
        "inst_list",
        "dhcp",
        "nameservers",
        "domain",
        "mtu",
        "gateway_node",
    ];
    let columns: Vec<String> = columns.map(str::to_owned).into();
    let table = listing::query(session, Resource::Network, columns, listing::names(args.names)).await?;
    if session.wants_json {
        return session.json(&listing::objects(&table)).map(|()| 0);
    }
    for row in &table.data {
        let value = |index: usize| row.get(index).map_or(&Value::Null, |cell| &cell.1);
        let text = |index: usize| query::format::value(value(index));
        for (label, index) in [("Network name", 0), ("UUID", 1), ("Serial number", 2)] {
            session.say(format_args!("{label}: {}", text(index)))?;
        }
        let labels = [("Subnet", 3), ("Gateway", 4), ("IPv6 Subnet", 5), ("IPv6 Gateway", 6), ("Mac Prefix", 7)];
        for (label, index) in labels {
            session.say(format_args!("  {label}: {}", text(index)))?;
        }
        if value(14) == true {
            session.say("  DHCP: on")?;
        }
        if let Some(servers) = value(15).as_array().filter(|it| !it.is_empty()) {
            let servers: Vec<&str> = servers.iter().filter_map(Value::as_str).collect();
            session.say(format_args!("  Name servers: {}", servers.join(", ")))?;
        }
        if value(16).is_string() {
            session.say(format_args!("  Private: domain {}, MTU {}, gateway on {}", text(16), text(17), text(18)))?;
        }
        let count = |index: usize| value(index).as_u64().unwrap_or(0);
        let size = count(8) + count(9);
        session.say(format_args!("  Size: {size}"))?;
        session.say(format_args!("  Free: {} ({:.2}%)", count(8), 100.0 * count(8) as f64 / size.max(1) as f64))?;
        session.say("  Usage map:")?;
        let map: Vec<char> = value(10).as_str().unwrap_or_default().chars().collect();
        for (line, part) in map.chunks(WIDTH).enumerate() {
            let part: String = part.iter().collect();
            let begin = line * WIDTH;
            session.say(format_args!("    {begin:>5} {part:WIDTH$} {}", begin + WIDTH - 1))?;
        }
        session.say("          (X) used    (.) free")?;
        if let Some(reserved) = value(11).as_str().filter(|text| !text.is_empty()) {
            session.say(format_args!("  externally reserved IPs: {reserved}"))?;
        }
        let lists = |index: usize| value(index).as_array().cloned().unwrap_or_default();
        match lists(12) {
            groups if groups.is_empty() => session.say("  not connected to any node group")?,
            groups => {
                session.say("  connected to node groups:")?;
                for group in groups {
                    let part = |index: usize| group.get(index).map(query::format::value).unwrap_or_default();
                    let [name, mode, link, vlan] = [0, 1, 2, 3].map(part);
                    session.say(format_args!("    {name} (mode:{mode} link:{link} vlan:{vlan})"))?;
                }
            }
        }
        match lists(13) {
            users if users.is_empty() => session.say("  not used by any instances")?,
            users => {
                let names: Vec<&str> = users.iter().filter_map(Value::as_str).collect();
                session.say(format_args!("  used by {} instances: {}", names.len(), names.join(", ")))?;
            }
        }
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_addresses_are_single_ones_ranges_or_subnets() {
        for (text, count) in [("10.1.0.7", 1), ("10.1.0.250-10.1.1.5", 12), ("10.1.0.128/25", 128)] {
            assert_eq!(range(text).map(Iterator::count), Ok(count), "{text}");
        }
        for text in ["", "10.1.0.9-10.1.0.8", "0.0.0.0-255.255.255.255", "10.1.0.1-9", "10.0.0.0/8", "10.1.0.1/25"] {
            assert!(range(text).is_err(), "{text}");
        }
    }
}
