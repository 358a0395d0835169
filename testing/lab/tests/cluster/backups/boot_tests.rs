//! Boot tests of backups, with real guests.

use model::backup::BootVerdict;
use protocol::boot_test::{BootTestInfo, BootTestResult};

use super::*;

const ADD_STOPPED: &str = "gnt-instance add -t file -s 128m -o busybox+default -B memory=128 -n node01 --no-start";
/// The file with the process of a test's QEMU.
const PID: &str = "/run/cardume/kvm/.boot-test/pid";

pub fn last_test(cluster: &Cluster, on: &str, instance: &str) -> Option<BootTestResult> {
    let tests: Vec<BootTestInfo> = serde_json::from_str(&cluster.ok(on, "cardume backup tests --json")).unwrap();
    tests.into_iter().find(|test| test.instance == instance)?.last
}

#[track_caller]
pub fn assert_has_picture(cluster: &Cluster, on: &str, instance: &str) {
    let line =
        format!("cardume backup picture -f {instance} /run/screen.png >/dev/null; head -c4 /run/screen.png | tail -c3");
    assert_eq!(cluster.ok(on, &line), "PNG");
}

/// Has a backup of `empty`, on which the firmware finds nothing to boot.
fn with_empty_guest() -> Cluster {
    let cluster = formed(1, false);
    add_target(&cluster, &format!("{SHARED}/repository"));
    cluster.ok(
        "node01",
        &format!("{ADD_STOPPED} --no-install --no-name-check --no-ip-check empty && cardume backup run empty"),
    );
    cluster
}

/// Starts a test that lasts, and returns its job and its QEMU's process.
fn start_long_test(cluster: &Cluster) -> (String, String) {
    let job = cluster.submit("cardume backup verify --boot --timeout 3600 --submit empty");
    let score = format!("cat /proc/$(cut -d' ' -f1 {PID})/oom_score_adj");
    eventually("the test's guest runs", || cluster.run("node01", &score).stdout.trim() == "1000");
    (job, cluster.ok("node01", &format!("cut -d' ' -f1 {PID}")).trim().to_owned())
}

fn wait_until_nothing_is_left(cluster: &Cluster) {
    let list = "ls -d /run/cardume/kvm/.boot-test /run/cardume/backup/* /var/lib/cardume/boot-test";
    eventually("the test has cleaned up", || cluster.run("node01", list).stdout.is_empty());
}

#[test]
fn a_schedule_boots_a_backup_and_keeps_the_result_with_a_picture() {
    let cluster = with_empty_guest();
    cluster.ok("node01", &format!("{ADD_STOPPED} vm1"));
    let is_open = || cluster.ok("node01", "cardume cluster checklist").contains("--boot-test-every");
    assert!(is_open());
    cluster.ok("node01", "cardume backup schedule set --every 1d --boot-test-every 1w nightly vm1");
    eventually("the backup is tested", || last_test(&cluster, "node01", "vm1").is_some());
    let passed = last_test(&cluster, "node01", "vm1").unwrap();
    assert_eq!(passed.verdict, BootVerdict::Passed, "{passed:?}");
    assert_has_picture(&cluster, "node01", "vm1");
    assert!(!is_open());

    cluster.fails("cardume backup verify --boot --timeout 2 empty", &["was not seen to boot", "backup picture"]);
    assert!(cluster.run("node01", "cardume status --json").stdout.contains("boot_test_failed"));
    wait_until_nothing_is_left(&cluster);

    let token = cluster.ok(
        "node01",
        "cardume user add --role none --no-password ana >/dev/null && \
         cardume user grant --role read --instance vm1 ana >/dev/null && cardume token create ana ci",
    );
    let get = |path: &str| {
        let curl = format!("curl -sSk --noproxy '*' -H 'Authorization: Bearer {}'", token.trim());
        cluster.ok("node01", &format!("{curl} https://node01:5080/2/{path}"))
    };
    let listed = get("backups/boot-tests");
    assert!(listed.contains("vm1") && !listed.contains("empty"), "{listed}");
    assert!(!get("instances/vm1/boot-test-picture").contains("iVBOR"));
    cluster.ok("node01", "cardume user grant --role read --console --instance vm1 ana");
    assert!(get("instances/vm1/boot-test-picture").contains("iVBOR"));
    assert!(!get("instances/empty/boot-test-picture").contains("iVBOR"));
}

#[test]
fn a_test_makes_way_for_a_guest_and_then_has_no_result() {
    let cluster = with_empty_guest();
    cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 --no-start urgent"));
    let (job, pid) = start_long_test(&cluster);
    cluster.ok("node01", "cardume instance startup urgent");
    cluster.wait_for_jobs("node01");
    assert!(cluster.ok("node01", &format!("cardume job info {job}")).contains("made way for a guest"));
    wait_until_nothing_is_left(&cluster);
    cluster.ok("node01", &format!("test ! -e /proc/{pid}"));
    assert_eq!(last_test(&cluster, "node01", "empty"), None);
}

mod long {
    use super::*;

    #[test]
    fn a_killed_test_leaves_nothing_and_only_the_last_pictures_stay() {
        let cluster = with_empty_guest();
        let (job, _) = start_long_test(&cluster);
        cluster.ok("node01", &format!("cardume job cancel --kill {job}"));
        cluster.wait_for_jobs("node01");
        wait_until_nothing_is_left(&cluster);
        assert_eq!(last_test(&cluster, "node01", "empty"), None);
        for _ in 0..4 {
            cluster.fails("cardume backup verify --boot --timeout 1 empty", &["was not seen to boot"]);
        }
        assert_eq!(cluster.ok("node01", "ls /var/lib/cardume/boot-test-pictures | wc -l").trim(), "2");
    }

    #[test]
    fn a_backup_with_uefi_variables_and_a_tpm_starts() {
        let cluster = with_empty_guest();
        cluster.ok("node01", "cardume instance modify -H firmware=uefi,tpm=true,kernel_path=,initrd_path= empty");
        cluster.ok("node01", "cardume backup run empty");
        cluster.fails("cardume backup verify --boot --timeout 20 empty", &["nothing was written"]);
        assert_has_picture(&cluster, "node01", "empty");
        wait_until_nothing_is_left(&cluster);
    }

    #[test]
    fn damaged_data_fails_a_test() {
        let cluster = formed(1, false);
        add_target(&cluster, &format!("{SHARED}/repository"));
        cluster.ok("node01", &format!("{ADD_STOPPED} vm1 && cardume backup run vm1"));
        let largest = format!("$(ls -S {SHARED}/repository/data/*/* | head -1)");
        // The configuration is at an end of the pack, and has to stay readable.
        let middle = "dd if=/dev/zero of=$f bs=4k seek=4 count=$(($(stat -c%s $f) / 4096 - 12)) conv=notrunc";
        cluster.ok("node01", &format!("f={largest}; {middle}"));
        cluster.fails("cardume backup verify --boot vm1", &["a part of the backup is unreadable"]);
        assert_eq!(last_test(&cluster, "node01", "vm1").unwrap().verdict, BootVerdict::Failed);
    }
}
