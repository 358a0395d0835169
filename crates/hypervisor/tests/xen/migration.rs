//! Tests of migration between two drivers on one machine. To Xen these are just two domains.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use hypervisor::{Error, Hypervisor, LiveState, MachineSpec, MigrateOptions, Migrated, MigrationProgress, Result};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use crate::{Lab, PATIENCE, hear, shell, soon};

fn options() -> MigrateOptions {
    MigrateOptions {
        max_bandwidth: None,
        throttle: false,
        downtime_limit: Duration::from_millis(300),
        max_downtime: PATIENCE,
        timeout: PATIENCE,
    }
}

async fn state(driver: &hypervisor::Xen) -> Option<LiveState> {
    driver.list().await.first().map(|running| running.state)
}

/// Migrates the source's run to the destination's.
async fn migrate(
    (source, from): (&hypervisor::Xen, &str),
    (destination, to): (&hypervisor::Xen, &str),
) -> (Result<Migrated>, Result<()>) {
    let (near, far) = UnixStream::pair().unwrap();
    through((source, from, near), (destination, to, far)).await
}

/// Relays `bytes` bytes, and any replies, then breaks the connection.
fn carry(mut from: &UnixStream, mut to: &UnixStream, bytes: u64) {
    let (mut back_from, mut back_to) = (to, from);
    std::thread::scope(|scope| {
        scope.spawn(move || std::io::copy(&mut back_from, &mut back_to));
        assert_eq!(std::io::copy(&mut std::io::Read::take(&mut from, bytes), &mut to).unwrap(), bytes);
        [from, to].into_iter().for_each(|end| end.shutdown(std::net::Shutdown::Both).unwrap());
    });
}

async fn through(
    (source, from, near): (&hypervisor::Xen, &str, UnixStream),
    (destination, to, far): (&hypervisor::Xen, &str, UnixStream),
) -> (Result<Migrated>, Result<()>) {
    let (progress, told) = watch::channel(MigrationProgress::default());
    let options = options();
    let sent = tokio::join!(
        source.migrate_out(from, near.into(), &options, progress),
        destination.accept(to, far.into(), PATIENCE)
    );
    println!("{sent:?} {:?}", *told.borrow());
    sent
}

#[tokio::test]
async fn a_guest_goes_on_where_it_is_let_and_only_there() {
    let (here, there) = (Lab::new(), Lab::new());
    let (source, destination) = (here.driver(), there.driver());
    let running = soon("the start", source.start(&here.spec("run-1"))).await.unwrap();
    source.resume("run-1").await.unwrap();
    let mut console = source.console("run-1").await.unwrap();
    shell(&mut console).await;
    console.write_all(b"KEPT=in-memory\n").await.unwrap();

    // A completed migration is taken back, by another daemon than the one that sent it.
    let incoming = |run: &str| MachineSpec { machine: Some(running.machine.clone()), ..there.spec(run) };
    soon("a destination", destination.start_incoming(&incoming("run-2"))).await.unwrap();
    let (sent, received) = migrate((&source, "run-1"), (&destination, "run-2")).await;
    assert_eq!(sent.unwrap().guest, LiveState::Running);
    received.unwrap();
    assert_eq!(
        (state(&source).await, state(&destination).await),
        (Some(LiveState::PostMigrate), Some(LiveState::Paused))
    );
    soon("its end", destination.destroy("run-2")).await.unwrap();
    drop(source);
    let source = here.driver();
    source.adopt().await.unwrap();
    assert_eq!(state(&source).await, Some(LiveState::PostMigrate));
    soon("taking it back", source.resume("run-1")).await.unwrap();
    let mut console = source.console("run-1").await.unwrap();
    shell(&mut console).await;

    // A paused guest is refused, and a migration to a closed socket fails.
    source.pause("run-1").await.unwrap();
    let (near, _far) = UnixStream::pair().unwrap();
    let (progress, _told) = watch::channel(MigrationProgress::default());
    let refused = source.migrate_out("run-1", near.into(), &options(), progress).await;
    assert!(matches!(refused, Err(Error::WrongState { .. })), "{refused:?}");
    source.resume("run-1").await.unwrap();
    soon("a destination", destination.start_incoming(&incoming("run-3"))).await.unwrap();
    let (near, far) = UnixStream::pair().unwrap();
    drop(far);
    let (progress, _told) = watch::channel(MigrationProgress::default());
    let failed = soon("a failure", source.migrate_out("run-1", near.into(), &options(), progress)).await;
    assert!(matches!(failed, Err(Error::Migration { .. })), "{failed:?}");
    assert_eq!(state(&source).await, Some(LiveState::Running));

    // A migration that breaks midway leaves nothing at the destination.
    let ((near, out), (into, far)) = (UnixStream::pair().unwrap(), UnixStream::pair().unwrap());
    let wire = std::thread::spawn(move || carry(&out, &into, 8 << 20));
    let (sent, received) = soon("a break", through((&source, "run-1", near), (&destination, "run-3", far))).await;
    assert!(sent.is_err() && received.is_err() && wire.join().is_ok());
    soon("its end", destination.destroy("run-3")).await.unwrap();
    let domains = String::from_utf8(std::process::Command::new("xl").arg("list").output().unwrap().stdout).unwrap();
    assert_eq!(domains.matches("vm1").count(), 1, "{domains}");
    assert_eq!(state(&source).await, Some(LiveState::Running));

    // Finally, a migration that succeeds.
    soon("a destination", destination.start_incoming(&incoming("run-4"))).await.unwrap();
    let (sent, received) = migrate((&source, "run-1"), (&destination, "run-4")).await;
    sent.unwrap();
    received.unwrap();
    soon("the source's end", source.destroy("run-1")).await.unwrap();
    destination.resume("run-4").await.unwrap();
    let mut console = destination.console("run-4").await.unwrap();
    shell(&mut console).await;
    console.write_all(b"echo it-is-$KEPT\n").await.unwrap();
    hear(&mut console, "it-is-in-memory").await;
    soon("the end", destination.destroy("run-4")).await.unwrap();
}
