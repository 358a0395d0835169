//! A situation for each part of a rule. All follow [`SET_UP`].

use super::steps::Operation::{self, *};
use super::steps::Script;
use super::steps::Step::*;

const A: usize = 0;
const B: usize = 1;

pub const ALL: &[&Script] = &[
    OTHER_WRITERS,
    NAMESAKES,
    OLDER_BACKUP,
    OVERTAKEN_SOURCE,
    TORN_UPDATE,
    INTERRUPTED_TEST,
    LATE_MARK,
    PLANNED_MOVE,
    CALLED_OFF_EARLY,
    CALLED_OFF_LATE,
    WAY_BACK,
    EQUAL_NUMBERS,
    DAMAGE_AT_REST,
    FORGED_MARK,
    RETURNING_SITE,
    RETURN_WITHOUT_TARGET,
];

/// The invariants of copies do not cover what a random step could do to a restored instance, so none follows these.
pub const WHOLE_SITES: &[&Script] =
    &[REMOVED_AT_SOURCE, DAMAGED_LIST, REPEATED_RECOVERY, REMOVED_COPY, RECOVERED_SITE_RETURNS, TRIAL_AND_RESTORE];

/// The instance runs at A, and B has a copy.
pub const SET_UP: &Script = &[(A, Run(Startup)), (A, Run(Backup)), (B, Run(Add))];

/// Y1: only a test starts a copy, and nothing else writes to it.
pub const OTHER_WRITERS: &Script = &[(B, MarkOnline), (B, Refused(WriteOnHost)), (B, Refused(Startup)), (B, Run(Test))];

/// Y2: the newest backups with the name are not those of the source. Then they expire, or `add` could follow them.
pub const NAMESAKES: &Script = &[(A, StoreNamesakes), (B, Run(Update)), (A, ExpireNamesakes)];

/// Y2: an older backup stays on the target, also after the one that the copy holds.
pub const OLDER_BACKUP: &Script =
    &[(A, Write), (A, Run(Backup)), (B, Run(Update)), (B, Run(Update)), (B, ExpireHeld), (B, Run(Update))];

/// Y2: all backups of A are from before the instance ran at B.
pub const OVERTAKEN_SOURCE: &Script = &[(B, Run(Promote)), (B, Run(Shutdown)), (A, Run(Backup)), (B, Refused(Add))];

/// Y3: B loses its power and the target in the middle of an update.
pub const TORN_UPDATE: &Script = &[
    (A, Write),
    (A, Run(Backup)),
    (B, Begin(Update, 0)),
    (B, AwaitWrite),
    (B, PowerFailure),
    (B, CutOff(true)),
    (B, Run(Promote)),
    (B, CutOff(false)),
];

/// Y3: B loses its power after a tested guest has written.
pub const INTERRUPTED_TEST: &Script = &[(B, Begin(Test, 0)), (B, AwaitWrite), (B, PowerFailure), (B, Run(Promote))];

/// Y4: B promotes without the target, and A goes on making backups.
pub const LATE_MARK: &Script =
    &[(B, CutOff(true)), (B, Run(Promote)), (B, CutOff(false)), (A, Run(Backup)), (B, Refused(Update))];

/// Y5: only a clean shutdown and its backup allow a planned promotion.
pub const PLANNED_MOVE: &Script = &[
    (A, Run(Backup)),
    (B, Refused(PromotePlanned)),
    (A, IgnoreShutdown(true)),
    (A, Refused(Handover)),
    (A, IgnoreShutdown(false)),
    (A, Run(Handover)),
    (B, Run(PromotePlanned)),
];

/// Y2: A calls a move off before B has fetched its last backup.
pub const CALLED_OFF_EARLY: &Script = &[(A, Run(Handover)), (A, Run(Promote)), (B, Run(Update))];

/// Y5: A calls a move off after B has fetched its last backup.
pub const CALLED_OFF_LATE: &Script =
    &[(A, Run(Handover)), (B, Run(Update)), (A, Run(Promote)), (B, Refused(PromotePlanned))];

/// Y6: A has writes that B never got.
pub const WAY_BACK: &Script = &[
    (B, Run(Promote)),
    (B, Run(Backup)),
    (A, Run(Shutdown)),
    (A, Run(Add)),
    (B, Run(Handover)),
    (A, Run(PromotePlanned)),
];

/// Y2 and Y6: both promote with the same number, and A gives way. Its last backup is then its only one with that number.
pub const EQUAL_NUMBERS: &Script = &[
    (A, Run(Handover)),
    (A, Run(Promote)),
    (B, CutOff(true)),
    (B, Run(Promote)),
    (B, CutOff(false)),
    (B, Run(Backup)),
    (A, Run(Shutdown)),
    (A, Run(Add)),
    (B, Run(Shutdown)),
    (B, Refused(Add)),
];

/// Y6: the disk of A no longer equals its last backup.
pub const DAMAGE_AT_REST: &Script =
    &[(A, Run(Handover)), (A, DamageDisk), (B, Run(PromotePlanned)), (B, Run(Backup)), (A, Run(Add))];

/// Y7: A overrules B, although a mark has the highest possible number. A site that believes it fails to start
/// the guest (Y8), so the invariants judge the promotions, and not the jobs' results.
pub const FORGED_MARK: &Script = &[(A, ForgeMark), (B, Begin(Promote, 500)), (A, Survey), (A, Begin(Promote, 500))];

/// Y8: A comes back after B has promoted, and starts the guest only when a person overrules B.
pub const RETURNING_SITE: &Script =
    &[(B, Run(Promote)), (A, PowerFailure), (A, Refused(Startup)), (A, Refused(Reboot)), (A, Run(Promote))];

/// Y8: A comes back without the target. The mark that it reads later neither stops the guest nor ends a reboot halfway.
pub const RETURN_WITHOUT_TARGET: &Script = &[
    (B, Run(Promote)),
    (A, CutOff(true)),
    (A, PowerFailure),
    (A, Run(Startup)),
    (A, CutOff(false)),
    (A, Survey),
    (A, Run(Reboot)),
    (A, Run(Shutdown)),
    (A, Refused(Startup)),
];

const RECOVER: Operation = RestoreSite { source_is_off: true };

/// Y9: A removes the instance after its last backup.
pub const REMOVED_AT_SOURCE: &Script = &[(B, Run(Remove)), (A, Run(Remove)), (A, Survey), (B, Run(RECOVER))];

/// Y9: the only list that says that the guest was stopped is damaged.
pub const DAMAGED_LIST: &Script =
    &[(B, Run(Remove)), (A, Run(Shutdown)), (A, Survey), (A, DamageList), (B, Run(RECOVER))];

/// Y10: only the second recovery starts the guest. The first lacks the operator's word, and the third follows a shutdown.
pub const REPEATED_RECOVERY: &Script = &[
    (B, Run(Remove)),
    (B, Run(RestoreSite { source_is_off: false })),
    (B, Run(RECOVER)),
    (B, ReportGuest),
    (B, Run(Shutdown)),
    (B, Run(RECOVER)),
];

/// Y11: B removes a copy that its subscription has added.
pub const REMOVED_COPY: &Script = &[(B, Run(Remove)), (B, Run(Follow)), (B, Run(Remove)), (B, Survey)];

/// Y12: A comes back after B has recovered it.
pub const RECOVERED_SITE_RETURNS: &Script =
    &[(B, Run(Remove)), (B, Run(RECOVER)), (A, PowerFailure), (A, Refused(Startup))];

/// Y12: a restore takes the instance from A only on the operator's word.
pub const TRIAL_AND_RESTORE: &Script = &[
    (B, Run(Remove)),
    (B, Run(Restore { source_is_off: false })),
    (A, PowerFailure),
    (A, Run(Startup)),
    (B, Run(Remove)),
    (B, Run(Restore { source_is_off: true })),
    (A, PowerFailure),
    (A, Refused(Startup)),
];
