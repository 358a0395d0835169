//! The loads through QEMU's own NBD client, as a guest's requests arrive, but without an emulated CPU in the way.

use anyhow::Context as _;

use super::disks::Disks;
use super::fio::Load;

/// `qemu-img bench` has no random offsets. A step of a prime number of blocks visits each once, far from the last.
const SCATTERED: &str = "-s 4k -S 40028k";

/// Runs a load for very roughly this long. Returns the number of requests, and their rate.
pub(super) fn run(disks: &Disks<'_>, load: Load, seconds: u32) -> anyhow::Result<(f64, f64)> {
    let (options, per_second) = match load {
        Load::Write => (format!("{SCATTERED} -d 1 -w"), 4000),
        Load::WriteDeep => (format!("{SCATTERED} -d 32 -w"), 16_000),
        Load::WriteFlush => (format!("{SCATTERED} -d 1 -w --flush-interval=1"), 2000),
        Load::Read => (format!("{SCATTERED} -d 1"), 8000),
        Load::ReadDeep => (format!("{SCATTERED} -d 32"), 32_000),
        Load::WriteLarge => ("-s 1m -d 4 -w".to_owned(), 400),
        Load::ReadLarge => ("-s 1m -d 4".to_owned(), 1000),
    };
    let (count, uri) = (per_second * seconds, disks.exports[0].uri());
    let line = format!("qemu-img bench -f raw -t none --pattern=90 -c {count} {options} '{uri}'");
    let output = disks.lab.run_checked("node01", &line)?;
    let elapsed = output.split_once("Run completed in ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    let elapsed: f64 = elapsed.with_context(|| format!("qemu-img's output is not understood: {output}"))?;
    Ok((f64::from(count), f64::from(count) / elapsed))
}
