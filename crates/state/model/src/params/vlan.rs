//! The NIC parameter `vlan`, in Ganeti's syntax.

/// The VLANs that an interface is in: `7` or `.7` (access), `:7:8` (trunk), `.7:8` (hybrid).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vlans {
    /// The VLAN of the guest's untagged frames.
    pub untagged: Option<u16>,
    /// The VLANs whose tags the guest sees.
    pub tagged: Vec<u16>,
}

/// Returns the bridge and the VLAN to which a NIC with these effective parameters sends untagged frames; `None` if it is
/// routed or only a trunk.
pub fn untagged_lan(nic: &super::Params) -> Option<(String, Option<u16>)> {
    let text = |name: &str| nic.get(name).and_then(super::ParamValue::as_text).unwrap_or_default();
    let Vlans { untagged, tagged } = Vlans::parse(text("vlan"))?;
    (text("mode") != "routed" && (untagged.is_some() || tagged.is_empty())).then(|| (text("link").to_owned(), untagged))
}

impl Vlans {
    /// Parses the parameter; an empty string means no VLAN. Returns `None` for bad syntax or a duplicate VLAN.
    pub fn parse(text: &str) -> Option<Self> {
        let id = |text: &str| text.parse().ok().filter(|id| (1..4095).contains(id));
        let mut parts = text.split(':');
        let untagged = match parts.next()? {
            "" => None,
            first => Some(id(first.strip_prefix('.').unwrap_or(first))?),
        };
        let tagged: Vec<u16> = parts.map(id).collect::<Option<_>>()?;
        let mut seen = std::collections::BTreeSet::new();
        untagged.iter().chain(&tagged).all(|id| seen.insert(*id)).then_some(Self { untagged, tagged })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_trunk_and_hybrid_ports_are_read() {
        for (text, untagged, tagged) in
            [("", None, vec![]), ("7", Some(7), vec![]), (":7:8", None, vec![7, 8]), (".7:4094", Some(7), vec![4094])]
        {
            assert_eq!(Vlans::parse(text), Some(Vlans { untagged, tagged }));
        }
        for bad in ["0", "4095", ".", ":", "7:", ":.7", "7:7", "seven"] {
            assert_eq!(Vlans::parse(bad), None, "{bad}");
        }
    }
}
