//! The feature level that each RPC requires.

use model::Level;

use super::Call;

impl Call {
    /// The level that introduced it: below that a node may not understand it, and the master does not send it. A new field is
    /// `skip_serializing_if` its default, and counts as the new level where it is set.
    pub fn since(&self) -> Level {
        match self {
            Call::RunBackupTask { task, .. } => task.since(),
            Call::ForgetBackups { expiry: super::Expiry::Vanished(_), .. } => Level::BACKUP_ACCOUNTING,
            Call::RunImageTask { task, .. } if matches!(**task, super::ImageTask::Link { .. }) => Level::THIN_CLONES,
            _ => self.base_level(),
        }
    }
}
