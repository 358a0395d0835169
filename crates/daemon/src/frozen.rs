//! What the daemons of released builds sent to each other (`frozen/README.md`). Raft messages and the master's calls are
//! tested in their own crates.

use ha_rules::message;

use crate::{authority, guard, leases, migration, recovery, tolerance, transport, upgrade};

#[test]
fn lease_messages_are_read_and_written_as_they_were() {
    frozen::assert_messages::<message::Renew>("lease-renew", &[]);
    frozen::assert_messages::<message::Answer>("lease-answer", &[]);
    frozen::assert_messages::<message::Confirm>("lease-confirm", &[]);
    frozen::assert_messages::<message::Fence>("lease-fence", &[]);
    frozen::assert_messages::<message::Fenced>("lease-fenced", &[]);
}

#[test]
fn other_messages_are_read_and_written_as_they_were() {
    frozen::assert_messages::<super::Forwarded>("peer-request", &["request"]);
    frozen::assert_messages::<super::Booted>("peer-life", &[]);
    frozen::assert_messages::<authority::Asked>("peer-propose", &["command"]);
    frozen::assert_messages::<authority::Answer>("peer-propose-answer", &["Rejected"]);
    frozen::assert_messages::<ha_controller::Ended>("peer-ended", &[]);
    frozen::assert_messages::<ha_controller::Heard>("peer-ended-answer", &[]);
    frozen::assert_messages::<recovery::greeting::Greeting>("peer-greet", &[]);
    frozen::assert_messages::<migration::Arrival>("peer-migrate", &[]);
    frozen::assert_messages::<migration::Frames>("peer-migrate-frames", &[]);
    frozen::assert_messages::<tolerance::Origin>("peer-checkpoints", &[]);
    frozen::assert_messages::<upgrade::report::Report>("peer-report", &[]);
}

#[test]
fn the_paths_of_calls_are_kept() {
    let current = serde_json::json!({
        "raft": transport::RAFT_PATH,
        "agent": super::AGENT_PATH,
        "request": super::REQUEST_PATH,
        "life": super::LIFE_PATH,
        "ended": super::ENDED_PATH,
        "handover": super::HANDOVER_PATH,
        "console": super::CONSOLE_PATH,
        "propose": super::PROPOSE_PATH,
        "read": super::READ_PATH,
        "lease": guard::LEASE_PATH,
        "confirm": leases::CONFIRM_PATH,
        "fence": leases::FENCE_PATH,
        "ping": rpc::PING_PATH,
        "fsync": leases::FSYNC_PATH,
        "uplink": crate::office::uplinks::UPLINK_PATH,
        "greet": recovery::greeting::PATH,
        "migrate": migration::PATH,
        "migrate frames": migration::FRAMES_PATH,
        "checkpoints": tolerance::PATH,
        "report": upgrade::report::PATH,
        "keys": crate::secrets::KEYS_PATH,
        "stamp": upgrade::finish::STAMP_PATH,
        "state": upgrade::compare::STATE_PATH,
        "state piece": upgrade::compare::STATE_PIECE_PATH,
        "archived job": crate::archive::PATH,
        "join": rpc::join::JOIN_PATH,
    });
    frozen::assert_listing_is_kept("messages/peer-paths.json", &current);
}
