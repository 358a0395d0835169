//! Instances without disks.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use model::DiskTemplate;

use crate::error::{Error, Result};
use crate::{Attachment, DiskSpec, Health, Template};

/// The diskless template. Operations that need a disk fail.
#[derive(Clone, Copy, Debug)]
pub struct Diskless;

fn no_disk<T>(disk: &DiskSpec) -> Result<T> {
    Err(Error::Diskless { instance: disk.instance.clone() })
}

#[async_trait]
impl Template for Diskless {
    fn name(&self) -> &'static str {
        DiskTemplate::Diskless.name()
    }

    fn mirrored(&self) -> bool {
        false
    }

    async fn create(&self, disk: &DiskSpec) -> Result<()> {
        no_disk(disk)
    }

    async fn remove(&self, _disk: &DiskSpec) -> Result<()> {
        Ok(())
    }

    async fn rename(&self, _disk: &DiskSpec, _to: &str) -> Result<()> {
        Ok(())
    }

    async fn grow(&self, disk: &DiskSpec, _size_mib: u64) -> Result<()> {
        no_disk(disk)
    }

    async fn activate(&self, disk: &DiskSpec) -> Result<Attachment> {
        no_disk(disk)
    }

    async fn deactivate(&self, _disk: &DiskSpec) -> Result<()> {
        Ok(())
    }

    async fn check(&self, disk: &DiskSpec) -> Result<Health> {
        no_disk(disk)
    }

    async fn orphans(&self, _dir: &Path, _known: &[DiskSpec]) -> Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }
}
