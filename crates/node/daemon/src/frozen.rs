//! What the daemons of released builds sent to each other (`frozen/README.md`). Raft messages and the master's calls are
//! tested in their own crates.

use agent::migration;
use ha_rules::message;
use master::{leases, upgrade};

use crate::{authority, generations, requests, transport};

#[test]
fn lease_messages_are_read_and_written_as_they_were() {
    frozen::assert_messages::<message::Renew>("lease-renew", &[]);
    frozen::assert_messages::<message::Answer>("lease-answer", &[]);
    frozen::assert_messages::<message::Confirm>("lease-confirm", &[]);
    frozen::assert_messages::<message::TermBarrier>("lease-fence", &[]);
    frozen::assert_messages::<message::TermBarrierAck>("lease-fenced", &[]);
}

#[test]
fn other_messages_are_read_and_written_as_they_were() {
    frozen::assert_messages::<requests::Forwarded>("peer-request", &["request"]);
    frozen::assert_messages::<crate::daemon::rewind::Rewound>("peer-rewound", &[]);
    frozen::assert_messages::<generations::Booted>("peer-life", &[]);
    frozen::assert_messages::<authority::ProposeRequest>("peer-propose", &["command"]);
    frozen::assert_messages::<authority::Answer>("peer-propose-answer", &["Rejected"]);
    frozen::assert_messages::<ha_controller::RunEnded>("peer-ended", &[]);
    frozen::assert_messages::<ha_controller::RunEndedAck>("peer-ended-answer", &[]);
    frozen::assert_messages::<agent::greeting::Greeting>("peer-greet", &[]);
    frozen::assert_messages::<migration::Arrival>("peer-migrate", &[]);
    frozen::assert_messages::<migration::Frames>("peer-migrate-frames", &[]);
    frozen::assert_messages::<agent::ft::StandbyRequest>("peer-standby", &["hardware"]);
    frozen::assert_messages::<agent::copier::ExportRequest>("peer-export", &["disk"]);
    frozen::assert_messages::<model::backup::NodeDirectory>("peer-backup-target", &[]);
    frozen::assert_messages::<agent::image::StreamRequest>("peer-image", &["source"]);
    frozen::assert_messages::<protocol::health::NodeFacts>("peer-health", &[]);
    frozen::assert_messages::<protocol::load::LoadSample>("peer-load", &[]);
    frozen::assert_messages::<crate::load::PartRequest>("peer-graphs", &[]);
    frozen::assert_messages::<protocol::load::Recorded>("peer-graphs-answer", &[]);
    frozen::assert_messages::<agent::report::Report>("peer-report", &[]);
}

#[test]
fn the_paths_of_calls_are_kept() {
    let current = serde_json::json!({
        "raft": transport::RAFT_PATH,
        "agent": agent::AGENT_PATH,
        "request": requests::REQUEST_PATH,
        "life": generations::GENERATION_PATH,
        "ended": generations::ENDED_PATH,
        "rewound": crate::daemon::rewind::PATH,
        "handover": requests::HANDOVER_PATH,
        "console": crate::console::CONSOLE_PATH,
        "screen": crate::console::SCREEN_PATH,
        "load": crate::load::PATH,
        "graphs": crate::load::GRAPHS_PATH,
        "propose": authority::PROPOSE_PATH,
        "read": authority::READ_PATH,
        "lease": guard::LEASE_PATH,
        "confirm": leases::CONFIRM_PATH,
        "fence": leases::TERM_BARRIER_PATH,
        "ping": rpc::PING_PATH,
        "fsync": leases::FSYNC_PATH,
        "uplink": master::uplinks::UPLINK_PATH,
        "greet": agent::greeting::PATH,
        "migrate": migration::PATH,
        "migrate frames": migration::FRAMES_PATH,
        "standby": agent::ft::PATH,
        "export": agent::copier::PATH,
        "backup target": agent::backup_relay::PATH,
        "image": agent::image::PATH,
        "report": agent::report::PATH,
        "report part": crate::report::PATH,
        "test alert": master::alerts::TEST_PATH,
        "is master": master::alerts::IS_MASTER_PATH,
        "health": master::health::PATH,
        "health probes": master::health::PROBE_PATH,
        "awaited connection": master::health::AWAIT_PATH,
        "keys": master::KEYS_PATH,
        "stamp": upgrade::finish::STAMP_PATH,
        "state piece": upgrade::compare::STATE_PIECE_PATH,
        "archived job": master::archive::PATH,
        "audit add": crate::audit::ADD_PATH,
        "audit fetch": crate::audit::FETCH_PATH,
        "audit search": crate::audit::SEARCH_PATH,
        "join": rpc::join::JOIN_PATH,
    });
    frozen::assert_listing_is_kept("messages/peer-paths.json", &current);
}
