//! `cardume lab thesis`: runs the validation chapter of the thesis that Cardume is based on, with Xen guests installed
//! by debootstrap on mirrored volumes of emulated nodes. The commands run as printed; any correction is shown.

mod steps;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;

use crate::demo::{Screen, tear_down_on_interrupt};
use crate::{Config, Emulated, Lab, emulated};
use steps::{Action, CHAPTER, Step};

/// The timeout of a command, which is long because the machines are emulated.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(900);

/// Ctrl-], which detaches from a console.
const ESCAPE: u8 = 0x1d;

/// Options of `cardume lab thesis`.
#[derive(Debug, Args)]
pub struct ThesisArgs {
    /// Leave the lab running afterwards
    #[arg(long)]
    keep: bool,
    /// Install this Debian package on the nodes instead of using the local binary
    #[arg(long, value_name = "FILE")]
    package: Option<std::path::PathBuf>,
}

/// A completed step.
struct StepResult {
    step: &'static Step,
    took: Duration,
}

/// Runs the chapter. The exit code is 0 if all steps succeeded.
pub(crate) fn run(mut config: Config, args: ThesisArgs) -> anyhow::Result<ExitCode> {
    // The thesis has two machines and no third voter.
    config.witness = false;
    config.emulated = Some(Emulated { xen: true, package: args.package, ..Emulated::default() });
    crate::cluster::require_root()?;
    emulated::require_guest_files()?;
    emulated::ensure_debootstrap()?;
    tear_down_on_interrupt(vec![config.dir.clone()])?;
    let mut screen = Screen::new().with_timeout(COMMAND_TIMEOUT);
    screen.print_line(
        "Booting two machines with Debian, Xen and LVM. They are fully emulated and about twenty times slower than \
         this host.",
    );
    let start = Instant::now();
    let lab = Lab::up(config)?;
    let mut done = vec![];
    let outcome = play(&lab, &mut screen, &mut done);
    match args.keep {
        true => lab.keep()?,
        false => lab.down()?,
    }
    screen.print_line(&table(&done, start.elapsed()));
    if let Err(error) = &outcome {
        screen.print_failure(&format!("{error:#}"));
    }
    Ok(if outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn play(lab: &Lab, screen: &mut Screen, done: &mut Vec<StepResult>) -> anyhow::Result<()> {
    for name in ["node01", "node02"] {
        lab.wait_for_daemon(name)?;
    }
    for step in CHAPTER {
        screen.heading(step.reference, step.about);
        if !step.printed.is_empty() && step.printed != step.typed {
            screen.note(&format!("printed: {}", step.printed));
        }
        if !step.correction.is_empty() {
            screen.note(&format!("corrected: {}", step.correction));
        }
        let start = Instant::now();
        execute_step(lab, screen, step)?;
        done.push(StepResult { step, took: start.elapsed() });
    }
    Ok(())
}

fn execute_step(lab: &Lab, screen: &mut Screen, step: &Step) -> anyhow::Result<()> {
    match step.action {
        Action::Command { prints } => {
            let node = lab.node(step.node)?;
            let outcome = screen.spawn(&node, step.typed)?.finish()?.succeeded()?;
            prints.iter().try_fold(outcome, |outcome, word| outcome.prints(word)).map(drop)
        }
        Action::Join { node } => {
            let (master, machine) = (lab.node(step.node)?, lab.node(node)?);
            let mut adding = screen.spawn(&master, step.typed)?;
            adding.read_until("cardume join ")?;
            let rest = adding.read_until("\n")?;
            let join = ["cardume", "join"].into_iter().chain(rest.split_whitespace());
            machine.command(join).checked()?;
            adding.finish()?.succeeded().map(drop)
        }
        Action::Console { line, prints } => {
            let node = lab.node(step.node)?;
            let mut console = screen.spawn(&node, step.typed)?;
            for (prompt, keys) in [("login: ", "root\n"), ("# ", line), ("# ", "")] {
                // A guest that booted a while ago needs a keystroke to repeat its login prompt.
                if prompt == "login: " {
                    console.send_keys(b"\n")?;
                }
                let before = console.read_until(prompt)?;
                anyhow::ensure!(!keys.is_empty() || before.contains(prints), "{line:?} did not print '{prints}'");
                console.send_keys(keys.as_bytes())?;
            }
            console.send_keys(&[ESCAPE])?;
            console.finish().map(drop)
        }
        Action::PowerOff => {
            screen.note(&format!("{} loses power", step.node));
            Ok(lab.kill(step.node)?)
        }
        Action::PowerOn => {
            screen.note(&format!("{} is powered on again", step.node));
            lab.start(step.node)?;
            lab.wait_for_daemon(step.node)?;
            Ok(lab.wait_for_status(step.node, "another master", COMMAND_TIMEOUT, |it| {
                it.has_master && it.master.as_deref() != Some(step.node)
            })?)
        }
    }
}

/// Formats the time of each step next to the thesis' time.
fn table(done: &[StepResult], all: Duration) -> String {
    let mut text = format!("\n{:<22} {:<48} {:>8}  {}\n", "Thesis", "What", "Here", "There");
    for StepResult { step, took } in done {
        let there = if step.thesis_time.is_empty() { "-" } else { step.thesis_time };
        text.push_str(&format!("{:<22} {:<48} {:>6.1} s  {there}\n", step.reference, step.about, took.as_secs_f64()));
    }
    text.push_str(&format!("Total, including the boot of the machines: {:.0} s.\n", all.as_secs_f64()));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_command_has_a_reason() {
        for step in CHAPTER {
            let changed = !step.printed.is_empty() && step.printed != step.typed;
            assert_eq!(changed, !step.correction.is_empty(), "{}", step.typed);
        }
    }
}
