//! Tests of how events and replies change a run's state.

use super::*;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde_json::{Value, json};

fn status() -> (Status, broadcast::Receiver<Event>) {
    let (events, receiver) = broadcast::channel(16);
    (Status::new("vm1", "r1", events), receiver)
}

fn event(name: &str, data: Value) -> QmpEvent {
    QmpEvent { name: name.into(), data }
}

#[test]
fn states_follow_from_events() {
    let (status, mut seen) = status();
    for (name, data, state, emitted) in [
        ("RESUME", json!({}), LiveState::Running, Some(EventKind::Resumed)),
        ("RESET", json!({"guest": true}), LiveState::Running, Some(EventKind::Reset { by_guest: true })),
        ("STOP", Value::Null, LiveState::Paused, Some(EventKind::Paused)),
        ("X_NEW", json!([1]), LiveState::Paused, None),
        ("RESUME", json!({}), LiveState::Running, Some(EventKind::Resumed)),
        ("BLOCK_IO_ERROR", json!({"action": "report"}), LiveState::Running, None),
        (
            "BLOCK_IO_ERROR",
            json!({"action": "stop", "node-name": "disk0", "reason": "No space left"}),
            LiveState::IoError,
            Some(EventKind::IoError { disk: "disk0".into(), reason: "No space left".into() }),
        ),
        ("STOP", json!({}), LiveState::IoError, None),
        ("SHUTDOWN", json!({"guest": true, "reason": "guest-shutdown"}), LiveState::Shutdown, None),
        ("STOP", json!({}), LiveState::Shutdown, None),
    ] {
        status.apply_event(&event(name, data));
        assert_eq!(status.state(), state, "{name}");
        assert_eq!(seen.try_recv().ok().map(|event| event.kind), emitted, "{name}");
    }
}

#[test]
fn stop_reasons_are_distinguished() {
    let killed = Some(WaitStatus::Signaled(Pid::from_raw(1), Signal::SIGKILL, false));
    let crashed = |how: &str| StopReason::Crashed { how: how.into() };
    for (shutdown, by_us, exit, want) in [
        (Some("guest-shutdown"), false, None, StopReason::GuestShutdown),
        (Some("guest-reset"), false, None, StopReason::GuestReset),
        (Some("host-qmp-quit"), true, None, StopReason::Killed),
        (Some("host-signal"), false, None, StopReason::Killed),
        (Some("guest-panic"), false, None, crashed("the guest panicked")),
        (None, true, killed, StopReason::Killed),
        (None, false, killed, crashed("QEMU died of SIGKILL")),
        (None, false, None, crashed("QEMU's process vanished")),
    ] {
        assert_eq!(stop_reason(shutdown, by_us, exit), want);
    }
}

/// Applies events, given as `NAME` or `MIGRATION status`, and returns the events published.
fn apply_events(status: &Status, seen: &mut broadcast::Receiver<Event>, names: &[&str]) -> Vec<EventKind> {
    for name in names {
        let (name, data) = match name.split_once(' ') {
            Some((name, status)) => (name, json!({"status": status})),
            None => (*name, Value::Null),
        };
        status.apply_event(&event(name, data));
    }
    std::iter::from_fn(|| seen.try_recv().ok()).map(|event| event.kind).collect()
}

#[test]
fn a_switchover_is_not_a_pause_and_keeps_the_guest_state() {
    let (status, mut seen) = status();
    let mut apply = |names: &[&str]| apply_events(&status, &mut seen, names);
    assert_eq!(apply(&["RESUME"]), [EventKind::Resumed]);
    assert_eq!(apply(&["MIGRATION setup", "MIGRATION active", "STOP", "MIGRATION device"]), []);
    assert_eq!((status.state(), status.guest()), (LiveState::Migrating, LiveState::Running));
    assert_eq!(apply(&["MIGRATION failed", "RESUME"]), []);
    assert_eq!(status.state(), LiveState::Running);
    assert_eq!(apply(&["MIGRATION active", "STOP", "MIGRATION cancelling", "RESUME", "MIGRATION cancelled"]), []);
    assert_eq!(status.state(), LiveState::Running);
    assert_eq!(apply(&["MIGRATION active", "STOP", "MIGRATION completed"]), [EventKind::MigratedOut]);
    assert_eq!((status.state(), status.guest()), (LiveState::PostMigrate, LiveState::Running));
    assert_eq!(apply(&["RESUME"]), [EventKind::Resumed]);
    assert_eq!(status.state(), LiveState::Running);
}

#[test]
fn checkpoints_cause_no_events_and_do_not_overtake_queries() {
    let (status, mut seen) = status();
    status.set_in_session(true);
    let mut apply = |names: &[&str]| apply_events(&status, &mut seen, names);
    assert_eq!(apply(&["STOP", "MIGRATION active", "MIGRATION colo", "RESUME"]), []);
    let (changes, migrations, resumes) = (status.changes(), status.migrations(), status.resumes());
    for run_state in ["running", "colo", "paused", "finish-migrate", "postmigrate"] {
        assert_eq!(apply(&["STOP", "MIGRATION_PASS", "RESUME"]), []);
        assert_eq!(status.apply_query(changes, run_state, "colo"), QueryOutcome::Settled);
        assert_eq!(status.state(), LiveState::Running, "{run_state}");
    }
    assert!(!migrations.has_changed().unwrap() && !resumes.has_changed().unwrap());
    assert_eq!(apply(&["STOP", "MIGRATION completed", "COLO_EXIT", "RESUME"]), []);
    status.set_in_session(false);
    assert_eq!(apply(&["STOP"]), [EventKind::Paused]);
}

#[test]
fn a_checkpoint_does_not_undo_the_end_of_a_guest() {
    for (name, data, state, by_guest) in [
        ("SHUTDOWN", json!({"reason": "guest-shutdown"}), LiveState::Shutdown, true),
        ("SHUTDOWN", json!({"reason": "host-signal"}), LiveState::Shutdown, false),
        ("WATCHDOG", json!({"action": "pause"}), LiveState::Crashed, true),
        ("GUEST_PANICKED", json!({"action": "pause"}), LiveState::Crashed, true),
    ] {
        let (status, mut seen) = status();
        status.set_in_session(true);
        status.apply_event(&event(name, data));
        apply_events(&status, &mut seen, &["STOP", "RESUME"]);
        status.apply_query(status.changes(), "running", "colo");
        assert_eq!((status.state(), status.was_ended_by_guest()), (state, by_guest), "{name}");
        assert_eq!(status.has_crashed(), state == LiveState::Crashed, "{name}");
    }
}

#[test]
fn a_destination_is_incoming_until_all_is_here() {
    let (status, mut seen) = status();
    assert_eq!(status.apply_query(0, "inmigrate", ""), QueryOutcome::Settled);
    let mut apply = |names: &[&str]| apply_events(&status, &mut seen, names);
    assert_eq!(apply(&["MIGRATION setup", "MIGRATION active"]), []);
    assert_eq!(status.state(), LiveState::Incoming);
    assert_eq!(apply(&["MIGRATION completed"]), [EventKind::MigratedIn]);
    assert_eq!(status.state(), LiveState::Paused);
    assert_eq!(apply(&["RESUME"]), [EventKind::Resumed]);
}

#[test]
fn a_late_io_error_is_cleared_unless_the_guest_has_stopped_since_the_query() {
    for (stops, expected) in [(false, LiveState::Running), (true, LiveState::IoError)] {
        let (status, _seen) = status();
        status.apply_event(&event("RESUME", json!({})));
        status.apply_event(&event("BLOCK_IO_ERROR", json!({"action": "stop"})));
        let changes = status.changes();
        if stops {
            status.apply_event(&event("STOP", json!({})));
        }
        status.clear_late_io_error(changes);
        assert_eq!(status.state(), expected);
    }
}

#[test]
fn query_replies_set_the_state_unless_stale_or_transient() {
    use LiveState::{Incoming, IoError, Migrating, Paused, PostMigrate, Running};
    let (status, _seen) = status();
    for (run_state, migration, state, guest) in [
        ("prelaunch", "", Paused, Paused),
        ("inmigrate", "active", Incoming, Paused),
        ("paused", "completed", Paused, Paused),
        ("running", "completed", Running, Running),
        ("running", "active", Migrating, Running),
        ("finish-migrate", "device", Migrating, Running),
        ("postmigrate", "completed", PostMigrate, Running),
        ("running", "failed", Running, Running),
        ("paused", "setup", Migrating, Paused),
        ("io-error", "cancelled", IoError, IoError),
    ] {
        assert_eq!(status.apply_query(0, run_state, migration), QueryOutcome::Settled);
        assert_eq!((status.state(), status.guest()), (state, guest), "{run_state} {migration}");
    }
    for migration in ["completed", "failed", "cancelled"] {
        assert_eq!(status.apply_query(0, "finish-migrate", migration), QueryOutcome::Retry);
    }
    status.apply_event(&event("RESUME", Value::Null));
    assert_eq!(status.apply_query(0, "paused", "none"), QueryOutcome::Retry);
    assert_eq!(status.state(), Running);
}

#[test]
fn a_guest_that_sleeps_is_down_until_it_wakes_even_in_a_session() {
    for in_session in [false, true] {
        let (status, mut seen) = status();
        apply_events(&status, &mut seen, &["RESUME"]);
        status.set_in_session(in_session);
        assert_eq!(apply_events(&status, &mut seen, &["SUSPEND"]), [EventKind::Paused]);
        status.apply_query(status.changes(), "suspended", "");
        assert_eq!(status.state(), LiveState::Asleep);
        // QEMU's state changes before it sends the event.
        status.apply_query(status.changes(), "running", "");
        assert_eq!(status.state(), LiveState::Running);
        assert_eq!(apply_events(&status, &mut seen, &["WAKEUP"]), [EventKind::Resumed]);
    }
}

#[test]
fn a_qemu_out_of_reach_keeps_its_last_state_if_it_had_one() {
    let (status, _seen) = status();
    status.lose_control("no socket".into());
    assert_eq!(status.state(), LiveState::Unmanaged);
    status.apply_query(0, "postmigrate", "completed");
    assert_eq!(status.unmanaged(), None);
    status.lose_control("no answer".into());
    assert_eq!((status.state(), status.unmanaged().as_deref()), (LiveState::PostMigrate, Some("no answer")));
}
