//! Fetches the picture of a boot test from the node that has taken it.

use model::State;
use protocol::agent::calls;
use protocol::boot_test::BootTestPicture;
use protocol::{ErrorCode, Failure};

use super::ask;
use crate::term::MasterTerm;

/// `state` has only the instances that the caller may see.
pub(crate) async fn picture(term: &MasterTerm, state: &State, name: &str) -> Result<BootTestPicture, Failure> {
    let instance = state.find_instance(name)?;
    let refused = |why: &str| Failure::refused(ErrorCode::WrongState, format!("Instance '{}' {why}", instance.name));
    let test = state.backups.boot_test(instance.id).ok_or_else(|| refused("has had no boot test"))?;
    let node = test.picture.ok_or_else(|| refused("has no picture of its last boot test"))?;
    if !state.backup_nodes().contains(&node) {
        return Err(refused(
            "has the picture of its last boot test on a server that is down; a new test takes another",
        ));
    }
    let png = ask(term, node, calls::ReadPicture { instance: instance.id, job: test.job }).await?;
    Ok(BootTestPicture { png })
}
