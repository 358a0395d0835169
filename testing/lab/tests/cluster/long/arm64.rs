//! A witness that runs the arm64 package under `qemu-user`, with x86 servers.

use crate::support::*;

#[test]
fn an_arm64_witness_joins_and_its_vote_allows_a_takeover() {
    std::env::var("CARDUME_ARM64_PACKAGE").expect("scripts/test-long.sh builds the package");
    let cluster = up_configured(2, true, |config| {
        config.daemon.splice(..1, ["sh", "-c", include_str!("arm64.sh"), "sh"].map(str::to_owned));
    });
    let control = cluster.ok("witness", "dpkg-deb --field \"$CARDUME_ARM64_PACKAGE\"");
    assert!(control.contains("Architecture: arm64") && control.contains("Depends: libc6"), "{control}");
    assert!(!control.contains("-cross") && !control.contains("qemu"), "{control}");

    // The witness is both emulated and unoptimised.
    let cluster = form_with_defaults(cluster, &["--lease=15000"]);
    let listeners = cluster.ok("witness", "ss -Htlnp");
    assert!(listeners.contains("qemu-aarch64"), "{listeners}");
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 vm1"));
    eventually("both architectures compute the same state", || {
        // A verification makes the nodes compare their states.
        cluster.run("node01", "cardume cluster verify");
        cluster.ok("witness", "cardume cluster upgrade status").matches(" same\n").count() == 3
    });
    assert!(!cluster.ok("node01", "cardume why witness").contains("differ"));

    // node02 alone is no majority.
    cluster.kill("node01").unwrap();
    let list = "cardume instance list --no-headers --separator=: -o pnode,status";
    eventually("vm1 is taken over", || cluster.run("node02", list).stdout == "node02:running\n");
    assert_eq!(cluster.ok("witness", "cardume cluster getmaster"), "node02\n");
}
