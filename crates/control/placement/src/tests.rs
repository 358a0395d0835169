//! Table tests of placement: needs, CPU compatibility and memory accounting.

use model::testing::{INSTANCE, mirrored, run};
use model::{AdminState, Command, DiskTemplate, GroupId, Level, NetworkId, Nic, ParamValue, RunId, Timestamp, Uuid};

use super::*;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

/// Returns a cluster with one QEMU instance of 1000 MiB and these parameters, mirrored from node 1 to node 2.
fn cluster(hvparams: &[(&str, &str)]) -> State {
    let mut state = mirrored("ccc", 2);
    let instance = state.instances.get_mut(&INSTANCE).unwrap();
    (instance.hypervisor, instance.want) = ("kvm".into(), AdminState::Up);
    instance.beparams.insert("maxmem".into(), ParamValue::Int(1000));
    instance.hvparams =
        hvparams.iter().map(|(name, it)| (name.to_string(), ParamValue::Text(it.to_string()))).collect();
    state
}

fn words<T: FromIterator<String>>(text: &str) -> T {
    text.split_whitespace().map(str::to_owned).collect()
}

/// A node with these features. The model `New` has avx2 and aes.
fn qemu(kvm: bool, features: &str) -> Qemu {
    let features = words(features);
    let missing = [("New".to_owned(), &words::<std::collections::BTreeSet<_>>("aes avx2") - &features)].into();
    Qemu { kvm, features, missing, ..Qemu::default() }
}

fn host(inventory: Inventory) -> Host {
    Host { inventory: Some(inventory), ..Host::with_memory(4000) }
}

fn verdict(state: &State, purpose: Purpose<'_>, node: NodeId, host: Option<&Host>) -> String {
    let demand = Demand::new(state, &state.instances[&INSTANCE], purpose);
    match check(state, &demand, &Target::new(state, node, host, None)) {
        Ok(losses) => losses.iter().fold("yes".into(), |text, loss| format!("{text}, without {loss}")),
        Err(obstacle) => format!("no: {obstacle}"),
    }
}

#[test]
fn every_unmet_need_is_an_obstacle_but_a_cd_at_a_takeover() {
    let state = cluster(&[
        ("kernel_path", "/k"),
        ("initrd_path", "/i"),
        ("uefi_firmware_path", "/f"),
        ("cdrom2_image_path", "/cd"),
        ("vnc_bind_address", "::1"),
        ("vnc_password_file", "/p"),
        ("vnc_x509_path", "/x"),
        ("security_domain", "u"),
        ("cpu_mask", "2-3"),
        ("machine_version", "pc-i440fx-9.0"),
    ]);
    let mut needs = needs_of(&state, &state.instances[&INSTANCE]);
    needs.retain(|need| !matches!(need, Need::VncPort { .. }));
    assert_eq!(needs.iter().filter(|need| !matches!(need, Need::Bridge { .. })).count(), 11, "{needs:?}");
    for need in needs {
        let is_cdrom = matches!(need, Need::Cdrom { .. });
        let host = host(Inventory { unmet: vec![(need, "absent".into())], ..Inventory::default() });
        for purpose in [Purpose::Start, Purpose::Migration(&host)] {
            assert_eq!(verdict(&state, purpose, TWO, Some(&host)), "no: absent");
        }
        let expected = if is_cdrom { "yes, without the CD image '/cd'" } else { "no: absent" };
        assert_eq!(verdict(&state, Purpose::Takeover, TWO, Some(&host)), expected);
    }
}

#[test]
fn a_taken_vnc_port_stops_no_takeover() {
    let mut state = cluster(&[("vnc_bind_address", "::1")]);
    (state.level, state.instances.get_mut(&INSTANCE).unwrap().network_port) = (Level::MAX, Some(5901));
    let needs = needs_of(&state, &state.instances[&INSTANCE]).into_iter();
    let unmet = needs.filter(|need| matches!(need, Need::VncPort { .. })).map(|need| (need, "taken".into())).collect();
    let host = host(Inventory { unmet, ..Inventory::default() });
    assert_eq!(verdict(&state, Purpose::Start, TWO, Some(&host)), "no: taken");
    assert_eq!(verdict(&state, Purpose::Takeover, TWO, Some(&host)), "yes, without its VNC port [::1]:5901");
}

#[test]
fn a_guest_that_has_only_its_cd_is_not_taken_over_without_it() {
    let mut state = cluster(&[("cdrom_image_path", "/cd")]);
    state.instances.get_mut(&INSTANCE).unwrap().disks.clear();
    let need = Need::Cdrom { parameter: CDROMS[0].into(), path: "/cd".into(), unprivileged: true };
    let host = host(Inventory { unmet: vec![(need, "absent".into())], ..Inventory::default() });
    assert_eq!(verdict(&state, Purpose::Takeover, TWO, Some(&host)), "no: absent");
}

#[test]
fn what_is_unknown_is_no_obstacle_and_a_missing_replica_is_one() {
    let state = cluster(&[("kernel_path", "/k"), ("cpu_type", "host")]);
    for host in [None, Some(&Host::with_memory(1000)), Some(&host(Inventory::default()))] {
        assert_eq!(verdict(&state, Purpose::Takeover, TWO, host), "yes");
        let without = verdict(&state, Purpose::Takeover, NodeId(3), host);
        assert_eq!(without, "no: its replica of disk/0 is not known to be in sync");
    }
}

#[test]
fn a_late_answer_keeps_what_was_known() {
    let [late, fixed] = ["/late", "/fixed"].map(|path| Need::Directory(path.into()));
    let unmet = vec![(late.clone(), "absent".to_owned()), (fixed.clone(), "absent".to_owned())];
    let mut now = Inventory { unknown: vec![late.clone()], ..Inventory::default() };
    now.complete(&Inventory { unmet, ..Inventory::default() });
    assert_eq!((now.lacks(&late), now.lacks(&fixed)), (Some("absent"), None));
}

#[test]
fn a_migration_keeps_every_cpu_feature_and_a_boot_does_with_fewer() {
    let (new, old, emulating) = (qemu(true, "aes avx2 sha"), qemu(true, "aes"), qemu(false, "aes avx2 sha"));
    for (cpu_type, from, to, migration, boot) in [
        ("", &new, &old, "no: its CPU lacks avx2, sha", "yes"),
        ("", &old, &new, "yes", "yes"),
        ("host,-avx2,sha=off", &new, &old, "yes", "yes"),
        ("New", &new, &old, "no: its CPU lacks avx2", "yes, without the CPU features avx2"),
        ("New", &old, &old, "yes", "yes, without the CPU features avx2"),
        ("New,enforce", &new, &old, "no: its CPU lacks avx2", "no: its CPU lacks avx2"),
        ("New,-avx2,enforce", &new, &old, "yes", "yes"),
        ("New,-avx2,+sha,hv-relaxed", &new, &old, "no: its CPU lacks sha", "yes"),
        ("New", &new, &emulating, "no: it has no KVM, and the guest uses KVM now", "yes"),
        ("", &emulating, &new, "no: it uses KVM, and the guest is emulated now", "yes"),
        ("host", &new, &emulating, &format!("no: {}", Obstacle::NoKvm), &format!("no: {}", Obstacle::NoKvm)),
    ] {
        let state = cluster(&[("cpu_type", cpu_type)]);
        let [from, to] = [from, to].map(|qemu| host(Inventory { qemu: Some(qemu.clone()), ..Inventory::default() }));
        assert_eq!(verdict(&state, Purpose::Migration(&from), TWO, Some(&to)), migration, "{cpu_type}");
        assert_eq!(verdict(&state, Purpose::Takeover, TWO, Some(&to)), boot, "{cpu_type}");
    }
}

#[test]
fn the_baseline_is_the_best_that_all_nodes_have() {
    let node =
        |features, models, machines| Qemu { models: words(models), machines: words(machines), ..qemu(true, features) };
    let new = node("pcid ssbd avx2", "New Mid Old", "pc-10.0 pc-7.2 pc-7.1");
    let old = node("pcid", "Mid Old", "pc-7.2 pc-7.1");
    let named = |cpu: &str, machine: &str| (Some(cpu.to_owned()), Some(machine.to_owned()));
    assert_eq!(baseline(&[&new]), named("New,+pcid,+ssbd", "pc-10.0"));
    assert_eq!(baseline(&[&new, &old]), named("Mid,+pcid", "pc-7.2"));
    assert_eq!(baseline(&[&old, &new]), named("Mid,+pcid", "pc-7.2"));
    assert_eq!(baseline(&[&new, &node("", "Other", "")]), (None, None));
}

#[test]
fn memory_counts_as_promised() {
    let mut state = cluster(&[]);
    let name = state.instances[&INSTANCE].name.clone();
    let mut memory = Memory { available_mib: 3900, for_guests_mib: Some(4000), ..Memory::default() };
    assert_eq!([ONE, TWO].map(|node| memory.free_mib(&state, node, None)), [3000, 3900]);
    assert_eq!(memory.free_mib(&state, ONE, Some(&name)), 3900);

    // A run counts with the memory it was started with; a reservation for the same instance is not added to that.
    if state.instances[&INSTANCE].run.is_none() {
        run(&mut state, vec![Command::Own { instance: INSTANCE, node: ONE }]).unwrap();
    }
    memory.runs = [(state.instances[&INSTANCE].run.unwrap(), 1500), (RunId(999), 64)].into();
    memory.reserved = [(name, 1500), ("other".into(), 500)].into();
    assert_eq!(memory.free_mib(&state, ONE, None), 2000);

    for (percent, free) in [(75, 1000), (125, 3000), (400, 3900), (0, 3900), (i64::MAX, 3900)] {
        state.nodes.get_mut(&ONE).unwrap().ndparams.insert("memory_percent".into(), ParamValue::Int(percent));
        assert_eq!(memory.free_mib(&state, ONE, None), free, "{percent} %");
    }
}

#[test]
fn the_upgrade_lifts_the_limit_only_where_there_are_instances() {
    let upgraded = |level, state: State| {
        let mut state = State { level, ..state };
        let stamped = state.nodes.keys().copied().collect();
        run(&mut state, vec![Command::SetLevel { level: Level::MAX, stamped }]).unwrap();
        memory_percent(&state, ONE)
    };
    assert_eq!(upgraded(Level::FIRST, mirrored("cc", 2)), None);
    assert_eq!(upgraded(Level::FIRST, model::testing::cluster_of("cc")), Some(100));
    assert_eq!(upgraded(Level::MIN, cluster(&[])), Some(100), "it had the limit already");
}

#[test]
fn a_standby_vm_counts_once_on_its_backup_node() {
    let (mut state, session) = model::testing::protected();
    let memory = Memory { available_mib: 500, for_guests_mib: Some(1500), ..Memory::default() };
    let promised = |state: &State| [ONE, TWO, NodeId(3)].map(|node| promised_mib(state, node, &memory, None));
    assert_eq!(promised(&state), [1000, 1000, 0]);
    assert_eq!([None, Some("vm1")].map(|except| memory.free_mib(&state, TWO, except)), [500, 1500]);
    let free = [(ONE, 0), (TWO, 0)].into();
    assert_eq!(n_plus_one::shortages(&state, &free), []);

    let mut failed = state.after_death(ONE);
    assert_eq!(promised(&failed), [0, 1000, 0]);
    run(&mut failed, vec![Command::Takeover { instance: INSTANCE, to: TWO, reason: String::new() }]).unwrap();
    assert_eq!(promised(&failed), [0, 1000, 0]);

    let migration = model::Uuid::max();
    run(&mut state, vec![Command::Prepare { instance: INSTANCE, migration, to: session.backup.node }]).unwrap();
    assert_eq!(promised(&state), [1000, 1000, 0]);
    assert_eq!(n_plus_one::shortages(&state, &free).len(), 1, "the session has ended");
}

#[test]
fn only_a_migration_is_bound_to_a_cpu_vendor() {
    let offer =
        |vendor: &str, features| Qemu { vendor: Some(vendor.into()), models: words("Old"), ..qemu(true, features) };
    let [intel, amd, unknown] = [offer("Intel", ""), offer("AMD", ""), qemu(true, "")]
        .map(|qemu| host(Inventory { qemu: Some(qemu), ..Inventory::default() }));
    let refusal = format!("no: {}", Obstacle::CpuVendor(VendorChange { from: "Intel".into(), to: "AMD".into() }));
    let warning = "yes, without its Intel CPU";
    for (level, policy, expected) in
        [(8, None, warning), (9, None, warning), (9, Some("allow"), "yes"), (9, Some("refuse"), &refusal)]
    {
        let mut state = cluster(policy.map(|policy| ("migration_cross_vendor", policy)).as_slice());
        state.level = Level(level);
        assert_eq!(verdict(&state, Purpose::Migration(&intel), TWO, Some(&amd)), expected);
        for purpose in [Purpose::Takeover, Purpose::Migration(&amd), Purpose::Migration(&unknown)] {
            assert_eq!(verdict(&state, purpose, TWO, Some(&amd)), "yes");
        }
    }
    assert_eq!(baseline(&[&offer("Intel", "avx2 fma"), &offer("AMD", "avx2")]).0.unwrap(), "Old,+avx2");
}

/// Returns an instance on node 1 that can run on any node. Node 2 is in a group of its own.
fn with_second_group() -> State {
    let mut state = mirrored("ccc", 2);
    let instance = state.instances.get_mut(&INSTANCE).unwrap();
    (instance.disk_template, instance.disks, instance.secondaries) = (DiskTemplate::Diskless, Vec::new(), Vec::new());
    state.nodes.get_mut(&TWO).unwrap().group = GroupId(Uuid::from_u128(u128::MAX));
    state
}

#[test]
fn another_group_is_the_last_resort_of_a_takeover_and_of_a_migration() {
    let (state, three) = (with_second_group(), NodeId(3));
    let instance = &state.instances[&INSTANCE];
    let hosts = |mib| [(TWO, Host::with_memory(90_000)), (three, Host::with_memory(mib))].into();
    assert_eq!(boot_node(&state, instance, &hosts(9000), |it| it.node != ONE), Some(three));
    assert_eq!(boot_node(&state, instance, &hosts(0), |it| it.node != ONE), Some(TWO));
    assert_eq!(MigrationTargets::new(&state).assign(instance, [TWO, three].into_iter(), |_| 0), Some(three));
}

#[test]
fn a_group_without_the_network_of_a_nic_is_an_obstacle() {
    let (mut state, id) = (with_second_group(), NetworkId(Uuid::from_u128(7)));
    let network = Network {
        name: "dmz".into(),
        subnet: None,
        settings: Default::default(),
        groups: [(state.nodes[&ONE].group, Params::new())].into(),
        ctime: Timestamp(0),
        mtime: Timestamp(0),
        serial_no: 1,
        tags: Default::default(),
    };
    state.networks.insert(id, network);
    let nic = Nic {
        uuid: Uuid::from_u128(8),
        name: None,
        mac: "aa:00:00:00:00:01".into(),
        ip: None,
        skipped: Default::default(),
        network: Some(id),
        params: Params::new(),
    };
    state.instances.get_mut(&INSTANCE).unwrap().nics = vec![nic];
    let refusal = "no: the network 'dmz' is not connected to its node group";
    assert_eq!(verdict(&state, Purpose::Takeover, TWO, None), refusal);
    assert_eq!(verdict(&state, Purpose::Takeover, NodeId(3), None), "yes");
    let group = state.nodes[&TWO].group;
    state.networks.get_mut(&id).unwrap().groups.insert(group, Params::new());
    assert_eq!(verdict(&state, Purpose::Takeover, TWO, None), "yes");
}

#[test]
fn a_stopped_instance_that_is_expected_to_start_has_weight_but_takes_no_memory() {
    let mut state = cluster(&[]);
    state.instances.get_mut(&INSTANCE).unwrap().want = AdminState::Down;
    let mut new = Newcomer::of(&state, &state.instances[&INSTANCE]);
    (new.size.template, new.size.memory_mib) = (DiskTemplate::Diskless, 3500);
    let chosen = |nodes: &[NodeId], expects_starts: bool| {
        let report = Capacity {
            host: Host::with_memory(if nodes.len() > 1 { 8000 } else { 4000 }),
            cpus: 4,
            ..Capacity::default()
        };
        let mut allocator = Allocator::new(&state, &nodes.iter().map(|node| (*node, report.clone())).collect());
        if expects_starts {
            allocator.expect_starts();
        }
        allocator.allocate(&new, &[state.nodes[&ONE].group], false)
    };
    assert_eq!(chosen(&[ONE, TWO], false), Some(vec![ONE]));
    assert_eq!(chosen(&[ONE, TWO], true), Some(vec![TWO]));
    assert_eq!(chosen(&[ONE], true), Some(vec![ONE]));
}
