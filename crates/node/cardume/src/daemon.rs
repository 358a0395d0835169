//! `cardume daemon`: runs this node's daemon until a signal stops it.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use crate::log::{self, LogFormat};

/// Number of worker threads. The daemon is mostly idle, and guests need the cores.
const THREADS: usize = 2;

/// Options of `cardume daemon`.
#[derive(Args)]
pub struct DaemonArgs {
    /// Directory for data that must survive a reboot: the node's identity, Raft log and cluster configuration.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/cardume", env = "CARDUME_STATE_DIR")]
    pub state_dir: PathBuf,
    /// Directory for runtime files, cleared at reboot: sockets and records of running guests.
    #[arg(long, value_name = "DIR", default_value = "/run/cardume", env = "CARDUME_RUN_DIR")]
    pub run_dir: PathBuf,
    /// Directory for the logs of guests and OS scripts.
    #[arg(long, value_name = "DIR", default_value = "/var/log/cardume", env = "CARDUME_LOG_DIR")]
    pub log_dir: PathBuf,
    /// Directories with OS definitions, separated by ':'; searched before the default ones.
    #[arg(long, value_name = "DIRS", env = "CARDUME_OS_SEARCH_PATH")]
    os_search_path: Option<String>,
    /// Directory with the site's hooks, such as 'instance-start-pre.d'.
    #[arg(long, value_name = "DIR", default_value = "/etc/ganeti/hooks", env = "CARDUME_HOOKS_DIR")]
    hooks_dir: PathBuf,
    /// Directory with the programs that 'cardume node restricted-command' may run on this node, such as
    /// /etc/ganeti/restricted-commands. It and its contents must belong to root. Default: none.
    #[arg(long, value_name = "DIR", env = "CARDUME_RESTRICTED_COMMANDS")]
    restricted_commands: Option<PathBuf>,
    /// Drives and md arrays whose health is not reported: serial numbers or devices, separated by ','; or 'all'.
    #[arg(long, value_name = "LIST", env = "CARDUME_IGNORE_DRIVES", value_delimiter = ',')]
    ignore_drives: Vec<String>,
    /// For tests: the only drives are the devices that the links in this directory point to.
    #[arg(long, value_name = "DIR", env = "CARDUME_DRIVE_LINKS", hide = true)]
    drive_links: Option<PathBuf>,
    /// Listen on this address only. Use it on a witness of several clusters, which needs a daemon and an address for
    /// each.
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0", env = "CARDUME_LISTEN")]
    listen: Ipv4Addr,
    /// Path of the QEMU binary.
    #[arg(long, value_name = "FILE", default_value = "/usr/bin/qemu-system-x86_64", env = "CARDUME_QEMU")]
    pub qemu: PathBuf,
    /// Watchdog device that resets this machine if its guard hangs, such as /dev/watchdog. It allows instances without
    /// mirrored disks to be taken over. Only the guard uses it.
    #[arg(long, value_name = "DEVICE", env = "CARDUME_WATCHDOG")]
    pub watchdog: Option<PathBuf>,
    /// Allow read-only access to the remote API (port 5080) without logging in, as Ganeti does.
    #[arg(long, env = "CARDUME_RAPI_OPEN_READS", value_parser = protocol::op::yes_no)]
    rapi_open_reads: bool,
    /// Directory with xterm.js and noVNC, which the consoles of the web interface need.
    #[arg(long, value_name = "DIR", default_value = "/usr/share/cardume/web", env = "CARDUME_WEB_LIBRARIES")]
    web_libraries: PathBuf,
    /// Format of the log on standard error.
    #[arg(long, value_enum, ignore_case = true, default_value_t = LogFormat::Text, env = "CARDUME_LOG_FORMAT")]
    pub log_format: LogFormat,
}

pub fn run(args: DaemonArgs) -> anyhow::Result<ExitCode> {
    log::init(args.log_format, std::io::stderr);
    raise_file_limit();
    crate::memory::return_freed();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(THREADS)
        .on_thread_start(guard::priority::daemon_thread)
        .enable_all()
        .build()
        .context("can't start the daemon's threads")?;
    let code = runtime.block_on(serve(args));
    // A pending name lookup or a slow disk must not delay the exit.
    runtime.shutdown_background();
    code
}

async fn serve(args: DaemonArgs) -> anyhow::Result<ExitCode> {
    let mut config = agent::Config::new(args.state_dir).context("can't determine this machine's host name")?;
    let socket = args.run_dir.join("api.sock");
    let rapi =
        api::rapi::Settings { users: api::rapi::users_file(&config.state_dir), open_reads: args.rapi_open_reads };
    let web_libraries = args.web_libraries;
    let exit_reason_file = args.run_dir.join(protocol::wire::FATAL_ERROR_FILE);
    config.run_dir = args.run_dir;
    config.log_dir = args.log_dir;
    config.hooks_dir = args.hooks_dir;
    config.restricted_commands = args.restricted_commands;
    config.ignored_drives = args.ignore_drives.iter().map(|entry| entry.trim().to_owned()).collect();
    config.drive_scope = args.drive_links.map_or(agent::DriveScope::Machine, agent::DriveScope::Linked);
    config.qemu = args.qemu;
    config.listen = args.listen;
    if let Some(first) = args.os_search_path {
        let usual = std::mem::take(&mut config.os_search_path);
        config.os_search_path =
            first.split(':').filter(|dir| !dir.is_empty()).map(PathBuf::from).chain(usual).collect();
    }
    let mut terminate = signal(SignalKind::terminate()).context("can't listen for signals")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("can't listen for signals")?;

    let start = async {
        let daemon = daemon::start(config).await.context("can't start the daemon")?;
        let api = api::serve_socket(daemon.handle(), &socket).await.context("can't open the API's socket")?;
        let handle = daemon.handle();
        daemon.serve_pages(move || web::router(api::rapi::router(handle, rapi), web_libraries));
        anyhow::Ok((daemon, api))
    };
    let (daemon, mut api) =
        start.await.inspect_err(|error| write_exit_reason(&exit_reason_file, &format!("{error:#}")))?;
    // Remove the exit reason of an earlier daemon.
    let _ = std::fs::remove_file(&exit_reason_file);
    tracing::info!(version = protocol::VERSION, socket = %socket.display(), "ready");
    let keep_socket = async {
        loop {
            guard::next_tick(guard::SOCKET_CHECK_INTERVAL).await;
            if socket.exists() {
                continue;
            }
            match api::serve_socket(daemon.handle(), &socket).await {
                Ok(server) => {
                    tracing::warn!("the API's socket was deleted, and is created again");
                    api = server;
                }
                Err(error) => tracing::error!(%error, "the API's socket was deleted, and can't be created again"),
            }
        }
    };
    let code = tokio::select! {
        code = keep_socket => code,
        _ = terminate.recv() => ExitCode::SUCCESS,
        _ = interrupt.recv() => ExitCode::SUCCESS,
        reason = daemon.failed() => {
            tracing::error!(reason, "the daemon has failed and exits");
            write_exit_reason(&exit_reason_file, &reason);
            ExitCode::FAILURE
        }
    };
    tracing::info!("exiting; guests keep running");
    drop(api);
    daemon.shutdown().await;
    Ok(code)
}

/// Saves the reason why this daemon exits, for clients that then fail to connect.
fn write_exit_reason(file: &Path, reason: &str) {
    if let Err(error) = std::fs::write(file, format!("{reason}\n")) {
        tracing::warn!(file = %file.display(), %error, "can't save the reason for exiting");
    }
}

/// Raises the limit of open files to the hard limit: the usual 1,024 are too few for many connections and guests.
pub fn raise_file_limit() {
    if let Ok((_, hard_limit)) = getrlimit(Resource::RLIMIT_NOFILE)
        && let Err(error) = setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)
    {
        tracing::warn!(%error, "can't raise the limit of open files");
    }
}
