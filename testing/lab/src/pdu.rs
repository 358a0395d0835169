//! A simulated PDU and its fence agent. Each node's outlet is a Unix socket, which is out of band like a BMC's network:
//! a partitioned node can still be powered off.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

/// The directory, inside every node, of all nodes' outlet sockets.
pub(crate) const PDU_DIR: &str = "/run/lab/outlets";
/// The fence agent's command name. Its options are `port` (a node name) and `action` (`off` or `status`).
pub(crate) const AGENT: &str = "fence_lab";

/// How long a node may take to power off.
const POWER_OFF_TIMEOUT: Duration = Duration::from_secs(10);
/// The exit code with which a fence agent reports that a machine is off.
const EXIT_POWERED_OFF: u8 = 2;

/// Listens on a node's outlet socket. Runs in the node's PID 1, whose exit kills the whole node.
pub(crate) fn listen(name: &str) -> io::Result<()> {
    let path = Path::new(PDU_DIR).join(name);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&path)?;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let mut word = String::new();
            // A status probe connects without sending anything.
            if BufReader::new(&client).read_line(&mut word).is_ok() && word.trim() == "off" {
                std::process::exit(0);
            }
        }
    });
    Ok(())
}

/// Runs the fence agent, which reads one `name=value` option per line from standard input.
pub(crate) fn agent() -> ExitCode {
    run_agent().unwrap_or_else(|error| {
        eprintln!("{AGENT}: {error}");
        ExitCode::FAILURE
    })
}

fn run_agent() -> io::Result<ExitCode> {
    let mut input = String::new();
    io::stdin().read_to_string(&mut input)?;
    let option = |name: &str| input.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let port = option("port").ok_or_else(|| io::Error::other("the option port is missing: the name of a node"))?;
    let path = Path::new(PDU_DIR).join(port);
    if !path.exists() {
        return Err(io::Error::other(format!("there is no outlet '{port}'")));
    }
    match option("action") {
        Some("status") => {
            let (word, code) = if UnixStream::connect(&path).is_ok() { ("ON", 0) } else { ("OFF", EXIT_POWERED_OFF) };
            writeln!(io::stdout(), "Status: {word}")?;
            Ok(ExitCode::from(code))
        }
        Some("off") => {
            if let Ok(mut outlet) = UnixStream::connect(&path) {
                // The node may be gone already.
                let _ = outlet.write_all(b"off\n");
            }
            let deadline = Instant::now() + POWER_OFF_TIMEOUT;
            while UnixStream::connect(&path).is_ok() {
                if Instant::now() > deadline {
                    return Err(io::Error::other(format!("'{port}' is still on")));
                }
                thread::sleep(Duration::from_millis(10));
            }
            Ok(ExitCode::SUCCESS)
        }
        other => Err(io::Error::other(format!("the action {other:?} is neither status nor off"))),
    }
}
