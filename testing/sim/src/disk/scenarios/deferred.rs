//! A disk that is created and written while its secondary node is away.

use mirror::engine::{Mutant, Superblock};
use model::{Command, Mirror, ReplicaId, Uuid};

use super::{assert_progress, plan, quiesce_guest};
use crate::disk::log::{DISK, INSTANCE, boot_name, node_id, rid};
use crate::disk::world::{Ev, World};
use crate::disk::{Fault, Plan};

const DEFERRED: ReplicaId = ReplicaId(Uuid::from_u128(0xdefe));

/// Returns a world whose guest has written to node 0 alone.
fn with_one_copy(plan: Plan) -> World {
    let mut world = World::quiet(plan);
    let replicas = [(rid(0), node_id(0), boot_name(0, 0)), (DEFERRED, node_id(1), boot_name(1, 0))];
    let (mut instance, mut mirror) = (world.log.instance().clone(), Mirror::new(world.plan.mode, replicas));
    mirror.defer(node_id(1));
    instance.disks[0].mirror = Some(mirror);
    world.log.apply(Command::RemoveInstance { instance: INSTANCE }).unwrap();
    world.log.apply(Command::AddInstance(Box::new(instance))).unwrap();
    assert_progress(&mut world);
    assert_eq!(world.log.mirror().in_sync(), [rid(0)].into());
    world
}

/// Does what the repair job does.
fn create_replica(world: &mut World) {
    world.kill_daemon(1);
    let (size, incarnation) = (world.oracle.size(), world.log.state.incarnation);
    let node = &mut world.nodes[1];
    node.superblock = Superblock::added(DISK, rid(1), size, incarnation, world.plan.mode);
    (node.boot_record, node.promised) = Default::default();
    let ver = world.log.mirror().ver;
    world.log.apply(Command::RemoveReplica { disk: DISK, ver, replica: DEFERRED }).unwrap();
    let ver = world.log.mirror().ver;
    world.log.apply(Command::AddReplica { disk: DISK, ver, replica: rid(1), node: node_id(1), slot: 1 }).unwrap();
    world.start_daemon(1);
    world.broadcast_view();
}

fn the_second_copy_takes_over(mutant: Option<Mutant>) {
    let mut world = with_one_copy(Plan { mutant: mutant.map(Fault::Engine), ..plan(2) });
    quiesce_guest(&mut world);
    // Empties the activity log, which would otherwise name the written blocks.
    world.run_for(60_000);
    create_replica(&mut world);
    world.run_until("the second copy", |world| world.log.mirror().is_member(rid(1)));
    world.guest.paused = false;
    world.cut_power(0);
    world.run_until("the takeover", |world| world.owner() == Some(1));
    assert_progress(&mut world);
    world.finish();
}

#[test]
fn a_deferred_replica_is_in_sync_only_with_all_earlier_writes() {
    the_second_copy_takes_over(None);
}

#[test]
#[should_panic(expected = "of member 1")]
fn writes_are_lost_if_a_deferred_replica_gets_no_full_resync() {
    the_second_copy_takes_over(Some(Mutant::NewReplicaNotFilled));
}

#[test]
fn the_first_resync_of_a_deferred_replica_survives_random_faults() {
    for seed in 0..20 {
        let mut world = with_one_copy(Plan::new(seed, 2));
        create_replica(&mut world);
        (world.faults, world.guest.never_idles) = (true, false);
        // Otherwise the run could end right after a crash, before the replicas have been reconciled.
        world.guest.done_since_heal = 0;
        world.plan.faults_ms = world.now / 1000 + 2_000;
        world.after(1_000 * seed, Ev::TargetedFault(0, 1));
        world.after(50_000, Ev::Fault);
        assert_eq!(world.run().err(), None, "seed {seed}");
    }
}
