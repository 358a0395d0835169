//! `docs/start.md` from the package's files to a Debian guest, whose database then survives a migration and a power failure.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use lab::Running;
use tempfile::TempDir;

use crate::support::*;

/// How long Debian may take to boot under emulation, on a busy machine.
pub const BOOT_TIMEOUT: Duration = Duration::from_secs(900);

/// The rows that must be committed before and after the migration.
const ROWS: usize = 200;

/// A DHCP server that hands out 10.0.0.200 to 10.0.0.209, and neither a gateway nor a name server.
const DHCP_SERVER: &str = "dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file= --log-facility=- \
    --leasefile-ro --port=0 --no-ping --dhcp-range=10.0.0.200,10.0.0.209 --dhcp-option=3 --dhcp-option=6";

/// Packs the binaries under test, unpacks the package in `dir`, and returns the path of its `cardume`.
fn unpack_package(dir: &Path) -> PathBuf {
    let run = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let xtask = lab::built_program("xtask");
    let printed =
        run(Command::new(xtask).args(["deb", "--uncompressed", "--program"]).arg(binary()).arg("--output").arg(dir));
    run(Command::new("dpkg-deb").args(["--extract", printed.lines().last().unwrap()]).arg(dir.join("package")));
    dir.join("package/usr/bin/cardume")
}

/// The guest web1, as seen from the lab's client.
struct Guest<'a> {
    cluster: &'a Cluster,
    address: Ipv4Addr,
    /// The directory with the SSH key and the known hosts.
    home: &'a Path,
}

impl Guest<'_> {
    /// Returns the shell line that runs `line` in the guest. It fails if the guest's host key has changed.
    fn ssh_line(&self, line: &str) -> String {
        let (dir, address) = (self.home.join(".ssh"), self.address);
        format!(
            "ssh -F none -i {0}/id_ed25519 -o UserKnownHostsFile={0}/known_hosts -o StrictHostKeyChecking=accept-new \
             -o BatchMode=yes -o ConnectTimeout=60 debian@{address} '{line}'",
            dir.display()
        )
    }

    /// Runs a shell command, which has no single quotes, and returns its output.
    #[track_caller]
    fn ssh(&self, line: &str) -> String {
        self.on_client(&self.ssh_line(line)).unwrap_or_else(|error| panic!("'{line}' in the guest: {error}"))
    }

    fn psql(&self) -> String {
        format!(
            "psql -XqAt -v ON_ERROR_STOP=1 'host={} user=postgres connect_timeout=30 sslmode=disable'",
            self.address
        )
    }

    fn sql(&self, statement: &str) -> Result<String, String> {
        self.on_client(&format!("{} -c '{statement}'", self.psql()))
    }

    fn on_client(&self, line: &str) -> Result<String, String> {
        let output = self.cluster.client().unwrap().exec(["sh", "-c", line]).unwrap();
        if output.status.success() { Ok(output.stdout.trim().to_owned()) } else { Err(output.stdout + &output.stderr) }
    }

    /// Waits until the database and sshd answer.
    fn wait_for_boot(&self) {
        let deadline = Instant::now() + BOOT_TIMEOUT;
        while let Err(error) = self.sql("SELECT 1").and_then(|_| self.on_client(&self.ssh_line("true"))) {
            assert!(Instant::now() < deadline, "the guest has not booted within {BOOT_TIMEOUT:?}: {error}");
            std::thread::sleep(Duration::from_secs(2));
        }
    }

    /// Starts to insert numbered rows on one connection, each in a transaction of its own. Yields a row's number once it is
    /// committed.
    fn start_inserting(&self) -> (Running, Receiver<u64>) {
        let script = "CREATE TABLE numbers (n bigserial PRIMARY KEY);\n\
                      INSERT INTO numbers DEFAULT VALUES RETURNING n \\watch 0.01\n";
        let client = self.cluster.client().unwrap();
        let mut psql = client.command(["sh", "-c", &self.psql()]).input(script).spawn().unwrap();
        let lines = BufReader::new(psql.take_stdout().unwrap()).lines().map_while(Result::ok);
        let (sender, committed) = mpsc::channel();
        std::thread::spawn(move || lines.filter_map(|line| line.parse().ok()).try_for_each(|n| sender.send(n)));
        (psql, committed)
    }

    fn primary(&self) -> String {
        self.cluster.table("witness", "instance", "pnode")[0][0].clone()
    }
}

/// Returns the numbers that were committed so far, after waiting for [`ROWS`] more.
fn more_rows(committed: &Receiver<u64>) -> Vec<u64> {
    let mut rows: Vec<u64> = committed.try_iter().collect();
    rows.extend((0..ROWS).map(|_| committed.recv_timeout(WAIT_TIMEOUT).expect("a committed row")));
    rows
}

/// Creates the files that the page's `instance add` names, runs it, and returns the address that it prints.
fn create_guest(cluster: &Cluster, home: &Path, creation: &str) -> Ipv4Addr {
    let enter = format!("export HOME={}; cd", home.display());
    let image = test_image("debian12.qcow2");
    let prepare = format!("cp {image} . && mkdir .ssh && ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519");
    cluster.ok("node01", &format!("{enter} && {prepare} && cp .ssh/id_ed25519.pub .ssh/authorized_keys"));
    // An emulated guest may boot for longer than the command waits by default.
    let creation = creation.replacen("instance add", &format!("instance add --wait {}", BOOT_TIMEOUT.as_secs()), 1);
    let command = cluster.at("node01").command(["sh", "-c", &format!("{enter} && {creation}")]);
    let output = command.timeout(2 * BOOT_TIMEOUT).output().unwrap();
    let printed = output.stdout + &output.stderr;
    println!("{printed}");
    assert!(output.status.success());
    // Only what precedes the listing's header is from `instance add`.
    let printed = printed.split("Primary_node").next().unwrap();
    let words = printed.split(|it: char| !it.is_ascii_digit() && it != '.');
    let mut addresses = words.filter_map(|word| word.trim_end_matches('.').parse::<Ipv4Addr>().ok());
    addresses.find(|address| address.octets()[3] >= 200).expect("the address from DHCP")
}

/// Checks the real `qemu-ga` on a healthy cluster, and finally shuts the guest down through it.
fn check_guest_agent(guest: &Guest<'_>) {
    let cluster = guest.cluster;
    let field = |name: &str| cluster.table("witness", "instance", name)[0][0].clone();
    let wait_for_agent = || eventually("the agent answers", || field("guest_agent") == "running");
    wait_for_agent();
    eventually("the agent reports the address", || field("guest_ips") == guest.address.to_string());
    assert!(field("guest_os_name").starts_with("Debian GNU/Linux 12"));
    assert!(cluster.ok("witness", "cardume instance info web1").contains(&format!("IP addresses: {}", guest.address)));
    eventually("the agent reports the root file system", || field("guest_filesystems").contains("mount_point=/,"));

    // A commit waits for the thaw.
    cluster.ok("node01", "cardume instance freeze --duration=600 web1");
    assert_eq!(field("guest_agent"), "frozen");
    let insert = "INSERT INTO numbers DEFAULT VALUES";
    assert!(guest.on_client(&format!("timeout 10 {} -c '{insert}'", guest.psql())).is_err());
    cluster.ok("node01", "cardume instance thaw web1");
    guest.sql(insert).unwrap();

    // A snapshot freezes and thaws by itself.
    let taken = cluster.ok("node01", "cardume snapshot create --json web1 frozen");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&taken).unwrap()["frozen"], true, "{taken}");
    assert_eq!(field("guest_agent"), "running");
    guest.sql(insert).unwrap();
    cluster.ok("node01", "cardume snapshot remove -f web1 frozen");

    // The deadline outlives the daemon.
    let source = guest.primary();
    cluster.ok("node01", "cardume instance freeze --duration=10 web1");
    cluster.at(&source).kill_daemon().unwrap();
    cluster.wait_for_master(&source);
    eventually("the guest is thawed", || guest.sql(insert).is_ok());
    wait_for_agent();
    cluster.refused("node01", "cardume instance thaw web1", 1, &["has ended early"]);

    let set_clock_back = || guest.ssh("sudo date -s -1hour");
    let is_clock_right = || {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        guest.ssh("date +%s").parse::<u64>().unwrap().abs_diff(now) < 600
    };
    // A migration ends a freeze, and the clock is set after it.
    set_clock_back();
    assert!(!is_clock_right());
    cluster.wait_for_sync("witness");
    cluster.ok("node01", "cardume instance freeze --duration=3600 web1 && cardume instance migrate -f web1");
    wait_for_agent();
    assert!(is_clock_right());

    // So it is after the guard has paused the guest.
    set_clock_back();
    let (primary, others) = (guest.primary(), [source.as_str(), "witness"]);
    others.iter().for_each(|node| cluster.kill(node).unwrap());
    let is_paused = "grep -q '^State:.T' /proc/$(cut -d' ' -f1 /run/cardume/kvm/run-*/pid)/status";
    eventually("the guest is paused", || cluster.run(&primary, is_paused).status.success());
    others.iter().for_each(|node| cluster.start(node).unwrap());
    cluster.wait_for_master(&primary);
    cluster.wait_for_master("witness");
    eventually("the clock is set", is_clock_right);

    guest.ssh(
        "echo HandlePowerKey=ignore | sudo tee -a /etc/systemd/logind.conf; sudo systemctl try-restart systemd-logind",
    );
    wait_for_agent();
    let said = cluster.ok(&primary, "cardume instance shutdown --timeout=150 web1 2>&1");
    assert!(!said.contains("was killed"), "{said}");
}

#[test]
fn a_database_in_a_cloud_image_keeps_every_committed_row() {
    // Nodes have a private /tmp.
    let home = TempDir::with_prefix_in("cardume-home-", "/var/tmp").unwrap();
    let cluster = up_configured(2, true, |config| {
        config.binary = unpack_package(home.path());
        config.faulty_disks = true;
    });
    let _dhcp = cluster.client().unwrap().command(DHCP_SERVER.split_whitespace()).spawn().unwrap();
    let [creation, migration] = crate::getting_started::create_cluster(&cluster);

    let guest = Guest { cluster: &cluster, address: create_guest(&cluster, home.path(), &creation), home: home.path() };
    guest.wait_for_boot();
    assert_eq!(guest.ssh("cloud-init status --wait | tail -n 1"), "status: done");
    assert_eq!(guest.ssh("hostname"), "web1");
    let root_gib: u32 = guest.ssh("df -BG --output=size / | tail -n 1 | tr -dc 0-9").parse().unwrap();
    assert!((19..=20).contains(&root_gib), "the root file system has {root_gib} GiB");
    let identity = || guest.ssh("cat /var/lib/cloud/data/instance-id /proc/sys/kernel/random/boot_id");
    let first_identity = identity();
    // What the first boot wrote, such as the host key, must not be lost with the guest's page cache.
    guest.ssh("sync");

    let (psql, committed) = guest.start_inserting();
    let mut acknowledged = more_rows(&committed);
    let source = guest.primary();
    cluster.ok("node01", &migration);
    let target = other_node(&source);
    assert_eq!(guest.primary(), target);
    acknowledged.extend(more_rows(&committed));
    assert_eq!(identity(), first_identity);

    acknowledged.extend(more_rows(&committed));
    cluster.kill(target).unwrap();
    eventually("the guest is taken over", || cluster.nodes_running("web1") == [source.as_str()]);
    drop(psql);
    acknowledged.extend(committed);
    guest.wait_for_boot();
    let stored: BTreeSet<u64> =
        guest.sql("SELECT n FROM numbers").unwrap().lines().map(|line| line.parse().unwrap()).collect();
    let lost: Vec<_> = acknowledged.iter().filter(|number| !stored.contains(number)).collect();
    assert!(lost.is_empty(), "of {} acknowledged rows, these are lost: {lost:?}", acknowledged.len());
    println!("{} rows acknowledged, {} stored", acknowledged.len(), stored.len());

    let second_identity = identity();
    let [(instance_id, boot_id), (instance_id_now, boot_id_now)] =
        [&first_identity, &second_identity].map(|ids| ids.split_once('\n').unwrap());
    assert_eq!(instance_id_now, instance_id);
    assert_ne!(boot_id_now, boot_id);

    cluster.start(target).unwrap();
    cluster.wait_for_master(target);
    check_guest_agent(&guest);
}
