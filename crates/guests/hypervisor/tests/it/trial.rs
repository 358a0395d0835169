//! Start trials, and starts without logs.

use std::fs;

use hypervisor::{Hypervisor, MachineSpec, Qemu};

use crate::lab::{Counter, Lab, with_timeout};

#[tokio::test]
async fn a_trial_leaves_no_trace_and_fails_as_a_start_would() {
    let lab = Lab::new();
    let (driver, config) = (Qemu::new(lab.config()), lab.config());
    let mut events = driver.events();
    // What a daemon leaves that dies during a trial.
    fs::create_dir(config.run_dir.join(".trial")).unwrap();
    fs::write(config.run_dir.join(".trial/qmp.sock"), "").unwrap();
    with_timeout("the trial", driver.try_start(&lab.spec())).await.unwrap();
    let broken = MachineSpec { machine: Some("pc-of-tomorrow".into()), ..lab.spec() };
    let error = with_timeout("the trial", driver.try_start(&broken)).await.unwrap_err().to_string();
    assert!(error.contains("unsupported machine type") && !error.contains("see its log"), "{error}");

    assert!(events.try_recv().is_err() && driver.list().await.is_empty());
    assert!(!config.log_dir.exists() && !config.run_dir.join(".trial").exists());
    let sockets = fs::read_to_string("/proc/net/unix").unwrap();
    assert!(!sockets.contains(config.run_dir.to_str().unwrap()), "a QEMU is left: {sockets}");
}

#[tokio::test]
async fn a_guest_runs_with_its_console_although_no_log_can_be_written() {
    let lab = Lab::new();
    fs::write(lab.config().log_dir, "not a directory").unwrap();
    assert!(hypervisor::try_logs(&lab.config().log_dir).is_err());
    let (driver, _) = lab.start(&lab.spec()).await;
    driver.resume("run-1").await.unwrap();
    Counter::attach(&driver, "run-1").await.passes(1).await;
    driver.destroy("run-1").await.unwrap();

    let broken = MachineSpec { machine: Some("pc-of-tomorrow".into()), ..lab.spec() };
    let error = with_timeout("the refusal", driver.start(&broken)).await.unwrap_err().to_string();
    assert!(error.contains("unsupported machine type"), "{error}");
}
