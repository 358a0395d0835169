//! Headless Chromium on the lab's client, driven through the DevTools protocol on a pipe.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::Lab;
use crate::sys::Terminal;
use crate::wait::eventually;

/// Where `scripts/setup.sh` puts xterm.js, noVNC and axe-core.
pub const WEB_LIBRARIES: &str = "/var/cache/cardume/web";

/// The timeout for a command, and for whatever a page is expected to show.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
/// The lab runs as root, as which Chromium does not start with its sandbox.
const OPTIONS: &str = "--headless --no-sandbox --disable-gpu --disable-quic --no-first-run --no-proxy-server \
                       --disable-background-networking --disable-component-update --disable-sync --disable-extensions \
                       --disable-dev-shm-usage --hide-scrollbars --remote-debugging-pipe";

/// A browser with one tab, which trusts the cluster's CA. It is killed on drop.
pub struct Browser {
    child: Child,
    commands: ChildStdin,
    messages: mpsc::Receiver<Value>,
    last_id: u64,
    /// The DevTools session of the tab.
    tab: Option<Value>,
    errors: Vec<String>,
}

impl Browser {
    /// Starts the browser. The CA is imported as `docs/operating/web.md` describes.
    pub fn start(lab: &Lab) -> anyhow::Result<Self> {
        let client = lab.client()?;
        let ca = std::fs::read(lab.node("node01")?.state_dir().join("identity/ca.crt"))?;
        let prepare = "set -e; command -v chromium; mkdir -p /tmp/browser/.pki/nssdb; cd /tmp/browser; cat >ca.crt
                       certutil -d sql:.pki/nssdb -A -t C,, -n cardume -i ca.crt";
        let prepared = client.command(["sh", "-c", prepare]).input(ca).output()?;
        ensure!(
            prepared.status.success(),
            "chromium or certutil is missing; run scripts/setup.sh. {}",
            prepared.stderr
        );

        let line =
            format!("exec chromium {OPTIONS} --user-data-dir=$HOME/profile 3<&0 4>&1 </dev/null >$HOME/log 2>&1");
        let mut command =
            client.command(["sh", "-c", &line]).env("HOME", "/tmp/browser").command(Terminal::Inherited)?;
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()?;
        let (commands, output) = child.stdin.take().zip(child.stdout.take()).context("Chromium has no pipes")?;
        let (sender, messages) = mpsc::channel();
        std::thread::spawn(move || {
            let mut parsed = BufReader::new(output).split(0).map_while(|it| serde_json::from_slice(&it.ok()?).ok());
            parsed.try_for_each(|message| sender.send(message).ok())
        });

        let mut browser = Self { child, commands, messages, last_id: 0, tab: None, errors: Vec::new() };
        let target = browser.call("Target.createTarget", json!({"url": "about:blank"}))?;
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        browser.tab = Some(browser.call("Target.attachToTarget", attach)?["sessionId"].take());
        browser.call("Runtime.enable", json!({}))?;
        browser.call("Log.enable", json!({}))?;
        browser.emulate((1280, 800), false)?;
        Ok(browser)
    }

    /// Executes a command of the DevTools protocol.
    pub fn call(&mut self, method: &str, params: Value) -> anyhow::Result<Value> {
        self.last_id += 1;
        let mut command = json!({"id": self.last_id, "method": method, "params": params});
        if let Some(tab) = &self.tab {
            command["sessionId"] = tab.clone();
        }
        self.commands.write_all(format!("{command}\0").as_bytes())?;
        loop {
            let mut message =
                self.messages.recv_timeout(WAIT_TIMEOUT).with_context(|| format!("no reply to {method}"))?;
            if message["id"] == self.last_id {
                ensure!(message["error"].is_null(), "{method}: {}", message["error"]);
                return Ok(message["result"].take());
            }
            let entry = &message["params"]["entry"];
            if message["method"] == "Runtime.exceptionThrown"
                || entry["source"] == "security" && entry["level"] == "error"
            {
                self.errors.push(message["params"].to_string());
            }
        }
    }

    /// Returns the uncaught exceptions and the violations of the content security policy so far.
    pub fn errors(&self) -> &[String] {
        &self.errors
    }

    /// Sets the window's size and the colour scheme.
    pub fn emulate(&mut self, (width, height): (u32, u32), is_dark: bool) -> anyhow::Result<()> {
        let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", metrics)?;
        let scheme = json!({"name": "prefers-color-scheme", "value": if is_dark { "dark" } else { "light" }});
        self.call("Emulation.setEmulatedMedia", json!({"features": [scheme]})).map(drop)
    }

    /// Evaluates JavaScript in the page, and awaits its value.
    pub fn evaluate(&mut self, script: &str) -> anyhow::Result<Value> {
        let params = json!({"expression": script, "awaitPromise": true, "returnByValue": true});
        let mut reply = self.call("Runtime.evaluate", params)?;
        ensure!(reply["exceptionDetails"].is_null(), "{script:.200}: {}", reply["result"]["description"]);
        Ok(reply["result"]["value"].take())
    }

    /// Waits until a JavaScript expression is true. The error has the page's text.
    pub fn wait_until(&mut self, condition: &str) -> anyhow::Result<()> {
        self.wait_within(WAIT_TIMEOUT, condition)
    }

    /// Like [`Self::wait_until`], with another timeout.
    pub fn wait_within(&mut self, timeout: Duration, condition: &str) -> anyhow::Result<()> {
        let script = format!("({condition}) ? true : location.href + '\\n' + document.body.innerText");
        eventually(condition, timeout, || match self.evaluate(&script)? {
            Value::String(page) => bail!("the page is {page:.3000}"),
            _ => Ok(()),
        })
    }

    /// Waits until an element that matches a CSS selector contains a text.
    pub fn wait_for(&mut self, selector: &str, text: &str) -> anyhow::Result<()> {
        let (selector, text) = (json!(selector), json!(text));
        self.wait_until(&format!(
            "[...document.querySelectorAll({selector})].some(it => it.textContent.includes({text}))"
        ))
    }

    /// Does something that loads another page, and waits for that.
    pub fn navigate(&mut self, action: impl FnOnce(&mut Self) -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.evaluate("window.isOld = true")?;
        action(self)?;
        self.wait_until("!window.isOld && document.readyState == 'complete'")
    }

    /// Loads a URL.
    pub fn open(&mut self, url: &str) -> anyhow::Result<()> {
        self.navigate(|browser| {
            let error = browser.call("Page.navigate", json!({"url": url}))?["errorText"].take();
            ensure!(error.is_null(), "{url}: {error}");
            Ok(())
        })
    }

    /// Clicks with the mouse on the first element that matches a CSS selector, once there is one.
    pub fn click(&mut self, selector: &str) -> anyhow::Result<()> {
        self.wait_for(selector, "")?;
        eventually(&format!("a click on {selector}"), WAIT_TIMEOUT, || self.try_click(selector))
    }

    /// A live page can move the element away from under the pointer. The click then has no effect, and this fails.
    fn try_click(&mut self, selector: &str) -> anyhow::Result<()> {
        let centre = self.evaluate(&format!(
            "{{ const it = document.querySelector({}); it.scrollIntoView({{block: 'center'}});
                window.isMissed = true; window.onclick = event => !(isMissed &&= !it.contains(event.target));
                const box = it.getBoundingClientRect(); [box.x + box.width / 2, box.y + box.height / 2] }}",
            json!(selector)
        ))?;
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({"type": kind, "x": centre[0], "y": centre[1], "button": "left", "clickCount": 1});
            self.call("Input.dispatchMouseEvent", event)?;
        }
        // A page that is being left may not answer.
        ensure!(!self.evaluate("window.isMissed").is_ok_and(|it| it == true), "the click hit another element");
        Ok(())
    }

    /// Clicks on a link or button, and waits for the next page.
    pub fn follow(&mut self, selector: &str) -> anyhow::Result<()> {
        self.navigate(|browser| browser.click(selector))
    }

    /// Sets the fields of these names. A checkbox takes `on` or the empty string.
    pub fn fill(&mut self, fields: &[(&str, &str)]) -> anyhow::Result<()> {
        let script = format!(
            "for (const [name, value] of {}) {{
                const field = document.querySelector(`main [name=${{name}}]`);
                if (!field) throw new Error(`no field ${{name}} in: ${{document.body.innerText}}`);
                if (field.type == 'checkbox') field.checked = value != '';
                else field.value = value;
                if (field.type != 'checkbox' && field.value != value)
                    throw new Error(`${{name}} does not offer ${{value}}`);
                field.dispatchEvent(new Event('input', {{bubbles: true}}));
            }}",
            json!(fields)
        );
        self.evaluate(&script).map(drop)
    }

    /// Types on the keyboard. `\n` is Enter and `\t` is Tab.
    pub fn press(&mut self, keys: &str) -> anyhow::Result<()> {
        for key in keys.chars() {
            let mut event = match key {
                '\n' => json!({"key": "Enter", "code": "Enter", "windowsVirtualKeyCode": 13, "text": "\r"}),
                '\t' => json!({"key": "Tab", "code": "Tab", "windowsVirtualKeyCode": 9}),
                key => json!({"key": key, "text": key}),
            };
            for kind in ["keyDown", "keyUp"] {
                event["type"] = json!(kind);
                self.call("Input.dispatchKeyEvent", event.clone())?;
            }
        }
        Ok(())
    }

    /// Signs in at `https://HOST:5080/`, with the keyboard alone.
    pub fn sign_in(&mut self, host: &str, user: &str, password: &str) -> anyhow::Result<()> {
        self.open(&format!("https://{host}:5080/"))?;
        self.wait_until("document.activeElement.name == 'user'")?;
        self.navigate(|browser| browser.press(&format!("{user}\t{password}\n")))
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // It may have exited with the lab.
        let _ = killpg(Pid::from_raw(self.child.id() as i32), Signal::SIGKILL);
        let _ = self.child.wait();
    }
}
