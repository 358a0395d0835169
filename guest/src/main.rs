//! `cardume-guest`: the test program inside a lab guest.
//!
//! `serve` proves that a guest's memory and disk have continued without interruption, and `check` verifies the disk's
//! side of that proof. `work` continuously writes and verifies blocks. `chain` exposes a wrong resume from a
//! checkpoint. `powerd` turns the ACPI power button into a clean shutdown. The protocol is in `README.md`.

mod chain;
mod journal;
mod power;
mod serve;
mod work;

use std::path::Path;
use std::process::ExitCode;

/// The default path of the continuity journal.
const DEFAULT_JOURNAL: &str = "/var/lib/cardume/counter";

/// The default TCP address of `serve`.
const DEFAULT_LISTEN: &str = "0.0.0.0:7000";

/// The default file and TCP address of `work`.
const DEFAULT_WORK: &str = "/var/lib/cardume/work";
const DEFAULT_WORK_LISTEN: &str = "0.0.0.0:7001";

/// The default file and TCP address of `chain`.
const DEFAULT_CHAIN: &str = "/var/lib/cardume/chain";
const DEFAULT_CHAIN_LISTEN: &str = "0.0.0.0:7002";

const USAGE: &str =
    "usage: cardume-guest serve [JOURNAL [ADDRESS:PORT]]   serve the boot id and a durable counter over TCP
       cardume-guest check [JOURNAL]                  check the journal for missing records
       cardume-guest work [FILE [ADDRESS:PORT]]       write and verify blocks, report over TCP
       cardume-guest chain [FILE [ADDRESS:PORT]]      serve linked replies, compare the disk with the memory
       cardume-guest powerd                           power off when the power button is pressed";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let outcome = match args.as_slice() {
        ["serve"] => serve::run(Path::new(DEFAULT_JOURNAL), DEFAULT_LISTEN),
        ["serve", journal] => serve::run(Path::new(journal), DEFAULT_LISTEN),
        ["serve", journal, listen] => serve::run(Path::new(journal), listen),
        ["check"] => check(Path::new(DEFAULT_JOURNAL)),
        ["check", journal] => check(Path::new(journal)),
        ["work"] => work::run(Path::new(DEFAULT_WORK), DEFAULT_WORK_LISTEN),
        ["work", file] => work::run(Path::new(file), DEFAULT_WORK_LISTEN),
        ["work", file, listen] => work::run(Path::new(file), listen),
        ["chain"] => chain::run(Path::new(DEFAULT_CHAIN), DEFAULT_CHAIN_LISTEN),
        ["chain", file] => chain::run(Path::new(file), DEFAULT_CHAIN_LISTEN),
        ["chain", file, listen] => chain::run(Path::new(file), listen),
        ["powerd"] => power::run(),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("cardume-guest: {message}");
            ExitCode::FAILURE
        }
    }
}

/// Prints a summary of the journal. Fails if an acknowledged record may be missing.
fn check(path: &Path) -> Result<(), String> {
    let summary = journal::read(path).map_err(|e| format!("{}: {e}", path.display()))?;
    println!("{summary}");
    if summary.holes.is_empty() { Ok(()) } else { Err("records are missing between older and newer ones".into()) }
}
