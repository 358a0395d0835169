//! Imports over SSH, from OpenSSH's server on the lab's client. Proxmox VE and ESXi are only their directory layouts,
//! with scripts in place of their commands; libvirt is real.

mod long;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use lab::CLIENT_ADDRESS;
use serde_json::{Value, json};

use crate::support::*;

pub const PASSWORD: &str = lab::Nas::PASSWORD;
/// Data between holes, and a second disk.
const MAKE_DATA: &str =
    "truncate -s 16m system.raw; head -c 1m /dev/urandom | dd of=system.raw bs=1M seek=3 conv=notrunc
    head -c 4m /dev/urandom >data.raw";

/// A machine runs while the file `/running/ID` exists.
const QM: &str = r#"#!/bin/sh
state() { [ -e /running/$1 ] && echo running || echo stopped; }
case $1 in
status) echo "status: $(state $2)" ;;
list)
    echo '      VMID NAME                 STATUS     MEM(MB)    BOOTDISK(GB) PID'
    for id in 100 101 102; do
        printf '%10s %-20s %-10s %-10s %12s 0\n' $id "$(sed -n 's/^name: //p' /etc/pve/qemu-server/$id.conf)" $(state $id) 128 0.02
    done ;;
*) exit 1 ;;
esac"#;
const PVESM: &str = r#"#!/bin/sh
case "$1 $2" in
'path local-lvm:'*) echo "/dev/pve/${2#*:}" ;;
'path local:'*) echo "/var/lib/vz/images/100/${2##*/}" ;;
'path ceph:'*) echo "rbd:pool/${2#*:}:conf=/etc/pve/ceph.conf" ;;
*) exit 1 ;;
esac"#;
/// A logical volume and a linked clone; a machine that runs, with a hostile name; one with a disk in Ceph.
const MAKE_PROXMOX: &str = r#"mkdir -p volumes running etc/pve/qemu-server var/lib/vz/images/100 var/lib/vz/images/900
    cp system.raw volumes/vm-100-disk-0; cp data.raw volumes/vm-102-disk-0
    qemu-img convert -O qcow2 data.raw var/lib/vz/images/900/base-900-disk-0.qcow2
    clone=var/lib/vz/images/100/vm-100-disk-1.qcow2
    qemu-img create -f qcow2 -F qcow2 -b ../900/base-900-disk-0.qcow2 $clone
    qemu-io -c 'write -P 7 1m 64k' $clone; qemu-img convert -O raw $clone clone.raw
    cd etc/pve/qemu-server
    printf '%s\n' 'name: web' 'memory: 128' 'virtio0: local-lvm:vm-100-disk-0,size=16M' \
        'virtio1: local:900/base-900-disk-0.qcow2/100/vm-100-disk-1.qcow2,size=4M' >100.conf
    printf 'name: <b>\033[2Jmail\nvirtio0: local-lvm:vm-102-disk-0\n' >101.conf; touch ../../../running/101
    printf '%s\n' 'name: db' 'memory: 128' 'virtio0: local-lvm:vm-102-disk-0' 'virtio1: ceph:vm-102-disk-1' >102.conf"#;

const VIM_CMD: &str = r#"#!/bin/sh
case "$1" in
vmsvc/getallvms)
    echo 'Vmid     Name                    File                       Guest OS       Version   Annotation'
    echo "3      Bob's db   [datastore1 (1)] Bob's db/Bob's db.vmx   otherGuest     vmx-19    Moved from"
    echo '2 old servers' ;;
vmsvc/power.getstate) echo 'Retrieved runtime info'; [ -e /running ] && echo 'Powered on' || echo 'Powered off' ;;
*) exit 1 ;;
esac"#;
/// A datastore's name is a link. The disks have the same name on two datastores, and the first has a snapshot.
const MAKE_ESXI: &str = r#"mkdir -p "vmfs/volumes/5f01/Bob's db" "vmfs/volumes/5f02/Bob's db"; top=$PWD
    ln -s 5f01 'vmfs/volumes/datastore1 (1)'
    cd "$top/vmfs/volumes/5f02/Bob's db"; qemu-img convert -O vmdk -o subformat=monolithicFlat $top/data.raw db.vmdk
    cd "$top/vmfs/volumes/5f01/Bob's db"; qemu-img convert -O vmdk -o subformat=monolithicFlat $top/system.raw db.vmdk
    qemu-img create -f vmdk -F vmdk -b db.vmdk db-000001.vmdk
    qemu-io -c 'write -P 7 1m 64k' db-000001.vmdk; qemu-img convert -O raw db-000001.vmdk $top/current.raw
    printf '%s = "%s"\n' displayName "Bob's db" memsize 128 sata0.present TRUE sata0:0.present TRUE sata0:1.present TRUE \
        sata0:0.fileName db-000001.vmdk sata0:1.fileName "/vmfs/volumes/5f02/Bob's db/db.vmdk" >"Bob's db.vmx""#;

/// A host whose root directory the nodes see too, although only a test looks there.
pub struct Host<'a> {
    cluster: &'a Cluster,
    root: tempfile::TempDir,
}

impl<'a> Host<'a> {
    pub fn of_proxmox(cluster: &'a Cluster) -> Self {
        Self::start(cluster, &[("qm", QM), ("pvesm", PVESM)], MAKE_PROXMOX)
    }

    /// `commands` are the scripts that stand in for the product's. Without any, the host runs libvirt.
    fn start(cluster: &'a Cluster, commands: &[(&str, &str)], make_files: &str) -> Self {
        let host = Self { cluster, root: tempfile::tempdir_in("/var/tmp").unwrap() };
        fs::create_dir_all(host.root.path().join("opt/bin")).unwrap();
        for (name, script) in commands {
            let path = host.root.path().join("opt/bin").join(name);
            fs::write(&path, script).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        host.ok(&format!("{MAKE_DATA}\n{make_files}"));
        let command = commands.first().map_or("virsh", |(name, _)| name);
        lab::start_import_host(cluster, host.root.path().to_str().unwrap(), command).unwrap();
        host
    }

    fn in_root(&self, script: &str) -> String {
        format!("set -e; cd {}; {script}", self.root.path().display())
    }

    /// Runs a script on node01, in the host's root directory.
    #[track_caller]
    pub fn ok(&self, script: &str) -> String {
        self.cluster.ok("node01", &self.in_root(script))
    }

    /// Returns a command that runs a script on the host itself.
    fn on_host(&self, script: &str) -> String {
        let options = "-F none -i user_key -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null -oLogLevel=ERROR";
        format!("ssh {options} root@{CLIENT_ADDRESS} sh -e <<'END'\n{script}\nEND")
    }

    fn import(&self, options: &str) -> String {
        let ssh = format!("--ssh-key-file user_key --host-key \"$(cat host_key.pub)\" ssh://{CLIENT_ADDRESS}");
        format!("cardume instance import --no-start --no-inspect {ssh} {options}")
    }

    #[track_caller]
    fn refuses(&self, options: &str, words: &[&str]) {
        self.cluster.fails(&self.in_root(&self.import(options)), words);
    }

    /// Compares the disks of an instance on node01 with files.
    #[track_caller]
    pub fn compare(&self, instance: &str, files: &[&str]) {
        for (disk, file) in files.iter().enumerate() {
            self.ok(&format!(
                "cmp {file} $(cardume instance activate-disks {instance} | grep disk/{disk} | cut -d: -f3)"
            ));
        }
        self.ok(&format!("cardume instance deactivate-disks {instance}"));
    }

    /// Runs `change` after an import to `node` has checked the machine, and before its copy. Returns the job's error.
    fn interrupt(&self, node: &str, machine: &str, change: &str) -> String {
        let hold = self.cluster.hold_at(node, "node.run_image_task.before").unwrap();
        let import = self.import(&format!("--submit --print-jobid -t file -n {node} --system {machine} copy"));
        let job = self.ok(&format!("{import} | grep -x '[0-9][0-9]*'"));
        assert!(hold.reached(Duration::from_secs(120), None));
        self.ok(change);
        drop(hold);
        self.cluster.wait_for_jobs("node01");
        assert!(!self.ok("cardume instance list").contains("copy"));
        self.ok(&format!("cardume job info {job}"))
    }

    pub fn wait_for_disconnection(&self) {
        let traces = "ls /run/cardume/import-hosts; grep import-hosts /proc/mounts; pgrep -fx 'cardume import-host-worker'; true";
        eventually("nothing of a connection is left", || self.cluster.ok("node01", traces).is_empty());
    }
}

#[test]
fn machines_of_proxmox_are_listed_and_copied_only_while_they_are_stopped() {
    let cluster = &formed(2, false);
    let host = Host::of_proxmox(cluster);
    let listed: Value = serde_json::from_str(&host.ok(&host.import("--json"))).unwrap();
    let machine = |id, name, state| json!({"id": id, "name": name, "state": state});
    let machines =
        [machine("100", "web", "stopped"), machine("101", "<b>[2Jmail", "running"), machine("102", "db", "stopped")];
    assert_eq!((&listed["product"], &listed["machines"]), (&json!("proxmox"), &json!(machines)));

    host.refuses("--accept-doubtful --system web --system 101", &["is running"]);
    assert_eq!(cluster.table("node01", "instance", "name"), Vec::<Vec<String>>::new());
    let failures = ["is no file or block device", "1 of 2 machines failed: 102 (db)"];
    host.refuses("-t drbd -n node01:node02 --system db --system web", &failures);
    host.compare("web", &["system.raw", "clone.raw"]);

    // The second copy is streamed to another node, and its machine has stopped again before the end.
    assert!(host.interrupt("node01", "web", "touch running/100").contains("'web' is running"));
    host.ok("rm running/100");
    let write = host.on_host("dd if=/dev/zero of=/dev/pve/vm-100-disk-0 count=1 conv=fsync");
    let error = host.interrupt("node02", "web", &write);
    assert!(error.contains("vm-100-disk-0") && error.contains("has changed on the host"), "{error}");
    host.wait_for_disconnection();
}

#[test]
fn a_connection_to_esxi_needs_an_allowed_host_and_its_key_and_serves_only_its_user() {
    let cluster = &formed(1, false);
    let host = Host::start(cluster, &[("vim-cmd", VIM_CMD)], MAKE_ESXI);
    host.ok("for user in ana bia; do echo 'a long password' | cardume user add --role admin $user; done");
    let send = |user: &str, request: &str, body: &Value| -> Value {
        fs::write(host.root.path().join("body"), body.to_string()).unwrap();
        let (method, path) = request.split_once(' ').unwrap();
        let body = if body.is_null() { "" } else { "-H 'Content-Type: application/json' -d @body" };
        let curl =
            format!("curl -sSk --noproxy '*' -u '{user}:a long password' -X {method} {body} https://node01:5080{path}");
        serde_json::from_str(&host.ok(&curl)).unwrap_or_default()
    };
    let run = |user: &str, request: &str, body: &Value| {
        let id = send(user, request, body);
        assert!(id.is_u64(), "{id}");
        cluster.wait_for_jobs("node01");
        send(user, &format!("GET /2/jobs/{id}"), &Value::Null)
    };
    let connect = |password: &str, host_key: &str| {
        let body = json!({"host": CLIENT_ADDRESS.to_string(), "login": {"password": password}, "host_key": host_key});
        send("ana", "POST /2/import-hosts", &body)
    };
    let has = |reply: Value, words: &str| assert!(reply.to_string().contains(words), "{reply}");

    let fingerprint = host.ok("ssh-keygen -lf host_key.pub | cut -d' ' -f2").trim().to_owned();
    has(connect(PASSWORD, &fingerprint), "may not name");
    host.ok(&format!("cardume allowed-path add sftp://{CLIENT_ADDRESS}"));
    has(connect(PASSWORD, ""), &fingerprint);
    has(connect(PASSWORD, host.ok("cat user_key.pub").trim()), "does not have the pinned host key");
    assert!(!host.ok("cat log").contains("password"));
    has(connect("wrong", &fingerprint), "refuses the user 'root'");

    let connected = connect(PASSWORD, &fingerprint);
    assert_eq!(connected["machines"], json!([{"id": "3", "name": "Bob's db", "state": "stopped"}]), "{connected}");
    assert_eq!(send("ana", "GET /2/import-hosts", &Value::Null), json!([connected]));
    assert_eq!(send("bia", "GET /2/import-hosts", &Value::Null), json!([]));
    let planning = json!({"source": connected["source"], "system": "Bob's db", "inspect": false});
    has(run("bia", "POST /2/import-plans", &planning), "another user's");
    let planned = run("ana", "POST /2/import-plans", &planning);
    let mut request = planned["opresult"][0]["request"].clone();
    assert!(request.is_object(), "{planned}");
    (request["disk_template"], request["pnode"], request["start"]) = (json!("file"), json!("node01"), json!(false));
    has(run("bia", "POST /2/instances", &request), "another user's");

    host.ok("touch running");
    has(run("ana", "POST /2/instances", &request), "is running");
    // The import has to connect again.
    host.ok("rm running; kill $(pgrep -x ssh)");
    let created = run("ana", "POST /2/instances", &request);
    assert_eq!(created["status"], "success", "{created}");
    host.compare(request["instance_name"].as_str().unwrap(), &["current.raw", "data.raw"]);

    assert_eq!(host.ok("grep -rlF '$ecret' /var/lib/cardume /run/cardume/import-hosts/*/machines || true"), "");
    assert!(!cluster.daemon_log("node01").contains("$ecret"));
    send("ana", &format!("DELETE /2/import-hosts/{}", connected["connection"].as_str().unwrap()), &Value::Null);
    host.wait_for_disconnection();
}
