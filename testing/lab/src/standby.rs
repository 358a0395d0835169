//! Control over when standby copies are updated.

use crate::{Error, Lab};

/// The arguments of `cardume` for an update that [`Lab::reject_automatic_updates`] lets pass.
pub const MANUAL_UPDATE: &str = "standby update --reason manual";

impl Lab {
    /// Adds job filters that reject the updates which the master of a node's cluster queues by itself.
    pub fn reject_automatic_updates(&self, node: &str) -> Result<(), Error> {
        for filter in [
            r#"--priority=0 --action=ACCEPT --predicates='[["reason", ["=", "reason", "manual"]]]'"#,
            r#"--priority=1 --action=REJECT --predicates='[["opcode", ["=", "OP_ID", "OP_STANDBY_UPDATE"]]]'"#,
        ] {
            self.run_checked(node, &format!("gnt-filter add {filter}"))?;
        }
        Ok(())
    }
}
