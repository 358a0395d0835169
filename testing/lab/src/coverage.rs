//! Records which of Ganeti's commands have succeeded in a lab, for `scripts/compatibility.sh`.
//!
//! If `CARDUME_TEST_COMMAND_LOG` names a file, each such command is appended to it as a line like `gnt-node list`.

use std::fs::File;
use std::io::Write;
use std::process::ExitStatus;

/// With these options, exit code 0 does not mean that a command did its work.
const NO_PROOF: [&str; 4] = ["--help", "-h", "--dry-run", "--submit"];

/// Records a command line that has finished on a node.
pub(crate) fn record(line: &str, status: ExitStatus) {
    let Some(log) = std::env::var_os("CARDUME_TEST_COMMAND_LOG").filter(|_| status.success()) else { return };
    let lines: String = succeeded(line).into_iter().map(|command| command + "\n").collect();
    // Append with a single write, because tests run in parallel.
    let written =
        File::options().create(true).append(true).open(&log).and_then(|mut it| it.write_all(lines.as_bytes()));
    if let Err(error) = written {
        eprintln!("cannot append to {} (CARDUME_TEST_COMMAND_LOG): {error}", log.display());
    }
}

/// Returns the commands that must have succeeded if the line did: the last one of each pipeline in a chain of `&&`. A
/// line with any other shell syntax proves nothing.
fn succeeded(line: &str) -> Vec<String> {
    let line = without_quoted_text(line.strip_prefix("sh -c ").unwrap_or(line)).replace("2>&1", "");
    let is_plain =
        |pipeline: &str| !pipeline.contains("||") && !pipeline.contains([';', '&', '!', '#', '(', '`', '\n']);
    if !line.split("&&").all(is_plain) {
        return Vec::new();
    }
    let command = |pipeline: &str| {
        let words: Vec<&str> = pipeline.rsplit('|').next()?.split_whitespace().collect();
        let [tool, command, ..] = words[..] else { return None };
        let counts = tool.starts_with("gnt-") && !words.iter().any(|word| NO_PROOF.contains(word));
        counts.then(|| format!("{tool} {command}"))
    };
    line.split("&&").filter_map(command).collect()
}

fn without_quoted_text(line: &str) -> String {
    let mut open = None;
    let is_outside = |c: &char| {
        match open {
            None if matches!(c, '\'' | '"') => open = Some(*c),
            Some(quote) if quote == *c => open = None,
            _ => return open.is_none(),
        }
        false
    };
    line.chars().filter(is_outside).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_decides_the_exit_code_counts() {
        for (line, commands) in [
            ("gnt-cluster init -s 10.1.0.5 cluster01", &["gnt-cluster init"][..]),
            ("sh -c gnt-node list --separator='|' 2>&1", &["gnt-node list"]),
            ("sh -c printf 'ssd\\n' | gnt-group add-tags --from=- default", &["gnt-group add-tags"]),
            ("sh -c gnt-node modify node02 && gnt-node add node02", &["gnt-node modify", "gnt-node add"]),
            ("sh -c gnt-job list | tail -n 1", &[]),
            ("sh -c gnt-job list || true", &[]),
            ("sh -c true || gnt-job list", &[]),
            ("sh -c gnt-job list; true", &[]),
            ("sh -c gnt-job list &", &[]),
            ("sh -c ! true | gnt-job list", &[]),
            ("sh -c true # | gnt-job list", &[]),
            ("sh -c echo 'true | gnt-job list'", &[]),
            ("sh -c echo $(true | gnt-job list )", &[]),
            ("sh -c gnt-node remove --dry-run node02", &[]),
            ("sh -c gnt-node remove --help", &[]),
        ] {
            assert_eq!(succeeded(line), commands, "{line}");
        }
    }
}
