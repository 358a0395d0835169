//! Fuzzes the messages between nodes, and the daemon's replies to clients.

use fuzzer::Fuzzer;
use ha_rules::message;
use protocol::{Failure, wire};

fuzzer::tests!(raft, leases, calls, joining, replies);

fn raft(fuzzer: Fuzzer) {
    fuzzer.messages::<consensus::RaftRequest>("raft-request");
    fuzzer.messages::<consensus::RaftReply>("raft-reply");
}

fn leases(fuzzer: Fuzzer) {
    fuzzer.messages::<message::Renew>("lease-renew");
    fuzzer.messages::<message::Answer>("lease-answer");
    fuzzer.messages::<message::Confirm>("lease-confirm");
    fuzzer.messages::<message::TermBarrier>("lease-fence");
    fuzzer.messages::<message::TermBarrierAck>("lease-fenced");
}

fn calls(fuzzer: Fuzzer) {
    fuzzer.messages::<rpc::Envelope<serde_json::Value>>("rpc-envelope");
    fuzzer.messages::<rpc::Fault>("rpc-fault");
    fuzzer.messages::<protocol::agent::Call>("call");
    fuzzer.messages::<Result<protocol::agent::Reply, Failure>>("call-reply");
}

fn joining(fuzzer: Fuzzer) {
    fuzzer.messages::<rpc::JoinRequest>("join-request");
    fuzzer.messages::<rpc::JoinReply>("join-reply");
}

fn replies(fuzzer: Fuzzer) {
    fuzzer.messages::<Failure>("failure");
    fuzzer.messages::<wire::JobReply>("api-job");
    fuzzer.messages::<wire::Table>("api-query");
}
