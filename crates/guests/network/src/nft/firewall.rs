//! Reads the site's firewall, to find tables that drop forwarded packets, or the DNS queries of guests.
//!
//! Rules are not evaluated. A table counts as dropping an interface's packets if it has a forward chain with the policy
//! `drop` and never mentions that interface, which is what Docker and ufw leave behind.

use crate::Error;

/// The node's nftables ruleset, which includes the rules of `iptables-nft`.
#[derive(Default)]
pub struct Firewall(String);

impl Firewall {
    /// Reads the ruleset, without the elements of named sets.
    pub async fn read() -> Result<Self, Error> {
        super::nft("--terse --stateless list ruleset", "").await.map(Self)
    }

    /// Returns a table, such as `ip filter`, that drops the IPv4 packets which are forwarded over an interface.
    pub fn dropping_table(&self, interface: &str) -> Option<&str> {
        self.find_dropping("hook forward", interface, |_| false)
    }

    /// Returns a table that drops the DNS queries which arrive for this node over an interface.
    pub fn dropping_dns(&self, interface: &str) -> Option<&str> {
        // A rule about addresses or a set of ports may well accept them.
        self.find_dropping("hook input", interface, |table| {
            table.contains("addr ")
                || table.contains("dport @")
                || table.split([' ', ',', '\n']).any(|word| word == "53")
        })
    }

    fn find_dropping(&self, hook: &str, interface: &str, may_accept: fn(&str) -> bool) -> Option<&str> {
        let is_mention = |quoted: &str| match quoted.strip_suffix('*') {
            Some(prefix) => interface.starts_with(prefix),
            None => quoted == interface,
        };
        self.0.split("\n}").find_map(|table| {
            let name = table.lines().find_map(|line| line.strip_prefix("table ")?.split(" {").next())?;
            let drops = (name.starts_with("ip ") || name.starts_with("inet "))
                && table.lines().any(|line| line.contains(hook) && line.contains("policy drop"));
            // A named set, and the match `physdev` of iptables, select bridged packets without naming a bridge.
            let has_exception = table.contains("physdev")
                || table.contains("ifname @")
                || table.split('"').skip(1).step_by(2).any(is_mention);
            (drops && !has_exception && !may_accept(table)).then_some(name)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_chain_drops_dns_unless_a_rule_may_accept_it() {
        for (rule, expected) in [
            ("tcp dport { 22, 5353, 5080-5082 } accept", Some("inet filter")),
            ("udp dport { 53, 4789 } accept", None),
            (r#"iifname "cdbr*" accept"#, None),
            ("ip saddr 10.9.0.0/24 accept", None),
        ] {
            let firewall = Firewall(format!(
                "table inet filter {{\n\tchain input {{\n\t\ttype filter hook input priority filter; policy \
                 drop;\n\t\t{rule}\n\t}}\n}}\n"
            ));
            assert_eq!(
                (firewall.dropping_dns("cdbr0001"), firewall.dropping_table("cdbr0001")),
                (expected, None),
                "{rule}"
            );
        }
    }

    #[test]
    fn a_table_drops_what_it_does_not_mention() {
        for (family, policy, rule, expected) in [
            ("ip", "drop", r#"iifname "docker0" accept"#, Some("ip filter")),
            ("inet", "drop", r#"iifname "br01" accept"#, Some("inet filter")),
            ("ip", "drop", r#"iifname { "eth0", "br0" } accept"#, None),
            ("ip", "drop", r#"iifname "br*" accept"#, None),
            ("ip", "drop", r#"xt match "physdev" accept"#, None),
            ("ip", "accept", "", None),
            ("ip6", "drop", "", None),
        ] {
            let ruleset = format!(
                "table ip other {{\n\tchain a {{\n\t\tiifname \"br0\" accept\n\t}}\n}}\ntable {family} filter {{\n\tchain \
                 FORWARD {{\n\t\ttype filter hook forward priority filter; policy {policy};\n\t\t{rule}\n\t}}\n}}\n"
            );
            assert_eq!(Firewall(ruleset).dropping_table("br0"), expected, "{family} {policy} {rule}");
        }
    }
}
