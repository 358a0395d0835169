//! Helpers for all code that configures this node's interfaces.

use network::Netlink;
use protocol::Failure;

use crate::to_failure;

pub(crate) fn netlink() -> Result<Netlink, Failure> {
    Netlink::open().map_err(to_failure)
}

/// Parses a MAC address such as `aa:00:00:fa:3a:3f`.
pub(crate) fn parse_mac(text: &str) -> Option<[u8; 6]> {
    let bytes: Result<Vec<u8>, _> = text.split(':').map(|byte| u8::from_str_radix(byte, 16)).collect();
    bytes.ok()?.try_into().ok()
}

pub(crate) fn format_mac(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_addresses_are_parsed() {
        assert_eq!(parse_mac("aa:00:00:fA:3a:3f"), Some([0xaa, 0, 0, 0xfa, 0x3a, 0x3f]));
        for bad in ["", "aa:00:00:fa:3a", "aa:00:00:fa:3a:3f:00", "aa:00:00:fa:3a:3x", "aa:00:00:fa:3a:333"] {
            assert_eq!(parse_mac(bad), None, "{bad}");
        }
    }

    fuzzer::tests!(mac_addresses);

    fn mac_addresses(fuzzer: fuzzer::Fuzzer) {
        fuzzer.text(&["aa:00:00:fa:3a:3f"], |text| parse_mac(text).is_some());
    }
}
