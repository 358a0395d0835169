//! What this machine has for guests. LVM and Xen take a while to say it, longer than who types a list waits for a node; such a
//! one gets what they said last.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hypervisor::NodeInfo;
use parking_lot::Mutex;
use protocol::Failure;
use storage::Space;

use super::{Agent, hypervisor_failed, storage_failed};

/// How long LVM may take to say what is free. It waits for its own locks, and while guests boot on a small machine.
const LVM: Duration = Duration::from_secs(30);
/// How long they may take where the answer is wanted soon.
const SOON: Duration = Duration::from_millis(400);

/// Memory, processors and space.
#[derive(Clone, Debug)]
pub(super) struct Resources {
    pub info: NodeInfo,
    pub files: Space,
    /// Where replicas of mirrored disks are.
    pub mirrors: Space,
    /// The volume group, if there is to be one.
    pub group: Option<Space>,
}

/// What the slow ones said last.
#[derive(Default)]
pub(super) struct Known {
    /// By hypervisor.
    machine: Recent<NodeInfo>,
    /// By volume group.
    group: Recent<Space>,
}

/// What was found last and of what, and whose turn it is to look.
struct Recent<T> {
    last: Arc<Mutex<Option<(String, T)>>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self { last: Arc::default(), turn: Arc::default() }
    }
}

impl<T: Clone + Send + 'static> Recent<T> {
    /// What `look` finds; with `soon` what was found before, if that takes too long now. It is carried on for who asks next.
    async fn get(
        &self,
        of: &str,
        soon: bool,
        look: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T, Failure> {
        let before = || {
            let last = self.last.lock().clone();
            last.filter(|(asked, _)| soon && asked == of).map(|(_, last)| last)
        };
        let turn = self.turn.clone().try_lock_owned();
        if let Some(last) = before().filter(|_| turn.is_err()) {
            return Ok(last);
        }
        let (noted, asked) = (self.last.clone(), of.to_owned());
        let mut looking = tokio::spawn(async move {
            let _turn = turn;
            let found = look.await?;
            *noted.lock() = Some((asked, found.clone()));
            Ok(found)
        });
        let found = match tokio::time::timeout(SOON, &mut looking).await {
            Ok(found) => found,
            Err(_) => match before() {
                Some(last) => return Ok(last),
                None => looking.await,
            },
        };
        found.unwrap_or_else(|error| Err(Failure::failed(format!("Cannot determine this node's resources: {error}"))))
    }
}

impl Agent {
    /// What there is now; with `soon` what there was when it was last looked, if that takes too long now.
    pub(super) async fn resources(&self, folder: &Path, volumes: &str, soon: bool) -> Result<Resources, Failure> {
        // Under Xen, this system's kernel knows only its own share of the machine.
        let lowest = self.hypervisor("xen-pvm").or_else(|_| self.hypervisor("kvm"))?.clone();
        let name = lowest.name();
        let machine = async move { lowest.node_info().await.map_err(hypervisor_failed) };
        let group = async {
            if volumes.is_empty() {
                return Ok(None);
            }
            let path = PathBuf::from(volumes);
            self.resources.group.get(volumes, soon, async move { Ok(group_space(&path).await) }).await.map(Some)
        };
        let (info, group) = tokio::try_join!(self.resources.machine.get(name, soon, machine), group)?;
        let space = |folder| storage::space(folder).map_err(storage_failed);
        let replicas = self.config.replicas();
        Ok(Resources { info, files: space(folder)?, mirrors: group.map_or_else(|| space(&replicas), Ok)?, group })
    }
}

/// The space of a volume group; none if it can't be had. Who asks for a node's memory must not fail for its volumes.
async fn group_space(folder: &Path) -> Space {
    let why = match tokio::time::timeout(LVM, storage::lvm::group_space(folder)).await {
        Ok(Ok(space)) => return space,
        Ok(Err(error)) => crate::chain(&error),
        Err(_) => format!("LVM did not answer within {LVM:?}"),
    };
    tracing::warn!(group = %folder.display(), why, "the volume group counts as full");
    Space { total_mib: 0, free_mib: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_is_in_a_hurry_gets_what_was_found_before_of_the_same_thing() {
        let recent = Recent::default();
        let slow = |found: u8| async move {
            tokio::time::sleep(10 * SOON).await;
            Ok(found)
        };
        assert_eq!(recent.get("a", true, slow(1)).await, Ok(1));
        assert_eq!(recent.get("a", true, slow(2)).await, Ok(1));
        tokio::time::sleep(10 * SOON).await;
        assert_eq!(recent.get("a", true, slow(3)).await, Ok(2));
        assert_eq!(recent.get("a", false, slow(4)).await, Ok(4));
        assert_eq!(recent.get("b", true, slow(5)).await, Ok(5));
    }
}
