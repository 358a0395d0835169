//! Headless Firefox on the lab's client, driven through Marionette, which needs no further program.
//!
//! A message is its length in decimal, a colon, and JSON: `[0, ID, COMMAND, PARAMETERS]`, or `[1, ID, ERROR, RESULT]`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::Child;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::Lab;
use crate::sys::Terminal;
use crate::wait::eventually;

/// The timeout for a command, and for whatever a page is expected to show.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const MARIONETTE_PORT: u16 = 2828;
/// The key under which WebDriver returns a reference to an element.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";
/// WebDriver's code for the Enter key.
const ENTER: &str = "\u{e007}";

/// A Firefox with one tab, which trusts the cluster's CA. It is killed on drop.
pub struct Firefox {
    connection: BufReader<TcpStream>,
    last_id: u64,
    _processes: ProcessGroup,
}

struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // It may have exited with the lab.
        let _ = killpg(Pid::from_raw(self.0.id() as i32), Signal::SIGKILL);
        let _ = self.0.wait();
    }
}

impl Firefox {
    /// Starts the browser.
    pub fn start(lab: &Lab) -> anyhow::Result<Self> {
        let client = lab.client()?;
        let ca = std::fs::read(lab.node("node01")?.state_dir().join("identity/ca.crt"))?;
        let prepare = "set -e; command -v firefox-esr; mkdir -p /tmp/firefox/profile; cd /tmp/firefox; cat >ca.crt
                       certutil -d sql:profile -N --empty-password
                       certutil -d sql:profile -A -t C,, -n cardume -i ca.crt";
        let prepared = client.command(["sh", "-c", prepare]).input(ca).output()?;
        ensure!(prepared.status.success(), "firefox-esr is missing; run scripts/test-long.sh. {}", prepared.stderr);

        let line = "exec firefox-esr --headless --marionette --profile $HOME/profile </dev/null >$HOME/log 2>&1";
        let mut command =
            client.command(["sh", "-c", line]).env("HOME", "/tmp/firefox").command(Terminal::Inherited)?;
        let processes = ProcessGroup(command.process_group(0).spawn()?);
        let network = client.network()?;
        let connection = eventually("Firefox listens", WAIT_TIMEOUT, || {
            Ok(network.run(|| TcpStream::connect((Ipv4Addr::LOCALHOST, MARIONETTE_PORT)))??)
        })?;
        connection.set_read_timeout(Some(WAIT_TIMEOUT))?;

        let mut firefox = Self { connection: BufReader::new(connection), last_id: 0, _processes: processes };
        firefox.receive().context("no greeting")?;
        firefox.call("NewSession", json!({}))?;
        Ok(firefox)
    }

    fn receive(&mut self) -> anyhow::Result<Value> {
        let mut length = Vec::new();
        self.connection.read_until(b':', &mut length)?;
        let mut message = vec![0; String::from_utf8(length)?.trim_end_matches(':').parse()?];
        self.connection.read_exact(&mut message)?;
        Ok(serde_json::from_slice(&message)?)
    }

    fn call(&mut self, command: &str, parameters: Value) -> anyhow::Result<Value> {
        self.last_id += 1;
        let message = json!([0, self.last_id, format!("WebDriver:{command}"), parameters]).to_string();
        self.connection.get_mut().write_all(format!("{}:{message}", message.len()).as_bytes())?;
        let reply = self.receive().with_context(|| format!("no reply to {command}"))?;
        ensure!(reply[1] == self.last_id && reply[2].is_null(), "{message}: {}", reply[2]["message"]);
        Ok(reply[3]["value"].clone())
    }

    /// Loads a URL.
    pub fn open(&mut self, url: &str) -> anyhow::Result<()> {
        self.call("Navigate", json!({"url": url})).map(drop)
    }

    /// Evaluates a JavaScript expression in the page.
    pub fn evaluate(&mut self, expression: &str) -> anyhow::Result<Value> {
        self.call("ExecuteScript", json!({"script": format!("return ({expression})"), "args": []}))
    }

    /// Waits until a JavaScript expression is true. The error has the page's text.
    pub fn wait_until(&mut self, condition: &str) -> anyhow::Result<()> {
        let script = format!("({condition}) ? true : location.href + ' ' + document.body.innerText");
        eventually(condition, WAIT_TIMEOUT, || {
            let page = self.evaluate(&script)?;
            ensure!(page == true, "the page is {page}");
            Ok(())
        })
    }

    /// Waits for an element that matches a CSS selector, and returns its reference.
    fn find(&mut self, selector: &str) -> anyhow::Result<Value> {
        self.wait_until(&format!("document.readyState == 'complete' && document.querySelector({})", json!(selector)))?;
        Ok(self.call("FindElement", json!({"using": "css selector", "value": selector}))?[ELEMENT].clone())
    }

    /// Clicks on an element, or selects an option.
    pub fn click(&mut self, selector: &str) -> anyhow::Result<()> {
        let id = self.find(selector)?;
        self.call("ElementClick", json!({"id": id})).map(drop)
    }

    /// Empties a field, and types into it. `\n` is Enter.
    pub fn type_into(&mut self, selector: &str, keys: &str) -> anyhow::Result<()> {
        let id = self.find(selector)?;
        self.evaluate(&format!("document.querySelector({}).value = ''", json!(selector)))?;
        self.call("ElementSendKeys", json!({"id": id, "text": keys.replace('\n', ENTER)})).map(drop)
    }
}
