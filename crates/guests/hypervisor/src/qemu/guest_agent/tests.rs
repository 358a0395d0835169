//! Tests of the client against a scripted agent on a socket.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};

use super::channel::MAX_REPLY;
use super::replies::{MAX_ADDRESSES, MAX_TEXT};
use super::*;

const HOUR_DURATION: Duration = Duration::from_secs(3600);

/// What the agent does instead of answering properly.
pub enum Answer {
    Bytes(Vec<u8>),
    /// It sends these bytes again and again.
    Flood(&'static [u8]),
    /// It executes the command, and sends its reply only before that of the next request.
    Late,
}

#[derive(Default)]
struct Script {
    overrides: HashMap<&'static str, Answer>,
    is_frozen: bool,
    /// How many seconds the guest's clock is behind.
    lag_s: u64,
    /// The step of a `date` that has not exited, in seconds.
    step_s: f64,
    /// The commands that changed something.
    changes: Vec<String>,
}

/// A run's directory with an agent behind its socket.
pub struct Guest {
    _root: tempfile::TempDir,
    dir: RunDir,
    script: Arc<Mutex<Script>>,
}

pub fn interfaces(addresses: &[&str]) -> Value {
    let address = |text: &&str| json!({"ip-address": text, "ip-address-type": "ipv4", "prefix": 24});
    json!([{"name": "down0"}, {"name": "eth0", "ip-addresses": addresses.iter().map(address).collect::<Value>()}])
}

/// Returns an element of the result of `guest-get-fsinfo`, with a size of 100 bytes.
pub fn mount(device: &str, path: &str, kind: &str, used: u64) -> Value {
    json!({"name": device, "mountpoint": path, "type": kind, "used-bytes": used, "total-bytes": 100, "disk": []})
}

fn info_without(blocked: &str) -> Value {
    let names = ["guest-set-time", "guest-exec", "guest-exec-status"];
    let commands = names.map(|name| json!({"name": name, "enabled": name != blocked}));
    json!({"supported_commands": commands})
}

pub fn reply(message: Value) -> Answer {
    Answer::Bytes(format!("{message}\n").into_bytes())
}

pub fn refusal(why: &str) -> Answer {
    reply(json!({"error": {"class": "GenericError", "desc": why}}))
}

impl Script {
    /// Returns what `qemu-ga` sends for a request.
    fn execute(&mut self, command: &str, arguments: &Value) -> Vec<u8> {
        let result = match command {
            "guest-sync-delimited" => {
                let complaint = b"{\"error\": {\"class\": \"GenericError\", \"desc\": \"JSON parse error\"}}\n\xff";
                return [&complaint[..], format!("{{\"return\": {}}}\n", arguments["id"]).as_bytes()].concat();
            }
            "guest-fsfreeze-status" => json!(if self.is_frozen { "frozen" } else { "thawed" }),
            "guest-fsfreeze-thaw" if !self.is_frozen => json!(0),
            "guest-fsfreeze-thaw" => {
                self.is_frozen = false;
                self.changes.push(command.into());
                json!(1)
            }
            _ if self.is_frozen => {
                return b"{\"error\": {\"class\": \"CommandNotFound\", \"desc\": \"frozen\"}}\n".into();
            }
            "guest-fsfreeze-freeze" => {
                self.is_frozen = true;
                self.changes.push(command.into());
                json!(1)
            }
            "guest-get-time" => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
                json!((now - Duration::from_secs(self.lag_s)).as_nanos() as u64)
            }
            "guest-set-time" => {
                let time = UNIX_EPOCH + Duration::from_nanos(arguments["time"].as_u64().unwrap());
                self.lag_s = time.elapsed().unwrap_or_default().as_secs();
                self.changes.push(command.into());
                json!({})
            }
            "guest-info" => info_without(""),
            "guest-exec" => {
                self.step_s = arguments["arg"][1].as_str().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
                self.changes.push(command.into());
                json!({"pid": 7})
            }
            "guest-exec-status" => {
                self.lag_s = (self.lag_s as f64 - self.step_s).abs() as u64;
                json!({"exited": true, "exitcode": 0})
            }
            "guest-shutdown" => {
                self.changes.push(command.into());
                json!({})
            }
            "guest-network-get-interfaces" => interfaces(&["127.0.0.1", "10.0.0.5"]),
            "guest-get-osinfo" => json!({"name": "Debian", "pretty-name": "Debian 12"}),
            "guest-get-fsinfo" => json!([mount("vda1", "/", "ext4", 40)]),
            other => panic!("{other}"),
        };
        format!("{}\n", json!({"return": result})).into_bytes()
    }
}

async fn serve(stream: UnixStream, script: &Mutex<Script>) -> std::io::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let (mut lines, mut late) = (BufReader::new(reader).split(b'\n'), Vec::new());
    while let Some(line) = lines.next_segment().await? {
        let request: Value = serde_json::from_slice(line.strip_prefix(b"\xff").unwrap_or(&line)).unwrap();
        let command = request["execute"].as_str().unwrap();
        writer.write_all(&std::mem::take(&mut late)).await?;
        let answer = script.lock().overrides.remove(command);
        let execute = || script.lock().execute(command, &request["arguments"]);
        match answer {
            None => writer.write_all(&execute()).await?,
            Some(Answer::Bytes(bytes)) => writer.write_all(&bytes).await?,
            Some(Answer::Late) => late = execute(),
            Some(Answer::Flood(bytes)) => loop {
                writer.write_all(&bytes.repeat(4096)).await?;
            },
        }
    }
    Ok(())
}

impl Guest {
    pub fn start() -> Guest {
        let root = tempfile::tempdir().unwrap();
        let dir = RunDir::of(root.path(), "r1");
        dir.create().unwrap();
        let listener = UnixListener::bind(dir.socket(SOCKET)).unwrap();
        let script = Arc::<Mutex<Script>>::default();
        let shared = Arc::clone(&script);
        tokio::spawn(async move {
            // Like QEMU, it serves one client at a time.
            while let Ok((stream, _)) = listener.accept().await {
                let _ = serve(stream, &shared).await;
            }
        });
        Guest { _root: root, dir, script }
    }

    /// Returns the client of a new daemon.
    pub fn client(&self) -> GuestAgent {
        GuestAgent::of(&self.dir).unwrap()
    }

    pub fn answer_once(&self, command: &'static str, answer: Answer) {
        self.script.lock().overrides.insert(command, answer);
    }

    pub fn behave(&self) {
        self.script.lock().overrides.clear();
    }

    fn is_frozen(&self) -> bool {
        self.script.lock().is_frozen
    }

    fn take_changes(&self) -> Vec<String> {
        std::mem::take(&mut self.script.lock().changes)
    }
}

async fn polled(agent: &GuestAgent) -> GuestReport {
    agent.poll().await;
    agent.report.lock().clone()
}

fn parsed(addresses: &[&str]) -> Vec<IpAddr> {
    addresses.iter().map(|text| text.parse().unwrap()).collect()
}

fn proper_report() -> GuestReport {
    GuestReport { agent: GuestAgentState::Running, addresses: parsed(&["10.0.0.5"]), os_name: Some("Debian 12".into()) }
}

#[tokio::test]
async fn only_valid_and_reachable_addresses_are_kept() {
    let guest = Guest::start();
    let agent = guest.client();
    let dropped = ["::1", "169.254.1.1", "fe80::1", "fe80::1%12", "0.0.0.0", "224.0.0.1", "::ffff:127.0.0.1", "$(id)"];
    let given = [&dropped[..], &["10.0.0.5", "2001:db8::5", "10.0.0.5"]].concat();
    guest.answer_once("guest-network-get-interfaces", reply(json!({"return": interfaces(&given)})));
    assert_eq!(polled(&agent).await.addresses, parsed(&["10.0.0.5", "2001:db8::5"]));

    let many: Vec<String> = (0..1000).map(|n| format!("10.1.{}.{}", n / 200, n % 200)).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    guest.answer_once("guest-network-get-interfaces", reply(json!({"return": interfaces(&many)})));
    assert_eq!(polled(&agent).await.addresses, parsed(&many[..MAX_ADDRESSES]));
}

#[tokio::test]
async fn texts_from_the_guest_are_short_and_have_no_control_characters() {
    let guest = Guest::start();
    let agent = guest.client();
    let text = format!("\u{1b}[2J\r\nOS\u{9b}\u{202e}\0{}", "x".repeat(5000));
    let kept = format!("[2JOS{}", "x".repeat(MAX_TEXT - 5));
    guest.answer_once("guest-get-osinfo", reply(json!({"return": {"pretty-name": text}})));
    assert_eq!(polled(&agent).await.os_name, Some(kept.clone()));
    guest.answer_once("guest-fsfreeze-freeze", refusal(&text));
    assert_eq!(agent.freeze(HOUR_DURATION).await, Err(GuestAgentError::Refused(kept)));
}

#[tokio::test]
async fn an_agent_that_blocks_a_command_still_reports_the_rest() {
    let guest = Guest::start();
    guest.answer_once("guest-fsfreeze-status", refusal("disabled"));
    guest.answer_once("guest-get-osinfo", refusal("disabled"));
    assert_eq!(polled(&guest.client()).await, GuestReport { os_name: None, ..proper_report() });
}

#[tokio::test]
async fn a_bad_reply_costs_one_poll() {
    let guest = Guest::start();
    let agent = guest.client();
    assert_eq!(polled(&agent).await, proper_report());
    let long = format!("{}\n", json!({"return": {"name": "x".repeat(MAX_REPLY as usize)}}));
    let deep = format!("{}\n", "[".repeat(100_000));
    for bad in
        [long.as_bytes(), deep.as_bytes(), b"{\"return\": 7}\n", b"{}\n", b"\xff\xfe\n\xff{\"return\": 1}\n{\"ret"]
    {
        guest.answer_once("guest-get-osinfo", Answer::Bytes(bad.into()));
        assert_eq!(polled(&agent).await, GuestReport { agent: GuestAgentState::Unresponsive, ..proper_report() });
        assert_eq!(polled(&agent).await, proper_report());
    }
}

#[tokio::test]
async fn a_flood_is_not_read_to_its_end() {
    for bytes in [&b"x"[..], b"\n", b"\xff", b"\xff{\"return\": 1}\n"] {
        let guest = Guest::start();
        guest.answer_once("guest-sync-delimited", Answer::Flood(bytes));
        let mut channel = Channel::new(guest.dir.socket(SOCKET));
        assert_eq!(channel.sync(HOUR_DURATION).await, Err(GuestAgentError::InvalidReply));
    }
}

#[tokio::test]
async fn a_late_reply_is_not_taken_for_the_next() {
    let guest = Guest::start();
    let agent = guest.client();
    guest.answer_once("guest-sync-delimited", Answer::Late);
    let timeout = Duration::from_millis(50);
    assert_eq!(agent.channel.lock().await.sync(timeout).await, Err(GuestAgentError::TimedOut(timeout)));
    assert_eq!(polled(&agent).await, proper_report());
}

#[tokio::test]
async fn the_clock_is_set_only_after_a_pause_and_only_if_it_is_wrong() {
    let guest = Guest::start();
    let agent = guest.client();
    agent.suspect_clock();
    agent.poll().await;
    guest.script.lock().lag_s = 600;
    agent.poll().await;
    assert_eq!(guest.take_changes(), [""; 0]);
    agent.suspect_clock();
    guest.answer_once("guest-get-time", Answer::Bytes(b"?\n".into()));
    agent.poll().await;
    agent.poll().await;
    assert_eq!(guest.take_changes(), ["guest-set-time"]);
    assert!(guest.script.lock().lag_s < 60);
}

/// Returns a guest whose clock is behind, and whose agent was late for the last poll.
fn drifting() -> (Guest, GuestAgent) {
    let guest = Guest::start();
    let agent = guest.client();
    guest.script.lock().lag_s = 600;
    agent.set_state(GuestAgentState::Unresponsive);
    (guest, agent)
}

#[tokio::test]
async fn drift_is_corrected_by_one_step_at_a_time_that_does_not_block_the_agent() {
    let (guest, agent) = drifting();
    let keep_running = || guest.answer_once("guest-exec-status", reply(json!({"return": {"exited": false}})));
    agent.limit_drift().await.unwrap();
    keep_running();
    agent.limit_drift().await.unwrap();
    keep_running();
    agent.suspect_clock();
    assert_eq!(polled(&agent).await, proper_report());
    assert_eq!(guest.take_changes(), ["guest-exec"]);
    agent.limit_drift().await.unwrap();
    assert!(guest.script.lock().lag_s < 60);
    assert!(guest.take_changes().iter().all(|command| command == "guest-exec"));
}

#[tokio::test]
async fn drift_is_left_to_the_agents_own_command_if_date_fails_or_is_not_allowed() {
    let blocking = |command| reply(json!({"return": info_without(command)}));
    let failed = reply(json!({"return": {"exited": true, "exitcode": 1}}));
    for (command, answer, expected) in [
        ("guest-info", blocking("guest-exec"), "guest-set-time guest-set-time"),
        ("guest-info", blocking("guest-set-time"), "guest-set-time guest-set-time"),
        ("guest-exec", refusal("no such file"), "guest-set-time guest-set-time"),
        ("guest-exec-status", failed, "guest-exec guest-set-time"),
    ] {
        let (guest, agent) = drifting();
        guest.answer_once(command, answer);
        agent.limit_drift().await.unwrap();
        guest.script.lock().lag_s = 600;
        agent.limit_drift().await.unwrap();
        assert_eq!(guest.take_changes().join(" "), expected, "{command}");
    }
}

#[tokio::test]
async fn known_addresses_are_read_rarely_while_the_clock_drifts() {
    let (guest, agent) = drifting();
    agent.limit_drift().await.unwrap();
    assert_eq!(polled(&agent).await, proper_report());
    guest.answer_once("guest-network-get-interfaces", reply(json!({"return": interfaces(&["10.0.0.6"])})));
    assert_eq!(polled(&agent).await, proper_report());
    *agent.addresses_read_at.lock() = std::time::Instant::now().checked_sub(drift::FAST_DRIFT_ADDRESS_INTERVAL);
    assert_eq!(polled(&agent).await.addresses, parsed(&["10.0.0.6"]));
}

fn expire_date(agent: &GuestAgent) {
    match &mut *agent.stepper.lock() {
        Stepper::DateUntracked(deadline) | Stepper::DateRunning(_, deadline) => *deadline = std::time::Instant::now(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn drift_is_not_corrected_twice_if_the_start_of_date_is_not_confirmed() {
    let (guest, agent) = drifting();
    guest.answer_once("guest-exec", Answer::Late);
    agent.limit_drift().await.unwrap_err();
    agent.limit_drift().await.unwrap();
    agent.suspect_clock();
    agent.poll().await;
    assert_eq!(guest.take_changes(), ["guest-exec"]);
    expire_date(&agent);
    agent.poll().await;
    assert_eq!(guest.take_changes(), ["guest-set-time"]);
}

#[tokio::test]
async fn drift_is_corrected_after_date_was_killed_or_hangs() {
    for (status, last) in
        [(json!({"exited": true, "signal": 9}), "guest-exec"), (json!({"exited": false}), "guest-set-time")]
    {
        let (guest, agent) = drifting();
        guest.answer_once("guest-exec-status", reply(json!({"return": status})));
        agent.limit_drift().await.unwrap();
        expire_date(&agent);
        agent.limit_drift().await.unwrap();
        guest.script.lock().lag_s = 600;
        agent.limit_drift().await.unwrap();
        assert_eq!(guest.take_changes(), ["guest-exec", "guest-set-time", last]);
    }
}

#[tokio::test]
async fn a_freeze_outlives_its_daemon_and_both_requests_can_be_repeated() {
    let guest = Guest::start();
    assert_eq!(guest.client().thaw().await, Ok(false));
    guest.client().freeze(HOUR_DURATION).await.unwrap();
    let agent = guest.client();
    agent.freeze(HOUR_DURATION).await.unwrap();
    assert_eq!(polled(&agent).await.agent, GuestAgentState::Frozen);
    assert_eq!((agent.thaw().await, agent.thaw().await), (Ok(true), Ok(true)));
    assert_eq!(guest.take_changes(), ["guest-fsfreeze-freeze", "guest-fsfreeze-thaw"]);
}

#[tokio::test]
async fn the_next_daemon_thaws_at_the_deadline() {
    let guest = Guest::start();
    guest.client().freeze(Duration::ZERO).await.unwrap();
    assert!(guest.is_frozen());
    let agent = guest.client();
    assert_eq!(polled(&agent).await, proper_report());
    assert_eq!(agent.thaw().await, Ok(false));
}

#[tokio::test]
async fn a_freeze_whose_reply_did_not_arrive_is_thawed() {
    let guest = Guest::start();
    let agent = guest.client();
    guest.answer_once("guest-fsfreeze-freeze", Answer::Late);
    let frozen = async {
        while !guest.is_frozen() {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        outcome = agent.freeze(HOUR_DURATION) => panic!("{outcome:?}"),
        () = frozen => {}
    }
    assert_eq!(polled(&agent).await, proper_report());
    assert_eq!(agent.thaw().await, Ok(false));
}

#[tokio::test]
async fn a_guest_that_rebooted_has_not_stayed_frozen() {
    let guest = Guest::start();
    let agent = guest.client();
    agent.freeze(HOUR_DURATION).await.unwrap();
    guest.script.lock().is_frozen = false;
    assert_eq!(agent.thaw().await, Ok(false));
}

#[tokio::test]
async fn a_shutdown_thaws_first_and_fails_if_the_agent_does_not_accept_it() {
    let guest = Guest::start();
    let agent = guest.client();
    assert_eq!(agent.shut_down().await, Err(GuestAgentError::NotRunning));
    agent.freeze(HOUR_DURATION).await.unwrap();
    agent.shut_down().await.unwrap();
    assert_eq!(guest.take_changes(), ["guest-fsfreeze-freeze", "guest-fsfreeze-thaw", "guest-shutdown"]);
    guest.answer_once("guest-shutdown", refusal("disabled"));
    assert_eq!(agent.shut_down().await, Err(GuestAgentError::Refused("disabled".into())));
    guest.answer_once("guest-sync-delimited", Answer::Late);
    assert_eq!(agent.shut_down().await, Err(GuestAgentError::TimedOut(SHUTDOWN_SYNC_TIMEOUT)));
}

#[tokio::test]
async fn windows_may_be_frozen_only_if_its_agent_makes_copy_only_backups() {
    let guest = Guest::start();
    let agent = guest.client();
    assert_eq!(agent.check_freeze().await, Ok(()));
    let answer = |command, result: Value| guest.answer_once(command, reply(json!({"return": result})));
    for (version, value, obstacle) in [
        ("108.0.2", Some("    VssOption    REG_DWORD    0x5"), None),
        ("106.0.1", Some("    VssOption    REG_DWORD    0x5"), None),
        ("8.0.0", Some("    VssOption    REG_DWORD    0x5"), None),
        ("108.0.2", Some("    VssOption    REG_DWORD    0x1"), Some("is not 5")),
        ("108.0.2", Some("    VssOption    REG_SZ    0x5"), Some("is not 5")),
        ("108.0.2", Some(""), Some("is not 5")),
        ("108.0.2", None, Some("refuses to read")),
        ("105.0.2", Some("    VssOption    REG_DWORD    0x5"), Some("too old")),
        ("7.2.0", Some("    VssOption    REG_DWORD    0x5"), Some("too old")),
    ] {
        answer("guest-get-osinfo", json!({"id": "mswindows"}));
        answer("guest-info", json!({"version": version, "supported_commands": []}));
        guest.answer_once("guest-exec", value.map_or(refusal("disabled"), |_| reply(json!({"return": {"pid": 7}}))));
        let output = format!("\r\nHKEY_LOCAL_MACHINE\\SYSTEM\r\n{}\r\n\r\n", value.unwrap_or_default());
        answer(
            "guest-exec-status",
            json!({"exited": true, "out-data": data_encoding::BASE64.encode(output.as_bytes())}),
        );
        match (agent.check_freeze().await, obstacle) {
            (Ok(()), None) => {}
            (Err(GuestAgentError::MayBreakBackups(why)), Some(words)) if why.contains(words) => {}
            other => panic!("{version}, {value:?}: {other:?}"),
        }
    }
    for is_linux in [true, false] {
        guest.answer_once("guest-get-osinfo", refusal("disabled"));
        answer("guest-info", json!({"supported_commands": [{"name": "guest-set-vcpus", "enabled": is_linux}]}));
        assert_eq!(agent.check_freeze().await.is_ok(), is_linux);
    }
    assert_eq!(guest.take_changes(), [""; 0]);
}
