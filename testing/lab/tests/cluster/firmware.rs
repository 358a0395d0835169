//! UEFI variables, Secure Boot and the TPM, as OVMF and its shell see them.

mod long {
    use lab::Pty;

    use crate::support::*;

    const ADD_UEFI: &str = "gnt-instance add -s 16m -o none --no-install --no-start --no-nics -B memory=256";
    /// The loaders of Debian's netboot installer.
    const LOADERS: &str = "/usr/lib/debian-installer/images/*/amd64/text/debian-installer/amd64";

    /// The TPM's registers for a command, and to start it.
    const TPM_BUFFER: usize = 0xfed4_0080;
    const TPM_START: &str = "fed4004c";
    /// Commands on the owner's NV index 0x01000001, which has four bytes.
    const DEFINE: &str = "80020000002d0000012a40000001000000094000000900000000000000000e01000001000b0002000200000004";
    const WRITE: &str = "800200000027000001374000000101000001000000094000000900000000000004";
    const READ: &str = "8002000000230000014e40000001010000010000000940000009000000000000040000";

    /// Runs a script on node01, with the path of vm1's first disk in `$disk`.
    fn on_disk(cluster: &Cluster, script: &str) {
        let disk = "disk=$(gnt-instance activate-disks vm1 | sed -n 's|.*:disk/0:||p')";
        let tools = "export PATH=$PATH:/usr/sbin MTOOLS_SKIP_CHECK=1";
        cluster.ok("node01", &format!("set -e; {tools}; {disk}; {script}; gnt-instance deactivate-disks vm1"));
    }

    fn console(cluster: &Cluster, node: &str) -> Pty {
        eventually("vm1 runs there", || {
            cluster.nodes_running("vm1") == [node] && cluster.status_of(node, "vm1").as_deref() == Some("running")
        });
        cluster.at(node).command(["gnt-instance", "console", "vm1"]).pty().unwrap()
    }

    /// Returns the names of the processes on a node that serve a guest's firmware.
    fn processes(cluster: &Cluster, node: &str) -> String {
        cluster.run(node, "cat /proc/[0-9]*/comm | grep -x -e firmware-helper -e swtpm | sort | xargs").stdout
    }

    /// The UEFI shell of vm1.
    struct Shell(Pty);

    impl Shell {
        fn after_boot(cluster: &Cluster, node: &str) -> Shell {
            let mut console = console(cluster, node);
            console.read_until("Shell> ", WAIT_TIMEOUT).unwrap();
            Shell(console)
        }

        /// Attaches to a running shell, and skips its earlier output. `word` must not occur in that.
        fn again(cluster: &Cluster, node: &str, word: &str) -> Shell {
            let mut console = console(cluster, node);
            // The shell joins the two words with one space, which tells its output from the echo of the input.
            console.write(format!("echo was  {word}").as_bytes()).unwrap();
            // The terminal turns Enter into a line feed until it is raw, which it is when the guest's output arrives.
            console.read_until("\x1b[", WAIT_TIMEOUT).unwrap();
            console.write(b"\r").unwrap();
            console.read_until(&format!("was {word}"), WAIT_TIMEOUT).unwrap();
            console.read_until("Shell> ", WAIT_TIMEOUT).unwrap();
            Shell(console)
        }

        fn run(&mut self, line: &str) -> String {
            self.0.write(format!("{line}\r").as_bytes()).unwrap();
            self.0.read_until("Shell> ", WAIT_TIMEOUT).unwrap()
        }

        /// Executes a TPM command, which must succeed, and returns bytes 16 to 19 of the response.
        fn tpm(&mut self, command: &str) -> u32 {
            let mut bytes = frozen::unhex(command);
            bytes.resize(bytes.len().next_multiple_of(8), 0);
            for (index, word) in bytes.chunks(8).enumerate() {
                let word = u64::from_le_bytes(word.try_into().unwrap());
                self.run(&format!("mm {:x} {word:x} -w 8 -n", TPM_BUFFER + 8 * index));
            }
            self.run(&format!("mm {TPM_START} 1 -w 4 -n"));
            eventually("the TPM responds", || self.peek(TPM_START) == 0);
            assert_eq!(self.peek(&format!("{:x}", TPM_BUFFER + 8)) >> 16, 0, "the response code of {command}");
            self.peek(&format!("{:x}", TPM_BUFFER + 16))
        }

        /// Reads four bytes of memory, in the TPM's byte order.
        fn peek(&mut self, address: &str) -> u32 {
            let output = self.run(&format!("mm {address} -w 4 -n"));
            let (_, value) = output.rsplit_once("0x").unwrap_or_else(|| panic!("{output}"));
            u32::from_str_radix(&value[..8], 16).unwrap().swap_bytes()
        }

        /// Adds a boot entry and writes the NV index, both with this number.
        fn record(&mut self, number: u32) {
            self.tpm(&format!("{WRITE}{number:08x}0000"));
            let output = self.run(&format!("bcfg boot add 1 fs0:\\{number}.efi Entry{number}"));
            assert!(output.contains("Add Boot"), "{output}");
        }

        /// Asserts that the records up to this number are there.
        #[track_caller]
        fn assert_recorded(&mut self, last: u32) {
            assert_eq!(self.tpm(READ), last);
            let entries = self.run("bcfg boot dump");
            assert!((1..=last).all(|number| entries.contains(&format!("Entry{number}"))), "{entries}");
        }
    }

    #[test]
    fn boot_entries_and_the_tpm_survive_migration_a_daemon_restart_takeover_and_power_loss() {
        let cluster = formed_with_faulty_disks(2, true);
        assert_state_survives(&cluster, "-t drbd -n node01:node02");
        cluster.stop_and_compare("node01", "vm1");
        cluster.assert_healthy("node01");
    }

    #[test]
    fn boot_entries_and_the_tpm_survive_the_same_on_ceph() {
        let cluster = crate::ceph::formed_beside_ceph(2, 1);
        cluster.add_ceph_pool().unwrap();
        assert_state_survives(&cluster, "-t rbd -n node01");
    }

    fn assert_state_survives(cluster: &Cluster, storage: &str) {
        let machine = "kvm:kernel_path=,firmware=uefi,tpm=true";
        cluster.ok("node01", &format!("{ADD_UEFI} {storage} -H {machine} vm1"));
        on_disk(cluster, "mkfs.vfat $disk; for n in 1 2 3; do mcopy -i $disk /etc/passwd ::$n.efi; done");
        cluster.ok("node01", "gnt-instance startup vm1");
        let mut shell = Shell::after_boot(cluster, "node01");
        shell.tpm(DEFINE);
        shell.record(1);
        assert_eq!(processes(cluster, "node01"), "firmware-helper swtpm\n");

        cluster.ok("node01", "gnt-instance migrate -f vm1");
        eventually("the source's processes have exited", || processes(cluster, "node01") == "\n");
        let mut shell = Shell::again(cluster, "node02", "migrated");
        shell.assert_recorded(1);
        // Both disks now have a connection that the restart breaks.
        shell.tpm(&format!("{WRITE}000000ff0000"));
        cluster.at("node02").kill_daemon().unwrap();
        cluster.at("node02").kill_disks().unwrap();
        cluster.wait_for_master("node02");
        cluster.wait_for_sync("node02");
        Shell::again(cluster, "node02", "restarted").record(2);

        cluster.kill("node02").unwrap();
        let mut shell = Shell::after_boot(cluster, "node01");
        shell.assert_recorded(2);

        // Only node01 has these writes, and it loses what it has not synced.
        shell.record(3);
        cluster.kill("node01").unwrap();
        cluster.start("node01").unwrap();
        Shell::after_boot(cluster, "node01").assert_recorded(3);

        cluster.start("node02").unwrap();
        cluster.wait_for_sync("node01");
        cluster.ok("node01", "gnt-instance shutdown --timeout=0 vm1");
        eventually("the run's processes have exited", || processes(cluster, "node01") == "\n");
    }

    #[test]
    fn secure_boot_runs_only_a_signed_loader_and_damaged_state_is_not_replaced() {
        let cluster = formed(1, false);
        let ok = |line: &str| cluster.ok("node01", line);
        ok(&format!("{ADD_UEFI} -t file -H kvm:kernel_path=,secure_boot=true -n node01 vm1"));
        cluster.fails("gnt-instance modify -H firmware=bios vm1", &["secure_boot=true needs firmware=uefi"]);
        cluster.fails("gnt-instance startup -H tpm=true vm1", &["no state disk for the state of the TPM"]);
        ok("gnt-instance modify -H tpm=true vm1");
        let shim = "::EFI/BOOT/BOOTX64.EFI";
        let alter =
            format!("cp {LOADERS}/bootnetx64.efi /run/shim; printf altered | dd of=/run/shim seek=400 conv=notrunc");
        let format =
            format!("mkfs.vfat $disk; mmd -i $disk ::EFI ::EFI/BOOT; mcopy -i $disk {LOADERS}/grubx64.efi ::EFI/BOOT");
        on_disk(&cluster, &format!("{alter}; {format}; mcopy -i $disk /run/shim {shim}"));
        ok("gnt-instance startup vm1");
        console(&cluster, "node01").read_until("Access Denied", WAIT_TIMEOUT).unwrap();
        ok("gnt-instance shutdown --timeout=0 vm1");

        on_disk(&cluster, &format!("mcopy -o -i $disk {LOADERS}/bootnetx64.efi {shim}"));
        ok("gnt-instance startup vm1");
        console(&cluster, "node01").read_until("Welcome to GRUB", WAIT_TIMEOUT).unwrap();

        // A guest does not continue without the process that stores its variables.
        let pids =
            |name: &str| cluster.run("node01", &format!("grep -l ^{name} /proc/[0-9]*/comm | cut -d/ -f3")).stdout;
        let (qemu, helper) = (pids("qemu"), pids("firmware-helper"));
        ok(&format!("kill -9 {helper}"));
        eventually("the guest is restarted", || ![qemu.as_str(), ""].contains(&pids("qemu").as_str()));
        ok("gnt-instance shutdown --timeout=0 vm1");
        eventually("the run's processes have exited", || processes(&cluster, "node01") == "\n");

        ok("yes | head -c 1M | dd of=$(echo /srv/ganeti/file-storage/vm1/*.disk2) conv=notrunc");
        cluster.fails("gnt-instance startup vm1", &["TPM: the state disk is damaged"]);
        ok("gnt-instance shutdown --timeout=0 vm1 && gnt-instance modify --disk 2:remove vm1");
        ok("gnt-instance startup --paused vm1");
        assert_eq!(processes(&cluster, "node01"), "firmware-helper swtpm\n");
    }
}
