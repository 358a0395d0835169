//! What QEMU says over QMP. A guest that has broken into its QEMU chooses it.

use fuzzer::{Corpus, Fuzzer};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::sync::broadcast;

use super::qmp::Qmp;
use super::rundir::Record;
use super::status::Status;

fuzzer::tests!(qmp_messages, run_records);

/// Each message comes after a greeting, while a command waits for its answer.
fn qmp_messages(fuzzer: Fuzzer) {
    let corpus = Corpus::new(vec![
        json!({"return": {"status": "running", "running": true}, "id": 1}),
        json!({"error": {"class": "GenericError", "desc": "no such device"}, "id": 1}),
        json!({"event": "BALLOON_CHANGE", "data": {"actual": 134_217_728}, "timestamp": {"seconds": 1, "microseconds": 2}}),
        json!({"event": "BLOCK_IO_ERROR", "data": {"action": "stop", "node-name": "disk0", "reason": "No space"}}),
        json!({"event": "MIGRATION", "data": {"status": "completed"}}),
        json!({"event": "SHUTDOWN", "data": {"guest": true, "reason": "guest-shutdown"}}),
        json!({"event": "RESET", "data": {"guest": true}}),
    ]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let converse = async |message: &str| {
        let (ours, qemu) = UnixStream::pair().unwrap();
        let (commands, mut qemu) = qemu.into_split();
        let status = Status::new("vm1", "run-1", broadcast::Sender::new(16));
        let (qmp, _task) = Qmp::open(ours, "vm1", move |event| status.take(&event));
        let speak = async {
            let mut commands = tokio::io::AsyncBufReadExt::lines(tokio::io::BufReader::new(commands));
            qemu.write_all(b"{\"QMP\": {}}\n{\"return\": {}, \"id\": 0}\n").await.unwrap();
            while !commands.next_line().await.unwrap().unwrap().contains("query-status") {}
            // The reader may hang up at the first line that is not QMP.
            let _ = qemu.write_all(format!("{message}\n{{\"return\": {{}}, \"id\": 1}}\n").as_bytes()).await;
            drop(qemu);
            qmp.closed().await;
        };
        tokio::join!(qmp.execute("query-status", Value::Null, std::time::Duration::from_secs(3600)), speak).0.is_ok()
    };
    fuzzer.times(2).json(&corpus, |message| runtime.block_on(converse(message)));
}

fn run_records(fuzzer: Fuzzer) {
    let records = frozen::paths("node/run/kvm/run-2/spec.json");
    fuzzer.round_trip::<Record>(&Corpus::new(records.iter().map(|path| frozen::json(path)).collect()));
}
