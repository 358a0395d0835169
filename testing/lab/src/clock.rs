//! Wall clocks that can be set for each node. The nodes share the kernel's, so a preloaded library adds an offset.

use crate::{Config, Error, Lab};

/// The offset of a node's clock. It is in a directory of the node's own that a power failure leaves alone.
const OFFSET_LINK: &str = "/var/log/cardume/clock";
const LIBRARY: &str = "/srv/ganeti/shared-file-storage/clock.so";

impl Lab {
    /// Like [`Lab::up`], with daemons whose clocks follow [`set_clock_command`]. Needs a C compiler.
    pub fn up_with_clocks(mut config: Config) -> Result<Lab, Error> {
        // The nodes start with the lab, before the library can be built in its directory.
        let preload = format!(r#"until [ -e {LIBRARY} ]; do sleep 0.1; done; LD_PRELOAD={LIBRARY} exec "$@""#);
        config.daemon.splice(0..0, ["sh", "-c", &preload, "sh"].map(str::to_owned));
        let lab = Lab::up(config)?;
        let compile =
            format!(r#"cc -shared -fPIC -DOFFSET_LINK='"{OFFSET_LINK}"' -x c -o "$0.new" - && mv "$0.new" "$0""#);
        lab.client()?.command(["sh", "-c", &compile, LIBRARY]).input(include_str!("clock.c")).checked()?;
        Ok(lab)
    }
}

/// Returns the shell command that puts its node's clock so many seconds ahead of the true time.
pub fn set_clock_command(offset_s: impl std::fmt::Display) -> String {
    format!("ln -sf -- {offset_s} {OFFSET_LINK}")
}
