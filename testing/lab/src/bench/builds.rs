//! The builds that a benchmark compares: this one, and that of `--baseline`. Each has its own lab. The labs run at the
//! same time, so that the builds can take turns.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use clap::Args;

use crate::{Config, Lab};

/// The name of the measured build in tables and JSON.
pub(super) const OURS: &str = "Cardume";
/// The name of the build of `--baseline`.
pub(super) const BASELINE: &str = "baseline";

#[derive(Debug, Args)]
pub(super) struct BaselineArgs {
    /// Also measure this other build of cardume, in turn, on a second lab in DIR-baseline
    #[arg(long, value_name = "PROGRAM", value_parser = program)]
    baseline: Option<PathBuf>,
}

fn program(path: &str) -> Result<PathBuf, String> {
    let file = std::fs::metadata(path).map_err(|error| error.to_string())?;
    let is_executable = file.is_file() && file.permissions().mode() & 0o111 != 0;
    if is_executable { Ok(path.into()) } else { Err("it is not an executable file".to_owned()) }
}

/// A lab that runs one build.
pub(super) struct Build {
    /// [`OURS`] or [`BASELINE`].
    pub name: &'static str,
    pub lab: Lab,
}

impl BaselineArgs {
    /// Starts a lab for each build, ours first, and forms its cluster with these options of `cluster init`.
    pub fn clusters(&self, config: Config, init: &[&str]) -> anyhow::Result<Vec<Build>> {
        let mut builds = vec![Build { name: OURS, lab: Lab::up(config.clone())? }];
        if let Some(binary) = self.baseline.clone() {
            let mut dir = config.dir.canonicalize()?.into_os_string();
            dir.push("-baseline");
            builds.push(Build {
                name: BASELINE,
                lab: Lab::up(Config { dir: dir.into(), binary, ceph_osds: 0, ..config })?,
            });
        }
        for Build { name, lab } in &builds {
            lab.form(init).map_err(|error| anyhow::Error::new(error).context(format!("{name} forms no cluster")))?;
        }
        Ok(builds)
    }
}

/// Removes the labs.
pub(super) fn down(builds: Vec<Build>) -> anyhow::Result<()> {
    Ok(builds.into_iter().try_for_each(|build| build.lab.down())?)
}
