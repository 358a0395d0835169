//! Reports what a restore with `allow_gaps` could not read.

use protocol::agent::BackupProgress;
use protocol::op::replies::RestoredBackup;

use crate::context::{Context, Halt};

/// Maximum number of gaps that the job log names.
const MAX_GAP_LINES: usize = 100;

/// Logs the gaps in the outcome of a restore's task, and adds them to the job's result.
pub async fn report(
    ctx: &Context,
    written: Option<BackupProgress>,
    result: RestoredBackup,
) -> Result<RestoredBackup, Halt> {
    let Some(BackupProgress::RestoredWithGaps { gaps, count, bytes_lost }) = written else { return Ok(result) };
    for gap in gaps.iter().take(MAX_GAP_LINES) {
        ctx.warn(format!("Gap in {}: {} bytes at offset {}", gap.disk, gap.length, gap.offset)).await?;
    }
    if gaps.len() > MAX_GAP_LINES {
        ctx.warn(format!("'cardume job info {}' lists {} of the {count} gaps", ctx.job(), gaps.len())).await?;
    }
    if count > 0 {
        ctx.warn(format!(
            "{bytes_lost} bytes in {count} gap(s) could not be restored, and read as zeroes. Check the guest's file \
             systems and data before you rely on them"
        ))
        .await?;
    }
    Ok(RestoredBackup { gaps: Some(gaps), bytes_lost: Some(bytes_lost), ..result })
}
