//! File systems that are full inside guests.

use model::AdminState;
use model::health::Severity::Warning;
use protocol::format::{Units, size};
use protocol::health::Code;
use protocol::usage::GuestFileSystem;

use super::{Findings, recorded};

/// Exempts a guest that keeps a file system full on purpose, or has mounted a full one read-only.
const EXEMPT_TAG: &str = "allow-full-fs";

pub(super) fn check(found: &mut Findings<'_>) {
    for instance in found.instances().filter(|it| it.want == AdminState::Up && !it.tags.contains(EXEMPT_TAG)) {
        let (name, facts) = (&instance.name, found.survey.facts(instance.primary));
        // A reboot or a migration frees no space.
        let Some(fullest) = facts.and_then(|facts| facts.probes.guest_file_systems.get(&instance.run?)) else {
            found.keep(Code::GuestFsFull, name);
            continue;
        };
        let limit = match recorded(found.state, Code::GuestFsFull, name) {
            Some(_) => GuestFileSystem::CLEARED_PERCENT,
            None => GuestFileSystem::FULL_PERCENT,
        };
        let Some(full) = fullest.as_ref().filter(|it| it.used_percent() >= limit) else { continue };
        let free = size((full.total_bytes.saturating_sub(full.used_bytes) >> 20) as f64, Units::Human);
        let (path, used) = (&full.mount_point, full.used_percent());
        let text = format!("The file system '{path}' in {name} is {used} % full, with {free} free.");
        let advice = format!(
            "Free space in the guest, or grow its disk with 'cardume instance grow-disk' and then the file system. If \
             it is meant to be full, run 'cardume instance add-tags {name} {EXEMPT_TAG}'."
        );
        found.add(Code::GuestFsFull, name, Warning, text, advice);
    }
}
