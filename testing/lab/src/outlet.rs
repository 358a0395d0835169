//! The power outlets of a lab's nodes, and the fence agent that switches them: what a management board is to a real machine.
//! They are reached by files, as such boards are by a network of their own: a node that is cut off can be switched off.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

/// Where the outlets of all nodes are inside each node.
pub(crate) const OUTLETS: &str = "/run/lab/outlets";
/// The agent's name, among the commands of a node. Its options are `port`, the name of a node, and `action`: `off`, `status`.
pub(crate) const AGENT: &str = "fence_lab";

/// How long a node may take to be gone.
const GONE: Duration = Duration::from_secs(10);
/// What a fence agent answers of a machine that is off.
const OFF: u8 = 2;

/// Listens at a node's outlet, in the node's PID 1: everything in the node ends with that.
pub(crate) fn offer(name: &str) -> io::Result<()> {
    let path = Path::new(OUTLETS).join(name);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&path)?;
    thread::spawn(move || {
        for visitor in listener.incoming().flatten() {
            let mut word = String::new();
            // Whoever only looks says nothing.
            if BufReader::new(&visitor).read_line(&mut word).is_ok() && word.trim() == "off" {
                std::process::exit(0);
            }
        }
    });
    Ok(())
}

/// The agent: reads its options from standard input, a `name=value` in a line.
pub(crate) fn agent() -> ExitCode {
    match obey() {
        Ok(code) => code,
        Err(error) => {
            eprintln!("{AGENT}: {error}");
            ExitCode::FAILURE
        }
    }
}

fn obey() -> io::Result<ExitCode> {
    let mut input = String::new();
    io::stdin().read_to_string(&mut input)?;
    let option = |name: &str| input.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let port = option("port").ok_or_else(|| io::Error::other("the option port is missing: the name of a node"))?;
    let path = Path::new(OUTLETS).join(port);
    if !path.exists() {
        return Err(io::Error::other(format!("there is no outlet '{port}'")));
    }
    match option("action") {
        Some("status") => {
            let (word, code) = if UnixStream::connect(&path).is_ok() { ("ON", 0) } else { ("OFF", OFF) };
            writeln!(io::stdout(), "Status: {word}")?;
            Ok(ExitCode::from(code))
        }
        Some("off") => {
            if let Ok(mut outlet) = UnixStream::connect(&path) {
                // It may be gone before it has read that.
                let _ = outlet.write_all(b"off\n");
            }
            let deadline = Instant::now() + GONE;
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
