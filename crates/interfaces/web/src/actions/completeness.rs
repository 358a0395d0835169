//! Every opcode, and every request that needs write access, has a form or a reason for having none.

use std::collections::BTreeSet;
use std::path::Path;

use protocol::op::{DEFINITIONS, OpId};
use protocol::operation::Operation;
use protocol::wire::{Request, RequestId};

const READS: &str = "It changes nothing.";
const AUTOMATIC: &str = "The cluster submits it by itself, or as a part of another operation.";
const FOR_PROGRAMS: &str = "It is a step of an external backup program, and of no use alone.";
const ON_A_NODE: &str = "It concerns files or devices that only a shell on the node can use.";
const ROOT_SHELL: &str = "It runs programs or writes files on the nodes. The browser offers no root shell.";
const ONE_MACHINE: &str = "It acts on the machine that receives it, which a browser does not choose.";
const NO_CLUSTER: &str = "It is for a machine without a working cluster, where nobody can sign in.";
const LOCKS_OUT: &str = "It can replace or end the name or the certificate by which the browser gets here.";
const QUEUE: &str = "It tunes Ganeti's job queue for scripts that submit many jobs. The pages cancel and abort.";
const FENCING: &str = "Fence agents are programs that root installs on the nodes, and configures there.";

/// The opcodes that no action submits.
const OPCODES: &[(&[OpId], &str)] = {
    use OpId::*;
    &[
        (&[InstanceQueryData, NodeQueryStorage, NodeQueryVols, TagsGet, TagsSearch, ImageInspect], READS),
        (&[BackupPrepare, TestDelay], READS),
        (&[ClusterVerifyConfig, ClusterVerifyGroup, InstanceRestart, InstanceEvacuate, InstanceReturn], AUTOMATIC),
        (&[InstanceFreeze, InstanceThaw, SnapshotQueryExports, SnapshotRemoveBaseline], FOR_PROGRAMS),
        (&[InstanceActivateDisks, InstanceDeactivateDisks, BackupMount, BackupUnmount], ON_A_NODE),
        (&[ClusterRunCommand, ClusterCopyFile, RestrictedCommand, OobCommand], ROOT_SHELL),
        (&[ClusterRename, ClusterRenewCrypto], LOCKS_OUT),
        (&[QueueSetDrainFlag, QueueChangePriority, QueueReplaceFilter, QueueDeleteFilter], QUEUE),
        (&[NodeModifyStorage, RepairNodeStorage], "It is a step between LVM's own commands on the node."),
        (&[ClusterRedistConf], "It exists for Ganeti's scripts. The Raft log distributes every change."),
        (&[InstanceMultiAlloc], "It is the creation form in bulk, for programs."),
        (&[NodeRemoveOrphans], "It deletes data, and only the command first lists which."),
        (&[SnapshotAbortRollback], "It is a last resort that leaves half-restored disks. A form rolls back again."),
    ]
};

/// The requests that can change something, and that no action sends.
const REQUESTS: &[(&[RequestId], &str)] = {
    use RequestId::*;
    &[
        (&[Submit, Try, Preview], "It carries opcodes, which are checked one by one."),
        (&[AuditTrail, Credential, Report, UnmountedDisks, HostKeys, TargetLocation], READS),
        (&[ImportHosts, FetchImportMachine], READS),
        (&[Drives], READS),
        (&[ArchiveJob], "The cluster archives old jobs by itself."),
        (&[ApplyConfigChange], "It has a page of its own, which shows the plan first."),
        (&[TestDirectory], "It has a page of its own, which shows the result."),
        (&[DirectorySignIn], "It is a step of signing in."),
        (&[ChangeUserWithExpiry], "The form that adds a user sends it, if it has an expiry."),
        (&[Init, Join, Recover], NO_CLUSTER),
        (&[Destroy], LOCKS_OUT),
        (&[MasterFailover, PrepareShutdown, Probe], ONE_MACHINE),
        (&[HaFence, HaFenceTest], FENCING),
    ]
};

fn has_form(operation: Operation) -> bool {
    super::all().any(|action| action.operation == operation)
}

/// Returns the source code in a file or directory of this crate.
fn source(path: &Path) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    match std::fs::read_dir(&path) {
        Ok(entries) => entries.map(|entry| source(&entry.unwrap().path())).collect(),
        Err(_) => std::fs::read_to_string(path).unwrap(),
    }
}

#[test]
fn each_opcode_has_either_a_form_or_a_reason() {
    for id in DEFINITIONS.iter().map(|definition| OpId::parse(definition.id).unwrap()) {
        let has_reason = OPCODES.iter().any(|(ids, _)| ids.contains(&id));
        assert_ne!(has_form(Operation::Job(id)), has_reason, "{id:?} needs either a form or a reason");
    }
}

/// The test of the frozen messages ensures that each variant has a sample.
#[test]
fn each_changing_request_has_either_a_form_or_a_reason() {
    let samples: String = frozen::paths("messages/api-request.jsonl").iter().map(|path| frozen::text(path)).collect();
    let samples = samples.lines().map(|line| serde_json::from_str::<Request>(line).unwrap());
    let changing = BTreeSet::from_iter(samples.filter(Request::changes).map(|request| request.id()));
    let without_form = BTreeSet::from_iter(changing.into_iter().filter(|id| !has_form(Operation::Request(*id))));
    assert_eq!(without_form, REQUESTS.iter().flat_map(|(ids, _)| *ids).copied().collect());
}

#[test]
fn a_page_leads_to_each_form() {
    let pages = source(Path::new("src/pages"));
    let is_named = |id: &&str| pages.contains(&format!("\"{id}\"")) || pages.contains(&format!("/ui/do/{id}"));
    assert_eq!(Vec::from_iter(super::all().map(|action| action.id).filter(|id| !is_named(id))), [""; 0]);
}
