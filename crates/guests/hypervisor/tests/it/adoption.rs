//! A QEMU whose run directory was damaged while no daemon ran is still known, and can be ended.

use std::process::Command;

use hypervisor::{Hypervisor, LiveState, MachineSpec, Qemu, Running};

use crate::lab::{Lab, process, with_timeout};

#[tokio::test]
async fn a_live_qemu_is_never_taken_for_gone() {
    for (damage, state) in [
        ("rm run-1/pid", LiveState::Running),
        ("echo '{' >run-1/spec.json", LiveState::Running),
        ("rm run-1/serial.sock", LiveState::Running),
        ("find . -type s -delete", LiveState::Unmanaged),
        ("rm -r run-1", LiveState::Unmanaged),
    ] {
        let lab = Lab::new();
        let (first, running) = lab.start(&lab.spec()).await;
        let pidfd = process(&running).open().unwrap().unwrap();
        first.resume("run-1").await.unwrap();
        drop(first);
        let run_dir = lab.config().run_dir;
        assert!(Command::new("sh").args(["-c", damage]).current_dir(&run_dir).status().unwrap().success());

        let second = Qemu::new(lab.config());
        let adopted = with_timeout("adoption", second.adopt()).await.unwrap();
        let [found] = &adopted.running[..] else { panic!("{damage}: {adopted:?}") };
        assert_eq!(found.unmanaged.is_some(), state == LiveState::Unmanaged, "{damage}");
        let expected = Running { state, since: found.since, unmanaged: found.unmanaged.clone(), ..running.clone() };
        assert_eq!(*found, expected, "{damage}");
        let served = hypervisor::run_of_process(&run_dir, process(&running).pid);
        assert_eq!(served.as_deref(), Some("run-1"), "{damage}: the disk process would refuse it");

        let other = second.start(&MachineSpec { run: "run-2".into(), ..lab.spec() }).await.unwrap_err();
        assert!(other.to_string().contains("vm1 already runs"), "{damage}: {other}");
        second.destroy("run-1").await.unwrap();
        with_timeout("its end", pidfd.exited()).await.unwrap();
        assert!(second.list().await.is_empty() && !run_dir.join("run-1").exists(), "{damage}");
    }
}
