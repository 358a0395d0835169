use model::Uuid;
use model::testing::{INSTANCE, mirrored};
use serde_json::{Value, from_value, json};

use super::*;

const SOURCE: Uuid = Uuid::from_u128(0xa << 124);
const OTHER: Uuid = Uuid::from_u128(0xb << 124);
const NOW: Timestamp = Timestamp(1_000_000_000);

/// Returns a cluster with the instance `vm1` and the target `nas`.
fn cluster() -> State {
    let mut state = mirrored("cc", 2);
    let target = json!({"id": Uuid::nil(), "repository": {"location": {"directory": "/b"}, "key": "k"},
        "repository_id": "r", "trusted": true, "ctime": 0, "failures": {}});
    state.backups.targets.insert("nas".into(), from_value(target).unwrap());
    state
}

fn id(name: &str) -> InstanceId {
    InstanceId(Uuid::from_u128(name.bytes().fold(1, |sum, byte| sum << 8 | u128::from(byte))))
}

fn backup(name: &str, second: u64, changes: Value) -> BackupEntry {
    let mut entry = json!({"id": format!("{second:08}"), "instance": name, "instance_id": id(name), "cluster": "old",
        "cluster_id": SOURCE, "time": second * 1_000_000, "frozen": false, "disks": []});
    entry.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    from_value(entry).unwrap()
}

/// Returns a target on which each instance has a backup of second 100, and a list of second 200. Each instance has
/// its name as its tag, and `web` starts after `zdb`.
fn target(instances: &[(&str, LastState)]) -> Readings {
    let listed = instances.iter().filter(|(_, state)| *state != LastState::Removed).map(|(name, state)| {
        let (tags, (networks, pools)) = ([name.to_string()].into(), Default::default());
        let (is_mirrored, is_expected) = (true, *name != "no-backup");
        (
            id(name),
            ListedInstance { name: name.to_string(), state: *state, tags, networks, pools, is_mirrored, is_expected },
        )
    });
    let start_order = [("web".to_owned(), Rule { after: ["zdb".to_owned()].into(), ..Rule::default() })].into();
    let list = InstanceList { cluster: SOURCE, at: Timestamp(200_000_000), instances: listed.collect(), start_order };
    let backups = instances.iter().map(|(name, _)| backup(name, 100, json!({}))).collect();
    Readings { backups, lists: vec![list], marks: Vec::new() }
}

fn mark(name: &str, site: Uuid, number: u32) -> Promotion {
    let site = json!({"id": site, "name": "second"});
    from_value(json!({"instance": id(name), "number": number, "site": site, "at": 0, "repository_id": "r"})).unwrap()
}

fn request() -> BackupRestoreSite {
    BackupRestoreSite { target: "nas".into(), source_is_off: true, ..BackupRestoreSite::default() }
}

/// Returns each name with its action, and a star if it is started; or the refusal.
fn planned(state: &State, op: &BackupRestoreSite, read: &Readings) -> String {
    let word = |it: &SiteInstance| format!("{}:{:?}{}", it.name, it.action, if it.start { "*" } else { "" });
    match Plan::new(state, op, read, NOW) {
        Ok(plan) => Vec::from_iter(plan.report().instances.iter().map(word)).join(" "),
        Err(refusal) => refusal.text,
    }
}

#[test]
fn what_existed_comes_back_in_start_order_and_starts_only_if_the_source_is_off() {
    use LastState::*;
    let states = [("web", Running), ("zdb", Running), ("a", Stopped), ("b", Offline), ("c", Removed), ("d", Standby)];
    let (state, read) = (cluster(), target(&states));
    let all = "zdb:Restore* web:Restore* a:Restore b:Restore c:Skip d:Skip";
    assert_eq!(planned(&state, &request(), &read), all);
    assert_eq!(planned(&state, &BackupRestoreSite { source_is_off: false, ..request() }, &read), all.replace('*', ""));
    let tags = ["web".to_owned(), "a".to_owned()].into();
    assert_eq!(planned(&state, &BackupRestoreSite { tags, ..request() }, &read), "web:Restore* a:Restore");
}

#[test]
fn a_guest_of_unknown_state_is_not_started() {
    let mut read = target(&[("a", LastState::Running)]);
    read.backups.push(backup("late", 201, json!({})));
    assert_eq!(planned(&cluster(), &request(), &read), "a:Restore* late:Restore");
    read.lists.clear();
    read.backups.push(backup("b", 300, json!({"instance": "a"})));
    read.backups.push(backup("c", 300, json!({"site": {"promotion": 0, "last": "handover"}})));
    assert_eq!(planned(&cluster(), &request(), &read), "a:Restore late:Restore a:Skip c:Skip");
    let by_tag = BackupRestoreSite { tags: ["a".to_owned()].into(), ..request() };
    assert!(planned(&cluster(), &by_tag, &read).contains("tags are unknown"));
}

#[test]
fn only_a_later_promotion_by_another_cluster_takes_an_instance_away() {
    let mut read = target(&[("a", LastState::Running)]);
    read.marks.push(mark("a", OTHER, 1));
    assert_eq!(planned(&cluster(), &request(), &read), "a:Skip");
    // It has moved back, and the source's backup is from before it left.
    read.marks.push(mark("a", SOURCE, 2));
    assert_eq!(planned(&cluster(), &request(), &read), "a:Fail");
    read.backups.push(backup("a", 150, json!({"site": {"promotion": 2}})));
    assert_eq!(planned(&cluster(), &request(), &read), "a:Restore*");
}

#[test]
fn a_mark_of_this_cluster_counts_only_once_it_has_made_a_backup() {
    let (state, mut read) = (cluster(), target(&[("a", LastState::Running)]));
    let own = state.cluster.as_ref().unwrap().uuid;
    read.marks.push(mark("a", own, 1));
    assert_eq!(planned(&state, &request(), &read), "a:Restore*");
    read.backups.push(backup("a", 300, json!({"cluster_id": own, "site": {"promotion": 1}})));
    assert_eq!(planned(&state, &request(), &read), "a:Skip");
}

#[test]
fn what_exists_is_kept_and_what_is_doubtful_or_lacks_a_backup_fails() {
    let mut read = target(&["vm1", "a", "b", "no-backup"].map(|name| (name, LastState::Running)));
    read.backups.truncate(2);
    read.backups.push(backup("a", 150, json!({"doubt": "suspect"})));
    assert_eq!(planned(&cluster(), &request(), &read), "a:Fail b:Fail no-backup:Skip vm1:Fail");
    let earlier = BackupRestoreSite { at: Some(149), ..request() };
    assert!(planned(&cluster(), &earlier, &read).starts_with("a:Restore* "));

    let mut read = target(&[("renamed", LastState::Running)]);
    read.backups[0].instance_id = INSTANCE;
    let listed = read.lists[0].instances.pop_first().unwrap().1;
    read.lists[0].instances.insert(INSTANCE, listed);
    assert_eq!(planned(&cluster(), &request(), &read), "vm1:Keep");
}

#[test]
fn the_source_is_the_only_other_cluster_or_the_one_that_is_named() {
    let (state, mut read) = (cluster(), target(&[("a", LastState::Running)]));
    read.backups.push(backup("own", 300, json!({"cluster_id": state.cluster.as_ref().unwrap().uuid})));
    let of = |cluster: &str| BackupRestoreSite { cluster: Some(cluster.into()), ..request() };
    for op in [request(), of("OLD"), of("a0000000")] {
        assert_eq!(planned(&state, &op, &read), "a:Restore*");
    }
    read.backups.push(backup("b", 300, json!({"cluster_id": OTHER, "cluster": "second"})));
    assert!(planned(&state, &request(), &read).starts_with("Several clusters"));
    assert!(planned(&state, &of("third"), &read).contains("no backups of cluster 'third', only of 'second'"));
    assert_eq!(planned(&state, &of("second"), &read), "b:Restore");
}
