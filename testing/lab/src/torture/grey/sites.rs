//! Faults that involve a second site, with which the cluster shares a backup target.

use std::time::Duration;

use super::super::FIRST_GUEST;
use super::faults::{Effect, GreyFault};
use super::shell;
use crate::{Guests, Lab};

/// The only server of the second site.
const SITE: &str = "node03";
const SHARED: &str = "/srv/ganeti/shared-file-storage";
/// An instance of the second site, of which the cluster has a copy during a round.
const REMOTE: &str = "remote";
/// The maximum age of that copy. The intervals at which the master reads the target are shorter.
pub(super) const NOTICE_DELAY: Duration = Duration::from_secs(120);

pub(super) const ALL: [GreyFault; 3] = [
    GreyFault {
        name: "the updates of a standby copy fail",
        inject: break_updates,
        remove: mend_updates,
        problem: ("standby_failing", "The update of the standby copy remote"),
        effect: Effect::None,
    },
    GreyFault {
        name: "the updates of a standby copy fail until it is too old",
        inject: break_updates,
        remove: mend_updates,
        problem: ("standby_stale", "The standby copy remote has the data of"),
        effect: Effect::None,
    },
    GreyFault {
        name: "another site promotes its copy of the guest",
        inject: |lab, node| {
            shell(lab, node, &format!("cardume backup run --target offsite {FIRST_GUEST}"))?;
            shell(lab, SITE, &format!("cardume standby add -f {FIRST_GUEST}"))?;
            // The sites of a lab share their network, where a second guest would answer the client too.
            shell(lab, SITE, &format!("cardume standby promote -f --no-start {FIRST_GUEST}"))
        },
        remove: |_, _| Ok(()),
        problem: ("promoted_elsewhere", "vm1 may run twice: cluster 'cluster02'"),
        effect: Effect::None,
    },
];

/// Creates the second site.
pub(in crate::torture) fn prepare(lab: &Lab, guests: &Guests) -> anyhow::Result<()> {
    lab.wait_for_daemon(SITE)?;
    let options = "--enabled-hypervisors=kvm --master-netdev=br0 -D drbd:sparse=yes";
    shell(lab, SITE, &format!("cardume cluster init {options} -H '{}' cluster02", guests.parameters()))?;
    shell(lab, SITE, "ip link add br7 up type bridge")?;
    let add = format!("cardume backup target add --key-file {SHARED}/key offsite {SHARED}/offsite");
    shell(lab, SITE, &format!("{add} --generate-key"))?;
    shell(lab, "node01", &add)?;
    let options = "-t file -s 16m -o busybox+default --no-install --no-start --no-nics --no-name-check --no-ip-check";
    shell(lab, SITE, &format!("cardume instance add {options} -n {SITE} {REMOTE}"))
}

/// Gives the cluster a copy, and its source a newer backup whose data is missing.
fn break_updates(lab: &Lab, node: &str) -> anyhow::Result<()> {
    let (back_up, max_age) = (format!("cardume backup run {REMOTE}"), NOTICE_DELAY.as_secs());
    shell(lab, SITE, &back_up)?;
    shell(lab, node, &format!("cardume standby add --target offsite --max-age {max_age}s {REMOTE}"))?;
    // Otherwise the update could come before the fault.
    shell(lab, node, "cardume cluster queue drain")?;
    shell(lab, SITE, &format!("{back_up}; mv {SHARED}/offsite/data {SHARED}/away"))?;
    shell(lab, node, "cardume cluster queue undrain")
}

fn mend_updates(lab: &Lab, _: &str) -> anyhow::Result<()> {
    shell(lab, SITE, &format!("mv -T {SHARED}/away {SHARED}/offsite/data; cardume backup run {REMOTE}"))?;
    // The copy must stay young, however long the guests' checks take.
    shell(lab, SITE, &format!("cardume backup schedule set --every 1m often {REMOTE}"))
}

/// Removes the copy after its round was judged, since other faults would make its updates fail.
pub(super) fn clean_up(lab: &Lab, node: &str) -> anyhow::Result<()> {
    if lab.run_checked(node, "cardume instance list --no-headers -o name")?.contains(REMOTE) {
        shell(lab, SITE, "cardume backup schedule remove often")?;
        shell(lab, node, &format!("cardume instance remove -f {REMOTE}"))?;
    }
    Ok(())
}

pub(super) fn has(fault: &GreyFault) -> bool {
    ALL.iter().any(|own| own.name == fault.name)
}
