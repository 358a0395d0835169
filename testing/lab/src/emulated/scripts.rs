//! Runs the embedded shell scripts that fill `/var/cache/cardume`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::error::Error;

/// Writes `files` (name and content) into `directory` and runs the first. `what` names its product, for errors.
pub(super) fn run(directory: &Path, files: &[(&str, &str)], argument: &OsStr, what: &str) -> Result<(), Error> {
    fs::create_dir_all(directory).map_err(Error::file("create", directory))?;
    for (name, text) in files {
        let path = directory.join(name);
        let written =
            fs::write(&path, text).and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)));
        written.map_err(Error::file("write", path))?;
    }
    let script = directory.join(files.first().map_or("", |(name, _)| name));
    // Send progress to standard error, because standard output may carry data.
    let status = Command::new(&script)
        .arg(argument)
        .stdin(Stdio::null())
        .stdout(std::io::stderr())
        .status()
        .map_err(Error::file("run", &script))?;
    if status.success() {
        return Ok(());
    }
    let command = format!("{} {}", script.display(), argument.display());
    Err(Error::Program { command, message: format!("{what} could not be built: see above") })
}
