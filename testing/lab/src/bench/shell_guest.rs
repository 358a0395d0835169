//! A guest that runs programs of the host, so that a load is the same inside and outside.

use std::time::Duration;

use crate::{Lab, Pty};

/// How long the boot or a command may take.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(300);
const PROMPT: &str = "ready-for-a-command";

/// Writes `root.raw` into a directory of node01: a root file system for the lab's kernel, with busybox, these programs
/// and their libraries. Its init executes the lines of the console.
pub(super) fn make_root(lab: &Lab, dir: &str, programs: &[&str]) -> anyhow::Result<()> {
    let programs = programs.join(" ");
    let script = format!(
        r#"set -e; cd {dir}; mkdir root root/bin root/sbin root/dev root/proc root/sys root/tmp
        cp $(command -v busybox) root/bin; ln -s busybox root/bin/sh
        for program in {programs}; do
            cp $(command -v $program) root/bin
            cp --parents $(ldd root/bin/$program | grep -o '/[^ ]*') root
        done
        printf '%s\n' '#!/bin/sh' 'while echo {PROMPT}; read -r line; do $line; done' >root/sbin/init
        chmod +x root/sbin/init
        mke2fs -q -t ext4 -E lazy_itable_init=0 -d root root.raw 512M; rm -r root"#
    );
    lab.run_checked("node01", &script)?;
    Ok(())
}

/// The console of a guest with such a root file system.
pub(super) struct Shell(Pty);

impl Shell {
    /// Waits until the guest has booted.
    pub fn wait_for(mut console: Pty) -> anyhow::Result<Shell> {
        console.read_until(PROMPT, PROMPT_TIMEOUT)?;
        Ok(Shell(console))
    }

    /// Runs a command, which must need no quoting, and returns its echo and output.
    pub fn run(&mut self, line: &str) -> anyhow::Result<String> {
        self.0.write(format!("{line}\n").as_bytes())?;
        Ok(self.0.read_until(PROMPT, PROMPT_TIMEOUT)?)
    }
}
