//! Fuzzes the values that users type and the files that they write.

use std::fmt::{Debug, Display};
use std::fs;
use std::path::Path;
use std::str::FromStr;

use fuzzer::Fuzzer;
use model::network::{Subnet, parse_subnet6};
use model::params::{self, parse_cpus, parse_mib};
use model::{FilterAction, UidPool};
use rpc::{Fingerprint, JoinToken, SecretDigest};

fuzzer::tests!(parameter_values, ranges, join_tokens, users_file, os_definitions);

/// Checks that a parsed value is displayed in a form that parses to the same value.
fn round_trips<T: FromStr<Err: Debug> + Display>(text: &str) -> bool {
    let Ok(read) = text.parse::<T>() else { return false };
    assert_eq!(read.to_string().parse::<T>().unwrap().to_string(), read.to_string());
    true
}

fn parameter_values(fuzzer: Fuzzer) {
    fuzzer.text(&["512", "1.5g", "2 TiB", "16mb"], |text| {
        parse_mib(text).inspect(|mib| assert!(*mib <= 1 << 50)).is_some()
    });
    fuzzer.times(3).text(&["all", "0-1023,5", "7"], |text| {
        parse_cpus(text).inspect(|cpus| assert!(cpus.len() <= 1024, "{} CPUs", cpus.len())).is_some()
    });
    let tables = params::HYPERVISORS.iter().map(|(_, table)| *table);
    let all: Vec<_> = tables.chain([params::BACKEND, params::NODE, params::NIC, params::DRBD]).flatten().collect();
    let mut definitions = all.iter().cycle();
    let make =
        |mutator: &mut fuzzer::Mutator| mutator.text(&["true", "128m", ".7:8:9", "127.0.0.1", "::1", "virtio", "17"]);
    fuzzer.times(5).inputs(make, |text| {
        let definition = definitions.next().unwrap();
        let Ok(value) = definition.parse(text) else { return false };
        assert_eq!(definition.check(&value).as_ref(), Ok(&value));
        true
    });
}

fn ranges(fuzzer: Fuzzer) {
    fuzzer.text(&["4000-4019, 5000,6000-6001"], |text| {
        let Ok(pool) = text.parse::<UidPool>() else { return false };
        assert_eq!(pool.changed(&pool, &pool), UidPool::default());
        round_trips::<UidPool>(text)
    });
    fuzzer.text(&["192.0.2.0/24", "10.0.0.0/16"], |text| {
        let Ok(subnet) = text.parse::<Subnet>() else { return false };
        assert_eq!(subnet.offset_of(subnet.address(subnet.size() - 1)), Some(subnet.size() - 1));
        round_trips::<Subnet>(text)
    });
    fuzzer.text(&["2001:db8::/64"], |text| {
        parse_subnet6(text).inspect(|it| assert_eq!(parse_subnet6(it).as_ref(), Ok(it))).is_ok()
    });
    fuzzer.text(&["ACCEPT", "RATE_LIMIT 5"], round_trips::<FilterAction>);
}

fn join_tokens(fuzzer: Fuzzer) {
    let sample = frozen::json(&frozen::path(1, "node/join-token.json"));
    let text = |key: &str| [sample[key].as_str().unwrap()];
    fuzzer.text(&text("token"), round_trips::<JoinToken>);
    fuzzer.text(&text("ca"), round_trips::<Fingerprint>);
    fuzzer.text(&text("secret_sha256"), |text| text.parse::<SecretDigest>().is_ok());
}

fn users_file(fuzzer: Fuzzer) {
    let ours = frozen::text(&frozen::path(1, "node/state/rapi/users"));
    let ganetis =
        "# users\nalice pw\nbob {cleartext}pw write\ncarol {HA1}0123456789abcdef0123456789abcdef read,write\n";
    fuzzer.times(3).text(&[&ours, ganetis], |text| {
        let parsed = api::rapi::parse(text);
        assert!(parsed.users.len() + parsed.errors.len() <= text.lines().count());
        parsed.errors.is_empty()
    });
}

fn os_definitions(fuzzer: Fuzzer) {
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../os/busybox");
    for file in ["ganeti_api_version", "variants.list", "parameters.list"] {
        let directory = tempfile::tempdir().unwrap();
        frozen::copy(&shipped, &directory.path().join("os"));
        let search_path = [directory.path().to_owned()];
        fuzzer.text(&[fs::read_to_string(shipped.join(file)).unwrap()], |text| {
            fs::write(directory.path().join("os").join(file), text).unwrap();
            let [definition] = &os_install::discover(&search_path)[..] else { panic!("the definition is not listed") };
            assert_eq!(definition.valid, definition.diagnosis.is_empty());
            os_install::find(&search_path, "os+default").inspect(|_| assert!(definition.valid)).is_ok()
        });
    }
}
