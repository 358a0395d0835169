//! Instances that run while their disks are still being filled from a backup or an imported machine.

use model::Instance;
use model::fill::FillProgress;
use model::health::Severity;
use protocol::backups::short_id;
use protocol::format::{Units, size};
use protocol::health::Code;

use super::Findings;

pub(super) fn check(found: &mut Findings<'_>) {
    for instance in found.instances() {
        check_instance(found, instance);
    }
}

fn check_instance(found: &mut Findings<'_>, instance: &Instance) {
    let (state, name) = (found.state, &instance.name);
    let Some((fill, progress)) = state.backups.fills.get(&instance.id).zip(state.fill_progress(instance)) else {
        return;
    };
    let source = &fill.source;
    let owner = instance.owner.filter(|owner| !state.has_ended(*owner));
    let cancel = format!("'cardume backup cancel-restore {name}' discards all that it has written");
    if let Some(owner) = owner.filter(|_| progress.is_stalled) {
        let node = state.node_name(owner.node);
        let text = format!(
            "{name} waits for {source}, which does not answer {node}. Its requests for data that is not copied yet hang."
        );
        let advice = format!(
            "Bring it back, and the copy continues; the daemon log of {node} has the cause. Otherwise {cancel}."
        );
        found.add(Code::RestoreStalled, name, Severity::Critical, text, advice);
    } else if progress.damaged_mib > 0 {
        let damaged = size(progress.damaged_mib as f64, Units::Human);
        let accept = format!("'cardume backup finish-restore --allow-gaps {name}'");
        let (fault, cure) = match source.backup() {
            Some((target, backup)) => (
                format!("are damaged in backup {} on {target}", short_id(backup)),
                format!(
                    "Put the target's damaged files back, and the restore continues. Or, once the rest is copied, accept \
                     zeroes there with {accept}. Otherwise"
                ),
            ),
            None => (
                "were not yet copied when the original was changed, or may have been".to_owned(),
                format!(
                    "If nothing was written to it, as after a reboot of its host, run 'cardume backup finish-restore \
                     --source-is-unchanged {name}'. Otherwise save what you need from the guest, and import it again:"
                ),
            ),
        };
        let text = format!("{name} can't read {damaged} of its disks, which {fault}.");
        let advice = format!("{cure} {cancel}.");
        found.add(Code::RestoreStalled, name, Severity::Critical, text, advice);
    }
    let (text, advice) = if instance.is_filled() {
        (
            format!("All data of {name} is copied, and the rest of the work is being finished."),
            format!("If this lasts, run 'cardume backup finish-restore {name}'."),
        )
    } else {
        let text =
            format!("{name} is being {}{}, and still depends on {source}.", source.participle(), describe(progress));
        let advice = match owner {
            Some(_) => "Keep that available. Snapshots and backups of the instance wait until the end.".to_owned(),
            None => format!("Nothing is copied while it is stopped: run 'cardume instance startup {name}'."),
        };
        (text, advice)
    };
    found.add(Code::RestoreUnfinished, name, Severity::Warning, text, advice);
}

fn describe(progress: FillProgress) -> String {
    let Some(data_mib) = progress.data_mib.filter(|mib| *mib > 0) else { return String::new() };
    let percent = data_mib.saturating_sub(progress.left_mib) * 100 / data_mib;
    format!(" ({percent}% copied, {} left)", size(progress.left_mib as f64, Units::Human))
}
