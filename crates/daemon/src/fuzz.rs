//! Fuzzes the messages between daemons whose types are private to this crate.

use agent::{migration, tolerance};
use fuzzer::Fuzzer;

use crate::{authority, lives, requests};

fuzzer::tests!(peer_messages);

fn peer_messages(fuzzer: Fuzzer) {
    fuzzer.messages::<requests::Forwarded>("peer-request");
    fuzzer.messages::<lives::Booted>("peer-life");
    fuzzer.messages::<authority::Asked>("peer-propose");
    fuzzer.messages::<ha_controller::Ended>("peer-ended");
    fuzzer.messages::<agent::greeting::Greeting>("peer-greet");
    fuzzer.messages::<migration::Arrival>("peer-migrate");
    fuzzer.messages::<migration::Frames>("peer-migrate-frames");
    fuzzer.messages::<tolerance::Origin>("peer-checkpoints");
    fuzzer.messages::<agent::report::Report>("peer-report");
}
