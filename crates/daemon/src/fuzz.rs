//! The messages between daemons whose types only this crate knows.

use fuzzer::Fuzzer;

use crate::{authority, migration, recovery, tolerance, upgrade};

fuzzer::tests!(peer_messages);

fn peer_messages(fuzzer: Fuzzer) {
    fuzzer.messages::<super::Forwarded>("peer-request");
    fuzzer.messages::<super::Booted>("peer-life");
    fuzzer.messages::<authority::Asked>("peer-propose");
    fuzzer.messages::<ha_controller::Ended>("peer-ended");
    fuzzer.messages::<recovery::greeting::Greeting>("peer-greet");
    fuzzer.messages::<migration::Arrival>("peer-migrate");
    fuzzer.messages::<migration::Frames>("peer-migrate-frames");
    fuzzer.messages::<tolerance::Origin>("peer-checkpoints");
    fuzzer.messages::<upgrade::report::Report>("peer-report");
}
