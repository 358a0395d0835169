//! The decisions that need no VM.

use std::time::Duration;

use model::ft::{Phase, Reason, Session};
use model::{DiskAccess, DiskId, Generation, NodeGeneration, NodeId, RunId, Uuid};
use protocol::agent::{FtSupport, Hardware, PluggedDisk, Slot};

use super::Vm;
use super::primary::hardware_refusal;
use super::restart::Restarts;
use super::standby_vms::{Fate, check_support};
use super::suspension::Suspensions;

#[test]
fn a_standby_vm_is_unused_only_when_the_state_has_seen_its_session_end() {
    let mut state = query::testing::cluster();
    let vm = Vm::of(state.instance_by_name("vm5").unwrap(), RunId(state.last_run + 100));
    assert_eq!(Fate::of(&state, &vm), Fate::Waiting, "the state predates the session");
    state.last_run = vm.run.0 + 1;
    assert_eq!(Fate::of(&state, &vm), Fate::Unused);
    let [primary, backup] = [1, 2].map(|node| NodeGeneration { node: NodeId(node), generation: Generation(1) });
    for (id, fate) in [(vm.run, Fate::Waiting), (RunId(state.last_run), Fate::Unused)] {
        let (instance, run, phase) = (vm.instance, RunId(1), Phase::Protected);
        state.ft.sessions.insert(instance, Session { id, instance, run, primary, backup, disks: [].into(), phase });
        assert_eq!(Fate::of(&state, &vm), fate);
    }
    state.instances.get_mut(&vm.instance).unwrap().run = Some(vm.run);
    assert_eq!(Fate::of(&state, &vm), Fate::TakenOver, "the resumed guest already has its next session");
}

#[test]
fn hardware_that_a_standby_vm_cannot_match_is_refused() {
    let state = query::testing::cluster();
    let refusal = |hardware| hardware_refusal(state.instance_by_name("vm5").unwrap(), &hardware);
    let removed =
        PluggedDisk { id: DiskId(Uuid::max()), slot: 3, access: DiskAccess::Rw, identity: Default::default() };
    assert_eq!(refusal(Hardware::default()), None);
    assert!(refusal(Hardware { unsure: Some(Slot::Nic(1)), ..Hardware::default() }).unwrap().contains("hotplug"));
    assert!(refusal(Hardware { backup_slots: vec![15], ..Hardware::default() }).unwrap().contains("backup"));
    assert!(refusal(Hardware { disks: vec![removed], ..Hardware::default() }).unwrap().contains("removed"));
}

#[test]
fn both_nodes_need_the_same_supported_hypervisor() {
    let primary = FtSupport { refusal: None, version: "11.1.4".into(), accelerator: "kvm".into() };
    assert_eq!(check_support("node02", &primary, &primary), Ok(()));
    for (own, cause) in [
        (FtSupport { version: "11.1.5".into(), ..primary.clone() }, "11.1.5"),
        (FtSupport { accelerator: "tcg".into(), ..primary.clone() }, "tcg"),
        (FtSupport { refusal: Some("it is too old".into()), ..primary.clone() }, "too old"),
    ] {
        let text = check_support("node02", &own, &primary).unwrap_err().to_string();
        assert!(text.contains(cause) && text.contains("node02"), "{text}");
    }
}

#[test]
fn failures_delay_the_next_session_and_an_overload_delays_it_most() {
    let mut restarts = Restarts::default();
    let mut delay = |reason, lasted_s| restarts.delay(&reason, Duration::from_secs(lasted_s)).as_secs();
    assert_eq!([1; 7].map(|lasted_s| delay(Reason::BackupSilent, lasted_s)), [1, 2, 4, 8, 16, 32, 60]);
    assert_eq!([delay(Reason::Operation, 1), delay(Reason::BackupSilent, 1)], [0, 1]);
    assert_eq!([90, 90, 90, 3600].map(|lasted_s| delay(Reason::TooSlow, lasted_s)), [30, 60, 120, 15]);
}

#[tokio::test]
async fn a_run_is_suspended_until_its_last_operation_ends() {
    let (suspensions, run) = (Suspensions::default(), RunId(1));
    let mut needed = std::pin::pin!(suspensions.wait_for(run));
    let _other = suspensions.add(RunId(2));
    assert!(futures::poll!(&mut needed).is_pending());
    let (first, second) = (suspensions.add(run), suspensions.add(run));
    assert!(futures::poll!(&mut needed).is_ready());
    drop(first);
    assert!(suspensions.contains(run));
    drop(second);
    assert!(!suspensions.contains(run));
}
