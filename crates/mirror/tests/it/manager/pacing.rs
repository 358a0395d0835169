//! Tests of background work that yields (protocol, 5.5).

use model::pacing::Slowdown;
use model::snapshot::Purpose;
use model::{ClusterChange, DiskTemplate, Level, ParamValue};

use super::snapshots::{fill, read, take};
use super::*;

fn set(lab: &Lab, name: &str, value: ParamValue) {
    let diskparams = [(DiskTemplate::Drbd, [(name.to_owned(), Some(value))].into())].into();
    let change = ClusterChange { diskparams, ..ClusterChange::default() };
    lab.log.run(vec![Command::ModifyCluster(change)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_yields_to_the_resync_of_a_disk_on_one_copy_until_pacing_is_switched_off() {
    let lab = Lab::new(2, prompt_outdating()).await;
    lab.log.edit(|state| state.level = Level::PACING);
    for name in ["c-min-rate", "c-max-rate"] {
        set(&lab, name, ParamValue::Int(1));
    }
    let (saved, degraded) = (lab.add_disk(&[1], 1).await, lab.add_disk(&[1, 2], 4).await);
    let device = lab.device(1, &saved, lab.own(&saved, 1).await.0);
    // This spans several small transfers, and leaves a hole after them.
    fill(&device, 4096, 600 << 10, 7).await;
    let (content, snapshot) = (device.read(0, 1 << 20).await.unwrap(), take(&lab, &saved, Purpose::User).await);

    let (run, _) = lab.own(&degraded, 1).await;
    lab.stop(2).await;
    fill(&lab.device(1, &degraded, run), 0, 4 << 20, 1).await;
    lab.log.until("the outdating", |state| degraded.members(state) == 1).await;
    lab.start(2).await;

    for (is_on, expected) in [(true, Some(Slowdown { yield_percent: 75, for_resync: true })), (false, None)] {
        set(&lab, "pacing", ParamValue::Bool(is_on));
        let back_up = async {
            loop {
                fill(&device, 8192, 4096, 9).await;
                assert_same(&read(&lab, 1, saved.disk, snapshot).await, &content, 0);
                if lab.status(1, &saved).await.delays.is_some_and(|delays| delays.slowdown == expected) {
                    break;
                }
            }
        };
        timeout(HANG_TIMEOUT, back_up).await.expect("the status does not follow the setting");
    }
    lab.end().await;
}
