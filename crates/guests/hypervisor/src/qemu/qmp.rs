//! A client for the QEMU Machine Protocol (QMP): commands, matched to their replies by ID, and events.
//!
//! Unknown fields are ignored, so that one client works with every QEMU from 7.2 on.

use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use nix::sys::socket::{ControlMessage, MsgFlags, UnixAddr, sendmsg};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;

use crate::error::QmpError;

/// Maximum line length in bytes. QEMU runs untrusted code and must not be able to exhaust our memory.
const MAX_LINE: usize = 16 * 1024 * 1024;

/// An asynchronous event from QEMU.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct QmpEvent {
    /// Its name, such as `SHUTDOWN`.
    #[serde(rename = "event")]
    pub name: String,
    /// Its data, or null.
    #[serde(default)]
    pub data: Value,
}

/// A message from QEMU. Apart from `id`, exactly one field is set.
#[derive(Deserialize)]
struct Message {
    #[serde(rename = "QMP")]
    greeting: Option<Value>,
    #[serde(default, deserialize_with = "present")]
    r#return: Option<Value>,
    error: Option<Refusal>,
    #[serde(flatten)]
    event: Option<QmpEvent>,
    id: Option<u64>,
}

/// Deserializes a field as `Some` even if its value is null.
fn present<'de, D: serde::Deserializer<'de>>(de: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(de).map(Some)
}

#[derive(Deserialize)]
struct Refusal {
    class: String,
    desc: String,
}

struct Request {
    command: String,
    arguments: Value,
    /// A descriptor to pass with the command.
    descriptor: Option<OwnedFd>,
    answer: oneshot::Sender<Result<Value, QmpError>>,
}

/// A QMP connection. Clones share it, and it closes when the last one is dropped.
#[derive(Debug, Clone)]
pub(crate) struct Qmp {
    instance: String,
    requests: mpsc::UnboundedSender<Request>,
    ended: watch::Receiver<Option<String>>,
}

impl Qmp {
    /// Starts a client on a connected stream. Returns at once; commands wait for QEMU's greeting within their timeout.
    ///
    /// `on_event` is called in protocol order: an event that precedes a command's reply is handled before the command
    /// returns.
    ///
    /// Aborting the returned handle closes the connection.
    pub fn open(
        stream: UnixStream,
        instance: &str,
        on_event: impl FnMut(QmpEvent) + Send + 'static,
    ) -> (Qmp, AbortHandle) {
        let (requests, incoming) = mpsc::unbounded_channel();
        let (end, ended) = watch::channel(None);
        let (reader, writer) = stream.into_split();
        let mut connection = Connection {
            instance: instance.to_owned(),
            lines: Lines::new(BufReader::new(reader)),
            writer,
            incoming,
            pending: HashMap::new(),
            on_event,
        };
        let task = tokio::spawn(async move {
            let reason = match connection.run().await {
                Ok(()) => "it was closed".into(),
                Err(error) => error.to_string(),
            };
            end.send_replace(Some(reason));
            // Fail the pending commands only after the reason has been published.
            drop(connection);
        });
        let qmp = Qmp { instance: instance.to_owned(), requests, ended };
        (qmp, task.abort_handle())
    }

    /// Returns a connection that has ended for this reason.
    pub fn lost(instance: &str, reason: String) -> Qmp {
        Qmp {
            instance: instance.to_owned(),
            requests: mpsc::unbounded_channel().0,
            ended: watch::channel(Some(reason)).1,
        }
    }

    /// Executes a command and returns its result.
    pub async fn execute(&self, command: &str, arguments: Value, timeout: Duration) -> Result<Value, QmpError> {
        self.request(command, arguments, None, timeout).await
    }

    /// Executes a command that QEMU may refuse.
    pub async fn try_execute(&self, command: &str, arguments: Value, timeout: Duration) -> Result<(), QmpError> {
        match self.execute(command, arguments, timeout).await {
            Ok(_) | Err(QmpError::Refused { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Passes QEMU a descriptor under `name`, closing any earlier one of that name.
    pub async fn pass_fd(&self, name: &str, descriptor: OwnedFd, timeout: Duration) -> Result<(), QmpError> {
        self.request("getfd", json!({"fdname": name}), Some(descriptor), timeout).await.map(drop)
    }

    /// Passes QEMU a file as a new fdset with this label, and returns the set's ID.
    pub async fn add_fd(&self, label: &str, file: OwnedFd, timeout: Duration) -> Result<Value, QmpError> {
        self.request("add-fd", json!({"opaque": label}), Some(file), timeout).await.map(|set| set["fdset-id"].clone())
    }

    async fn request(
        &self,
        command: &str,
        arguments: Value,
        descriptor: Option<OwnedFd>,
        timeout: Duration,
    ) -> Result<Value, QmpError> {
        let (answer, answered) = oneshot::channel();
        let request = Request { command: command.to_owned(), arguments, descriptor, answer };
        // A closed channel shows up below as a dropped reply.
        let _ = self.requests.send(request);
        match tokio::time::timeout(timeout, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(QmpError::Lost {
                instance: self.instance.clone(),
                command: command.to_owned(),
                reason: self.ended.borrow().clone().unwrap_or_else(|| "it was closed".into()),
            }),
            Err(_) => {
                Err(QmpError::TimedOut { instance: self.instance.clone(), command: command.to_owned(), after: timeout })
            }
        }
    }

    /// Waits until the connection has ended and all its events have been handled.
    pub async fn closed(&self) {
        // An error means that the task is gone, which also ends the connection.
        let _ = self.ended.clone().wait_for(Option::is_some).await;
    }
}

/// The task that does all I/O of a connection and owns its pending commands.
struct Connection<F> {
    instance: String,
    lines: Lines<BufReader<OwnedReadHalf>>,
    writer: OwnedWriteHalf,
    incoming: mpsc::UnboundedReceiver<Request>,
    pending: HashMap<u64, (String, oneshot::Sender<Result<Value, QmpError>>)>,
    on_event: F,
}

/// The ID of `qmp_capabilities`; other commands have higher ones.
const CAPABILITIES_ID: u64 = 0;

impl<F: FnMut(QmpEvent)> Connection<F> {
    /// Runs until either side closes the connection.
    async fn run(&mut self) -> io::Result<()> {
        let mut ready = false;
        let mut last_id = CAPABILITIES_ID;
        loop {
            tokio::select! {
                line = self.lines.next() => {
                    let Some(line) = line? else { return Ok(()) };
                    let message: Message = serde_json::from_slice(&line).map_err(|error| {
                        let line = String::from_utf8_lossy(&line[..line.len().min(200)]).into_owned();
                        io::Error::other(format!("it sent a message that is not QMP ({error}): {line:?}"))
                    })?;
                    if message.greeting.is_some() {
                        let hello = json!({"execute": "qmp_capabilities", "id": CAPABILITIES_ID});
                        self.send(&hello, None).await?;
                    } else if let Some(event) = message.event {
                        (self.on_event)(event);
                    } else if message.id == Some(CAPABILITIES_ID) {
                        if let Some(Refusal { desc, .. }) = message.error {
                            return Err(io::Error::other(format!("it rejected qmp_capabilities: {desc}")));
                        }
                        ready = true;
                    } else {
                        self.dispatch_reply(message);
                    }
                }
                request = self.incoming.recv(), if ready => {
                    let Some(request) = request else { return Ok(()) };
                    last_id += 1;
                    let mut command = json!({"execute": request.command, "id": last_id});
                    if !request.arguments.is_null() {
                        command["arguments"] = request.arguments;
                    }
                    self.pending.insert(last_id, (request.command, request.answer));
                    self.send(&command, request.descriptor).await?;
                }
            }
        }
    }

    async fn send(&mut self, message: &Value, descriptor: Option<OwnedFd>) -> io::Result<()> {
        let mut line = message.to_string();
        line.push('\n');
        let sent = match descriptor {
            None => 0,
            Some(descriptor) => send_with(&self.writer, line.as_bytes(), &descriptor).await?,
        };
        self.writer.write_all(&line.as_bytes()[sent..]).await
    }

    fn dispatch_reply(&mut self, message: Message) {
        let Some((command, answer)) = message.id.and_then(|id| self.pending.remove(&id)) else {
            tracing::debug!(instance = self.instance, id = message.id, "ignoring an unsolicited QMP reply");
            return;
        };
        let result = match (message.r#return, message.error) {
            (Some(value), None) => Ok(value),
            (_, error) => {
                let (class, desc) = error.map_or_else(
                    || ("GenericError".into(), "a reply with neither result nor error".into()),
                    |refusal| (refusal.class, refusal.desc),
                );
                Err(QmpError::Refused { instance: self.instance.clone(), command, class, desc })
            }
        };
        // The caller may have stopped waiting.
        let _ = answer.send(result);
    }
}

/// Sends a descriptor with as many of `bytes` as possible, and returns their number.
async fn send_with(writer: &OwnedWriteHalf, bytes: &[u8], descriptor: &OwnedFd) -> io::Result<usize> {
    let socket: &UnixStream = writer.as_ref();
    let descriptors = [descriptor.as_raw_fd()];
    let send = || {
        let rights = [ControlMessage::ScmRights(&descriptors)];
        let flags = MsgFlags::MSG_NOSIGNAL;
        Ok(sendmsg::<UnixAddr>(socket.as_raw_fd(), &[IoSlice::new(bytes)], &rights, flags, None)?)
    };
    socket.async_io(Interest::WRITABLE, send).await
}

/// A line reader with a length limit.
struct Lines<R> {
    reader: R,
    line: Vec<u8>,
}

impl<R: AsyncBufRead + Unpin> Lines<R> {
    fn new(reader: R) -> Lines<R> {
        Lines { reader, line: Vec::new() }
    }

    /// Returns the next line without its terminator, or `None` at end of stream. Cancel-safe.
    async fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            let bytes = self.reader.fill_buf().await?;
            if bytes.is_empty() {
                return Ok(None);
            }
            let end = bytes.iter().position(|byte| *byte == b'\n');
            let taken = end.map_or(bytes.len(), |end| end + 1);
            self.line.extend_from_slice(&bytes[..end.unwrap_or(taken)]);
            self.reader.consume(taken);
            if self.line.len() > MAX_LINE {
                return Err(io::Error::other("it sent a line that is too long"));
            }
            if end.is_some() {
                return Ok(Some(std::mem::take(&mut self.line)));
            }
        }
    }
}

/// A mock QEMU, for tests.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod server {
    use super::*;
    use tokio::net::UnixListener;

    /// The server end of a QMP connection, scripted by the test.
    pub struct Server {
        pub reader: tokio::io::Lines<BufReader<OwnedReadHalf>>,
        pub writer: OwnedWriteHalf,
    }

    impl Server {
        pub async fn accept(listener: &UnixListener) -> Server {
            let (reader, writer) = listener.accept().await.unwrap().0.into_split();
            Server { reader: BufReader::new(reader).lines(), writer }
        }

        pub async fn send(&mut self, message: Value) {
            self.writer.write_all(format!("{message}\r\n").as_bytes()).await.unwrap();
        }

        pub async fn receive(&mut self) -> Value {
            serde_json::from_str(&self.reader.next_line().await.unwrap().unwrap()).unwrap()
        }

        pub async fn greet(&mut self) {
            self.send(
                json!({"QMP": {"version": {"qemu": {"major": 99}, "x-new": 1}, "capabilities": ["oob", "x-more"]}}),
            )
            .await;
            let hello = self.receive().await;
            assert_eq!(hello["execute"], "qmp_capabilities");
            self.send(json!({"return": {}, "id": hello["id"]})).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::server::Server;
    use super::*;
    use std::sync::{Arc, Mutex};
    use tokio::net::UnixListener;

    const HANG_TIMEOUT: Duration = Duration::from_secs(30);

    type Seen = Arc<Mutex<Vec<QmpEvent>>>;

    async fn connected() -> (Qmp, Server, Seen) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("qmp.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let client = UnixStream::connect(&path).await.unwrap();
        let server = Server::accept(&listener).await;
        let seen = Seen::default();
        let sink = Arc::clone(&seen);
        let (qmp, _) = Qmp::open(client, "vm1", move |event| sink.lock().unwrap().push(event));
        (qmp, server, seen)
    }

    fn ask(qmp: &Qmp, command: &'static str) -> tokio::task::JoinHandle<Result<Value, QmpError>> {
        let qmp = qmp.clone();
        tokio::spawn(async move { qmp.execute(command, Value::Null, HANG_TIMEOUT).await })
    }

    #[tokio::test]
    async fn replies_are_matched_to_commands_in_any_order() {
        let (qmp, mut server, _) = connected().await;
        let (one, two) = (ask(&qmp, "one"), ask(&qmp, "two"));
        server.greet().await;
        let (a, b) = (server.receive().await, server.receive().await);
        for request in [&b, &a] {
            server.send(json!({"return": {"was": request["execute"]}, "id": request["id"]})).await;
        }
        assert_eq!(one.await.unwrap().unwrap(), json!({"was": "one"}));
        assert_eq!(two.await.unwrap().unwrap(), json!({"was": "two"}));
    }

    #[tokio::test]
    async fn events_between_are_handled_before_the_answer() {
        let (qmp, mut server, seen) = connected().await;
        let asked = ask(&qmp, "stop");
        server.greet().await;
        let request = server.receive().await;
        server.send(json!({"event": "STOP", "timestamp": {"seconds": 1, "microseconds": 2}})).await;
        server.send(json!({"event": "SHUTDOWN", "data": {"guest": true, "x-new": 1}, "x": []})).await;
        server.send(json!({"return": {}, "id": request["id"]})).await;
        asked.await.unwrap().unwrap();
        let names: Vec<_> = seen.lock().unwrap().iter().map(|event| event.name.clone()).collect();
        assert_eq!(names, ["STOP", "SHUTDOWN"]);
        assert_eq!(seen.lock().unwrap()[1].data["guest"], true);
    }

    #[tokio::test]
    async fn an_error_has_class_message_and_instance() {
        let (qmp, mut server, _) = connected().await;
        let asked = ask(&qmp, "frobnicate");
        server.greet().await;
        let request = server.receive().await;
        let error = json!({"class": "CommandNotFound", "desc": "no such command"});
        server.send(json!({"error": error, "id": request["id"]})).await;
        let error = asked.await.unwrap().unwrap_err();
        assert!(matches!(&error, QmpError::Refused { class, .. } if class == "CommandNotFound"));
        let message = error.to_string();
        assert!(message.contains("vm1") && message.contains("no such command"), "{message}");
    }

    #[tokio::test]
    async fn a_lost_connection_fails_pending_and_later_commands() {
        let (qmp, mut server, _) = connected().await;
        let asked = ask(&qmp, "cont");
        server.greet().await;
        server.receive().await;
        drop(server);
        assert!(matches!(asked.await.unwrap(), Err(QmpError::Lost { .. })));
        qmp.closed().await;
        let later = qmp.execute("stop", Value::Null, HANG_TIMEOUT).await;
        assert!(matches!(later, Err(QmpError::Lost { .. })));
    }

    #[tokio::test]
    async fn a_command_to_a_silent_qemu_times_out() {
        let (qmp, mut server, _) = connected().await;
        // No greeting, as from a stopped process.
        let result = qmp.execute("cont", Value::Null, Duration::from_millis(1)).await;
        assert!(matches!(result, Err(QmpError::TimedOut { .. })), "{result:?}");
        // It resumes: the late reply is discarded, and the next command gets its own.
        server.greet().await;
        let late = server.receive().await;
        server.send(json!({"return": "late", "id": late["id"]})).await;
        let asked = ask(&qmp, "query-status");
        let request = server.receive().await;
        server.send(json!({"return": "own", "id": request["id"]})).await;
        assert_eq!(asked.await.unwrap().unwrap(), "own");
    }

    #[tokio::test]
    async fn what_is_not_qmp_ends_the_connection_with_the_reason() {
        let (qmp, mut server, _) = connected().await;
        let asked = ask(&qmp, "cont");
        server.greet().await;
        server.receive().await;
        server.writer.write_all(b"Segmentation fault\n").await.unwrap();
        let message = asked.await.unwrap().unwrap_err().to_string();
        assert!(message.contains("not QMP") && message.contains("Segmentation"), "{message}");
    }
}
