//! QEMU's run states, and what each means for the guest.

use serde::Deserialize;
use serde::de::IntoDeserializer as _;
use serde::de::value::Error;

use crate::state::LiveState;

/// The `status` in the reply to `query-status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum RunState {
    Running,
    /// Stopped for a checkpoint, which the guest does not notice.
    Colo,
    /// Not resumed since its creation, or since a reset while it was stopped.
    Prelaunch,
    Paused,
    /// Stopped by a debugger.
    Debug,
    /// The monitor's `savevm` and `loadvm` are at work.
    SaveVm,
    RestoreVm,
    Inmigrate,
    FinishMigrate,
    Postmigrate,
    /// Suspended to RAM by the guest itself (ACPI S3). `cont` does not end that.
    Suspended,
    IoError,
    Shutdown,
    InternalError,
    GuestPanicked,
    Watchdog,
}

impl RunState {
    /// Returns `None` for a state that a later QEMU has added.
    pub fn parse(status: &str) -> Option<RunState> {
        Result::<_, Error>::ok(RunState::deserialize(status.into_deserializer()))
    }

    /// Returns the guest's state, ignoring migration.
    pub fn guest(self) -> LiveState {
        match self {
            RunState::Running | RunState::Colo => LiveState::Running,
            RunState::Prelaunch
            | RunState::Paused
            | RunState::Debug
            | RunState::SaveVm
            | RunState::RestoreVm
            | RunState::Inmigrate
            | RunState::FinishMigrate
            | RunState::Postmigrate => LiveState::Paused,
            RunState::Suspended => LiveState::Asleep,
            RunState::IoError => LiveState::IoError,
            RunState::Shutdown => LiveState::Shutdown,
            RunState::InternalError | RunState::GuestPanicked | RunState::Watchdog => LiveState::Crashed,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::Value;

    use super::*;
    use crate::qemu::START_TIMEOUT;
    use crate::qemu::capabilities::with_probe_qemu;
    use crate::qemu::qmp::Qmp;

    #[tokio::test]
    async fn every_state_of_the_installed_qemu_is_known() {
        let query = |qmp: Qmp| async move { qmp.execute("query-qmp-schema", Value::Null, START_TIMEOUT).await };
        let schema = with_probe_qemu(Path::new("qemu-system-x86_64"), "tcg", query).await.unwrap();
        // The schema hides the names of its types.
        let mut enums = schema.as_array().unwrap().iter().filter_map(|kind| kind["values"].as_array());
        for state in enums.find(|values| values.contains(&"inmigrate".into())).unwrap() {
            assert!(RunState::parse(state.as_str().unwrap()).is_some(), "{state}");
        }
        assert_eq!(RunState::parse("hibernating"), None);
    }
}
