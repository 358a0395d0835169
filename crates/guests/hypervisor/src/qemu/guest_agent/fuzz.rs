//! Fuzzes the guest agent's client, whose input any guest controls.

use fuzzer::{Corpus, Fuzzer};
use serde_json::{Value, json};

use super::file_systems::{MAX_FILE_SYSTEMS, writable};
use super::replies::{self, FreezeStatus, Interface, MAX_ADDRESSES, MAX_TEXT, OsInfo};
use super::tests::{Answer, Guest, interfaces, mount};
use crate::error::GuestAgentError;
use crate::guest::GuestAgentState;

fuzzer::tests!(single_replies, polls);

fn assert_printable(text: &str) {
    assert!(text.chars().count() <= MAX_TEXT && !text.contains(char::is_control), "{text:?}");
}

fn samples() -> Vec<Value> {
    vec![
        json!({"return": interfaces(&["10.0.0.5", "fe80::1", "2001:db8::5"])}),
        json!({"return": {"name": "Debian GNU/Linux", "pretty-name": "Debian GNU/Linux 12 (bookworm)", "id": "debian"}}),
        json!({"return": [mount("vda1", "/", "ext4", 40), mount("sr0", "/media/cd", "iso9660", 100)]}),
        json!({"return": "frozen"}),
        json!({"return": 1_790_000_000_000_000_000_u64}),
        json!({"error": {"class": "CommandNotFound", "desc": "Command guest-get-osinfo has been disabled"}}),
    ]
}

fn single_replies(fuzzer: Fuzzer) {
    fuzzer.json(&Corpus::new(samples()), |text| {
        let line = text.as_bytes();
        let addresses = replies::parse::<Vec<Interface>>(line).map(|it| replies::addresses(&it));
        assert!(addresses.iter().all(|all| all.len() <= MAX_ADDRESSES && !all.iter().any(|it| it.is_loopback())));
        let os = replies::parse::<OsInfo>(line);
        match &os {
            Ok(os) => assert_printable(&os.name().unwrap_or_default()),
            Err(GuestAgentError::Refused(why)) => assert_printable(why),
            Err(_) => {}
        }
        let file_systems = replies::parse(line).map(writable).unwrap_or_default();
        assert!(file_systems.len() <= MAX_FILE_SYSTEMS);
        for file_system in &file_systems {
            assert_printable(&file_system.mount_point);
            assert_printable(&file_system.kind);
            assert!(file_system.used_bytes <= file_system.total_bytes);
        }
        !file_systems.is_empty() || addresses.is_ok() || os.is_ok() || replies::parse::<FreezeStatus>(line).is_ok()
    });
}

/// One command of a poll gets a mutated reply. Whatever that leaves in the channel, a later poll succeeds.
fn polls(fuzzer: Fuzzer) {
    let commands = ["guest-fsfreeze-status", "guest-get-time", "guest-network-get-interfaces", "guest-get-osinfo"];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let guest = runtime.block_on(async { Guest::start() });
    let agent = guest.client();
    let mut commands = commands.into_iter().cycle();
    fuzzer.json(&Corpus::new(samples()), |text| {
        let reply = &text.as_bytes()[..text.len().min(4096)];
        guest.answer_once(commands.next().unwrap(), Answer::Bytes([reply, b"\n"].concat()));
        agent.suspect_clock();
        runtime.block_on(async {
            agent.poll().await;
            let has_succeeded = agent.state() == GuestAgentState::Running;
            guest.behave();
            agent.poll().await;
            assert_eq!(agent.state(), GuestAgentState::Running);
            has_succeeded
        })
    });
}
