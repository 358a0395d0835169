//! The CPU time of a lab's processes.

use std::time::Duration;

use anyhow::Context as _;
use nix::time::clock_getcpuclockid;
use nix::unistd::{Pid, SysconfVar, sysconf};

use crate::Lab;
use crate::parts::{command_lines, namespace};

/// Returns whether a program is Cardume, which may execute itself as `/proc/self/exe`.
pub(super) fn is_cardume(program: &str) -> bool {
    ["cardume", "exe"].contains(&program)
}

/// Returns the CPU time so far of the processes on some nodes whose program `counts`, by its file name. It includes
/// their children that have exited, which the kernel reports only in clock ticks.
pub(super) fn time(lab: &Lab, nodes: &[&str], counts: impl Fn(&str) -> bool) -> anyhow::Result<Duration> {
    let nodes = nodes.iter().map(|node| Ok(namespace(lab.node(node)?.pid()?)?)).collect::<anyhow::Result<Vec<_>>>()?;
    let ticks_per_second = sysconf(SysconfVar::CLK_TCK)?.context("the clock tick is unknown")? as f64;
    let time = |(pid, line): (i32, Vec<String>)| {
        line.first()?.rsplit('/').next().filter(|program| counts(program))?;
        namespace(pid).ok().filter(|node| nodes.contains(node))?;
        let own = Duration::from(clock_getcpuclockid(Pid::from_raw(pid)).ok()?.now().ok()?);
        let ticks = ticks_of_children(&std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)?;
        Some(own + Duration::from_secs_f64(ticks as f64 / ticks_per_second))
    };
    Ok(command_lines()?.into_iter().filter_map(time).sum())
}

/// Adds fields 16 and 17 of `/proc/PID/stat`. The name in parentheses may contain anything.
fn ticks_of_children(stat: &str) -> Option<u64> {
    stat.rsplit_once(')')?.1.split_whitespace().skip(13).take(2).map(|ticks| ticks.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_have_user_and_system_time() {
        assert_eq!(ticks_of_children("1 (a) b) S 4 5 6 7 8 9 10 11 12 13 14 15 1600 17 18"), Some(1617));
    }
}
