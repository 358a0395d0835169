//! Output of the benchmarks, the torture test and the lifecycle test.

use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;

/// Prints a line. Errors are ignored, so that a run continues if the reader has gone.
pub(crate) fn print_line(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

/// Writes a report to the file of `--json`, if there is one, with a description of the host.
pub(crate) fn write_json(path: Option<&Path>, mut report: serde_json::Value) -> anyhow::Result<()> {
    let Some(path) = path else { return Ok(()) };
    report["machine"] = crate::machine::describe().into();
    std::fs::write(path, format!("{report:#}\n")).with_context(|| format!("can't write {}", path.display()))
}
