//! Probes inside a guest: its console and the status of its disk workload.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use super::History;
use crate::{Error, Node};

/// Where `cardume-guest work` listens.
const WORK_PORT: u16 = 7001;
/// How long the workload may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a command on the console of a guest on `node`, and returns the output from `begin` to the next prompt.
pub fn in_console(node: &Node, guest: &str, line: &str, begin: &str, timeout: Duration) -> Result<String, Error> {
    let mut console = node.command(["gnt-instance", "console", guest]).pty()?;
    console.read_until("Connected to the console", timeout)?;
    console.write(b"\n")?;
    let prompt = format!("root@{guest}:");
    console.read_until(&prompt, timeout)?;
    // That may have been a replayed prompt, and the real one could follow the command's echo and be mistaken for its
    // end. Synchronise on output that the shell must compute, which is neither replayed nor an echo.
    let number = rand::random::<u32>();
    console.write(format!("echo ready $(({number}))\n").as_bytes())?;
    console.read_until(&format!("ready {number}"), timeout)?;
    console.read_until(&prompt, timeout)?;
    console.write(format!("{line}\n").as_bytes())?;
    console.read_until(begin, timeout)?;
    let output = console.read_until(&prompt, timeout)?;
    console.write(b"\x1d")?;
    let (status, rest) = console.finish(timeout)?;
    if status.success() {
        return Ok(output);
    }
    Err(Error::Program { command: format!("gnt-instance console {guest}"), message: rest })
}

/// Counts the acknowledged writes that `cardume-guest check` does not find on a guest's disk.
pub fn lost_writes(node: &Node, guest: &str, seen: &History, timeout: Duration) -> Result<usize, Error> {
    // Make the command unique, because the console replays earlier output.
    let question = format!("cardume-guest check # after {}", seen.0.last().map_or(0, |answer| answer.counter));
    let output = in_console(node, guest, &question, &format!("{question}\r\n"), timeout)?;
    seen.missing(&output).ok_or_else(|| Error::Program { command: format!("{question} in {guest}"), message: output })
}

/// Returns the number of writes of a guest's workload, with `ok` or an error. `None` if it does not respond.
pub fn workload_status(observer: &Node, guest: Ipv4Addr) -> Result<Option<(u64, String)>, Error> {
    let ask = || {
        let mut stream = TcpStream::connect_timeout(&SocketAddr::from((guest, WORK_PORT)), RESPONSE_TIMEOUT)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.write_all(b"?\n")?;
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        Ok::<_, io::Error>(line)
    };
    let line = observer.network()?.run(ask).map_err(Error::network("enter", &observer.name))?;
    Ok(line.ok().and_then(|line| {
        let (writes, how) = line.trim().split_once(' ')?;
        Some((writes.parse().ok()?, how.to_owned()))
    }))
}
