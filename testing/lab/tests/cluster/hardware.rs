//! Virtual hardware, as seen by guests and VNC clients.

use crate::support::*;

/// Runs a command in vm1 and returns its output.
fn run_in_guest(cluster: &Cluster, line: &str) -> String {
    cluster.in_console("node01", "vm1", &format!("echo answer-$((40+2)); {line}"), "answer-42")
}

/// Waits for the guest's NIC with this MAC address and assigns it an IP address.
pub fn configure(cluster: &Cluster, mac: &str, address: &str) {
    let find =
        format!("until f=$(grep -l {mac} /sys/class/net/*/address); do sleep 0.1; done; d=$(basename ${{f%/*}})");
    run_in_guest(cluster, &format!("{find}; ip link set $d up; ip address add {address}/24 dev $d"));
}

/// Returns a script that waits in the guest for a disk of this size and stores its path in `$d`.
fn wait_for_disk(mib: u64) -> String {
    format!("until f=$(grep -lx {} /sys/block/vd*/size); do sleep 0.1; done; d=/dev/$(basename ${{f%/*}})", mib << 11)
}

#[track_caller]
pub fn hotplug(cluster: &Cluster, change: &str) {
    let output = cluster.ok("node01", &format!("gnt-instance modify {change} vm1"));
    assert!(output.contains("hotplug -> done"), "{output}");
}

/// Lists the status files of the guests' QEMUs, without that of a start trial.
const STATUS_FILES: &str = "grep -ls '[g]uest=' /proc/[0-9]*/cmdline | sed s/cmdline/status/";

#[test]
fn by_default_each_run_has_its_own_uid_and_a_chosen_model_stays() {
    let cluster = formed(2, false);
    let ok = |line: &str| cluster.ok("node01", line);
    let users = |node| {
        let line = format!("{STATUS_FILES} | xargs sed -n 's/^Uid:.//p' | cut -f1 | sort -nu");
        // A start trial may have held any of the first UIDs of the range.
        let name =
            |uid: &str| if uid.len() == 10 && uid.starts_with("190000000") { "own ".into() } else { format!("{uid} ") };
        cluster.ok(node, &line).lines().map(name).collect::<String>()
    };
    let add = "gnt-instance add -t drbd -s 4m -o none --no-install --no-nics --no-start -n node01:node02 -B memory=64";
    ok(&format!("{add} -H kvm:kernel_path= vm1 && {add} -H kvm:kernel_path=,security_model=none vm2"));
    ok(&format!("{add} -H kvm:kernel_path= vm3 && gnt-instance startup --force-multiple vm1 vm2 vm3"));
    assert_eq!(users("node01"), "64777 own own ");

    // vm2 is now like a guest that was started before the upgrade.
    ok("gnt-instance modify -H security_model=default vm2 && gnt-instance migrate -f vm2");
    assert_eq!(users("node02"), "own ");

    let own_files = "mkdir /run/own && cd /run/own && truncate -s 1M a.iso b.iso && truncate -s 128K bios.fd && \
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca -keyout ca.key -out ca-cert.pem && \
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=vnc -CA ca-cert.pem -CAkey ca.key \
        -addext basicConstraints=CA:false -keyout server-key.pem -out server-cert.pem && chown 64777 * && chmod 600 *";
    for node in ["node01", "node02"] {
        cluster.ok(node, own_files);
    }
    let files = "cdrom_image_path=/run/own/a.iso,uefi_firmware_path=/run/own/bios.fd,\
                 vnc_bind_address=127.0.0.1,vnc_tls=true,vnc_x509_path=/run/own";
    ok(&format!("gnt-instance shutdown --timeout=0 vm3 && gnt-instance modify -H {files} vm3"));
    ok("gnt-instance startup --paused vm3");
    assert_eq!(users("node01"), "own own ");
    let changed = ok("gnt-instance modify -H cdrom_image_path=/run/own/b.iso vm3");
    assert!(ok("ls -l /proc/[0-9]*/fd 2>/dev/null; true").contains("/run/own/b.iso"), "{changed}");
}

#[test]
fn each_guest_gets_a_uid_until_the_pool_is_exhausted() {
    let cluster = formed(1, false);
    let ok = |line: &str| cluster.ok("node01", line);
    let users = || ok(&format!("{STATUS_FILES} | xargs sed -n 's/^Uid:.//p' | cut -f1 | sort"));
    let add = "gnt-instance add -t diskless -o none --no-install --no-nics -H kvm:security_model=pool -n node01";
    cluster.fails(&format!("{add} vm1"), &["--uid-pool"]);
    cluster.refused("node01", "gnt-cluster modify --uid-pool=0-9", 2, &["not a range of user ids"]);
    ok("gnt-cluster modify --uid-pool=4000-4001 && gnt-cluster modify --add-uids=4002 --remove-uids=4001");
    assert!(ok("gnt-cluster info").contains("uid pool: 4000, 4002"));
    ok(&format!("{add} vm1 && {add} vm2 && {add} vm3 && gnt-instance startup --paused --force-multiple vm1 vm2"));
    assert_eq!(users(), "4000\n4002\n");
    cluster.fails("gnt-instance startup --paused vm3", &["all user ids of the pool are in use"]);
    ok("gnt-instance shutdown --timeout=0 vm1 && gnt-instance startup --paused vm3");
    assert_eq!(users(), "4000\n4002\n");
}

mod long {
    use super::*;

    #[test]
    fn hotplugged_devices_survive_migration_despite_configuration_changes() {
        let cluster = formed(2, false);
        let ok = |line: &str| cluster.ok("node01", line);
        let plug = |change: &str| hotplug(&cluster, &format!("--net {change}"));
        let reaches = |node, address| cluster.run(node, &format!("ping -c1 -W1 {address}")).status.success();
        let machine = "kvm:security_model=user,security_domain=games,cpu_mask=0,cpu_sockets=4,cpu_max=4,virtio_net_queues=2,vnc_bind_address=127.0.0.1,kvm_extra='-smbios type=1\\,serial=ours'";
        ok(&format!("{ADD_MIRRORED},vcpus=2 -H {machine} -n node01:node02 --net 0:ip=10.0.0.10 vm1"));
        let seen = run_in_guest(
            &cluster,
            "KEPT=remembered; grep physical.id /proc/cpuinfo; cat /sys/class/dmi/id/product_serial",
        );
        assert!(seen.contains(": 1") && seen.contains("ours"), "{seen}");
        let process = ok(&format!("cat $({STATUS_FILES})"));
        assert!(process.contains("Uid:\t5\t") && process.contains("Cpus_allowed_list:\t0\n"), "{process}");

        let bridge =
            "ip link add br7 up type bridge && ip address add 10.7.0.1/24 dev br7 && ip address add 10.8.0.1/32 dev lo";
        ok(bridge);
        for (nic, why) in [
            ("link=br7", "'node02': Missing bridges br7"),
            ("vlan=7", "vlan_filtering"),
            ("mode=routed", "needs an IPv4 address"),
        ] {
            cluster.fails(&format!("gnt-instance modify --net add:{nic} vm1"), &[why]);
        }
        cluster.ok("node02", bridge);
        plug("add:mac=aa:00:00:00:00:07");
        configure(&cluster, "aa:00:00:00:00:07", "10.7.0.2");
        assert!(!reaches("node01", "10.7.0.2"));
        plug("1:link=br7");
        plug("add:mac=aa:00:00:00:00:08,mode=routed,link=main,ip=10.8.0.2");
        configure(&cluster, "aa:00:00:00:00:08", "10.8.0.2");
        // The other NICs keep their PCI slots, which differ from those after a restart.
        plug("0:remove");
        assert!(!run_in_guest(&cluster, "ls /sys/class/net").contains("eth0"));
        let is_on = |node| {
            eventually("it is bridged and routed", || {
                reaches(node, "10.7.0.2") && reaches(node, "-I 10.8.0.1 10.8.0.2")
            })
        };
        is_on("node01");
        assert!(run_in_guest(&cluster, "ls /sys/class/net/eth1/queues").contains("rx-1"));

        hotplug(&cluster, "--disk add:size=8m --disk add:size=16m -B vcpus=3");
        run_in_guest(&cluster, "until echo 1 >/sys/devices/system/cpu/cpu2/online; do sleep 0.1; done");
        run_in_guest(&cluster, &format!("{}; echo precious | dd of=$d conv=fsync", wait_for_disk(16)));
        cluster.fails("gnt-instance modify --no-hotplug --disk 1:remove vm1", &["is running"]);
        // Removing the grown disk closes its second connection too, and the other's slot no longer matches its index.
        ok("gnt-instance grow-disk vm1 1 4m");
        hotplug(&cluster, "--disk 1:remove");
        ok("gnt-instance grow-disk vm1 1 8m");
        cluster.at("node01").kill_daemon().unwrap();
        cluster.wait_for_master("node01");

        ok(
            "gnt-instance modify --no-hotplug --disk 0:add,size=4m --net add -H nic_type=e1000,vnc_bind_address=,migration_caps=auto-converge,migration_bandwidth=20 vm1",
        );
        for (from, to) in [("node01", "node02"), ("node02", "node01")] {
            let output = ok("gnt-instance migrate -f vm1");
            // Load on the host can only slow the transfer, so the bandwidth limit must hold.
            let (before, after) = output.split_once(" MiB of memory sent in ").unwrap();
            let [mib, seconds] =
                [before.rsplit(' ').next(), after.split(' ').next()].map(|it| it.unwrap().parse::<f64>().unwrap());
            assert!(mib < 20.0 * (seconds + 0.5), "{output}");
            is_on(to);
            assert!(!cluster.ok(from, "ip route").contains("10.8.0.2"));
        }
        let read = "$(dd if=$d bs=4k count=1 iflag=direct status=none | head -n1)";
        let seen = run_in_guest(
            &cluster,
            &format!("{}; echo $KEPT $(grep -c ^proc /proc/cpuinfo) $(ls /dev/vd? | wc -l) {read}", wait_for_disk(24)),
        );
        assert!(seen.contains("remembered 3 2 precious"), "{seen}");
        assert_eq!(cluster.table("node01", "instance", "oper_vcpus"), [["3"]]);
        cluster.assert_healthy("node01");
        cluster.stop_and_compare("node01", "vm1");
    }

    /// Returns the limits of vm1 on a node: those of its disks from QEMU, and those of its NICs from the kernel.
    fn limits(cluster: &Cluster, node: &str) -> (Vec<[u64; 2]>, Vec<String>) {
        const QUERY: &str = r#"
import glob, json, socket
qmp = socket.socket(socket.AF_UNIX)
qmp.connect(glob.glob("/run/cardume/kvm/*/qmp2.sock")[0])
qmp.sendall(b'{"execute": "qmp_capabilities"}{"execute": "query-block", "id": 1}')
devices = next(it for it in map(json.loads, qmp.makefile()) if "id" in it)["return"]
print([[it["inserted"]["bps"], it["inserted"]["iops"]] for it in devices if not it["removable"]])
"#;
        let disks = cluster.at(node).command(["/usr/bin/python3", "-"]).input(QUERY).output().unwrap();
        let shown = cluster.ok(node, "tc qdisc show");
        let bucket = |line: &str| {
            let after = |word: &str| line.split(word).nth(1)?.split(' ').next();
            line.starts_with("qdisc tbf").then_some(format!("{} {}", after(" dev ")?.get(..3)?, after(" rate ")?))
        };
        let mut nics: Vec<String> = shown.lines().filter_map(bucket).collect();
        nics.sort();
        (serde_json::from_str(&disks.stdout).expect(&disks.stderr), nics)
    }

    #[test]
    fn q35_has_hotplug_and_limits_survive_migration_and_takeover() {
        let cluster = formed_for_failover(2, true);
        let ok = |line: &str| cluster.ok("node01", line);
        let machine = "kvm:chipset=q35,disk_iops=900,net_bandwidth_in=30";
        ok(&format!("{ADD_MIRRORED} -H {machine} -n node01:node02 --net 0:ip=10.0.0.10 vm1"));
        assert!(cluster.table("node01", "instance", "hv/machine_version")[0][0].starts_with("pc-q35-"));
        // The vendor and device IDs of virtio-rng.
        let seen = run_in_guest(&cluster, "KEPT=remembered; cat /sys/class/dmi/id/product_name /proc/bus/pci/devices");
        assert!(seen.contains("Q35") && seen.contains("1af41005"), "{seen}");
        assert_eq!(limits(&cluster, "node01"), (vec![[0, 900]], vec!["gnt 30Mbit".to_owned()]));

        cluster.fails("gnt-instance modify -H disk_type=ide vm1", &["no IDE controller"]);
        hotplug(&cluster, "-H disk_bandwidth=40,net_bandwidth_in=default,net_bandwidth_out=20");
        hotplug(&cluster, "--disk add:size=8m --disk add:size=16m --net add:mac=aa:00:00:00:00:07 --net add");
        configure(&cluster, "aa:00:00:00:00:07", "10.7.0.2");
        run_in_guest(&cluster, &format!("{}; echo precious | dd of=$d conv=fsync", wait_for_disk(16)));
        hotplug(&cluster, "--disk 1:remove --net 2:remove");
        ok("gnt-instance grow-disk vm1 1 8m");
        let expected = (vec![[40 << 20, 900]; 2], vec!["gno 20Mbit".to_owned(); 2]);
        assert_eq!(limits(&cluster, "node01"), expected);

        cluster.wait_for_sync("node01");
        ok("gnt-instance migrate -f vm1");
        assert_eq!(limits(&cluster, "node02"), expected);
        eventually("the source has no interface of the guest", || !ok("ip link").contains(": gn"));
        let read = "$(dd if=$d bs=4k count=1 iflag=direct status=none | head -n1)";
        let seen = run_in_guest(&cluster, &format!("{}; echo $KEPT {read}", wait_for_disk(24)));
        assert!(seen.contains("remembered precious"), "{seen}");

        cluster.wait_for_sync("node01");
        cluster.kill("node02").unwrap();
        eventually("it is taken over", || cluster.guests("node01") == ["vm1"]);
        eventually("it answers", || cluster.run("node01", "ping -c1 -W1 10.0.0.10").status.success());
        assert_eq!(limits(&cluster, "node01"), expected);
    }

    #[test]
    fn a_windows_machine_starts_and_migrates() {
        let cluster = formed(2, false);
        let ok = |line: &str| cluster.ok("node01", line);
        let add = "gnt-instance add -t drbd -s 16m --no-install --no-name-check --no-ip-check -B memory=256";
        let output = ok(&format!("{add} -H kvm:guest_os=windows -n node01:node02 vm1 2>&1"));
        assert!(output.contains("Windows 11 needs more") && output.contains("-B vcpus=2"), "{output}");
        let shown = cluster.table("node01", "instance", "hv/chipset,hv/disk_type,hv/nic_type,hv/firmware");
        assert_eq!(shown, [["q35", "sata", "e1000e", "uefi"]]);
        ok("gnt-instance startup vm1");
        // The firmware names the disk when it fails to boot from it.
        let mut console = cluster.at("node01").command(["gnt-instance", "console", "vm1"]).pty().unwrap();
        console.read_until("QEMU HARDDISK", WAIT_TIMEOUT).unwrap();
        cluster.wait_for_sync("node01");
        ok("gnt-instance migrate -f vm1");
        assert_eq!(cluster.table("node01", "instance", "pnode,status"), [["node02", "running"]]);
    }

    #[test]
    fn uefi_boots_the_cd_first_and_vnc_requires_credentials() {
        let cluster = formed(1, false);
        let ok = |line: &str| cluster.ok("node01", line);
        let view = |how: &str| {
            let port = &cluster.table("node01", "instance", "network_port")[0][0];
            let viewer = cluster.at("node01").command(["sh", "-c", &format!("/usr/bin/python3 - {port} {how}")]);
            let seen = viewer.input(include_str!("../viewer.py")).output().unwrap();
            seen.stdout + &seen.stderr
        };
        ok(include_str!("vnc.sh"));
        let vnc =
            "vnc_bind_address=0.0.0.0,vnc_password_file=/run/vnc/password,vnc_tls,vnc_x509_path=/run/vnc,keymap=pt";
        ok(&format!(
            "gnt-instance add -t file -s 16m -o none --no-install --no-start -B memory=256 -H kvm:kernel_path=,{vnc} -n node01 vm1"
        ));
        for (disk, seen_as) in [("ide", "QEMU HARDDISK"), ("scsi-hd", "Scsi(0x0,0x0)")] {
            let once = format!("boot_order=cdrom,cdrom_image_path=/run/vnc/empty.iso,disk_type={disk},disk_aio=native");
            let verifies = disk == "ide";
            let once = format!("{once},vnc_x509_verify={verifies}");
            ok(&format!("gnt-instance startup -H {once},uefi_firmware_path=/usr/share/ovmf/OVMF.fd vm1"));
            // The firmware prints the boot devices in the order in which it tries them.
            let mut console = cluster.at("node01").command(["gnt-instance", "console", "vm1"]).pty().unwrap();
            console.read_until("QEMU DVD-ROM", WAIT_TIMEOUT).unwrap();
            console.read_until(seen_as, WAIT_TIMEOUT).unwrap();
            assert_eq!([view("sesame certified"), view("barley certified")], ["QEMU (vm1)\n", "refused\n"]);
            assert_eq!(view("sesame") == "QEMU (vm1)\n", !verifies);
            let added = ok("gnt-instance modify --disk add:size=8m vm1");
            assert_eq!(added.contains("hotplug -> done"), disk != "ide", "{added}");
            if disk == "ide" {
                cluster.fails("gnt-instance modify --disk 0:remove vm1", &["can't be plugged in or out"]);
            }
            hotplug(&cluster, "--disk 1:remove");
            assert_eq!(cluster.table("node01", "instance", "disk.sizes"), [["16"]]);
            assert!(!ok("ls -l /proc/[0-9]*/fd; ls -R /srv/ganeti/file-storage").contains(".disk1"));
            ok("gnt-instance shutdown --timeout=0 vm1");
        }
    }
}
