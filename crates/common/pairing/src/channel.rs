//! Frames with a length of two bytes, and JSON in them that is encrypted with the key of one exchange.

use std::io::{self, ErrorKind};

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The kind of error for a message that was encrypted with another key, or changed on its way.
pub(crate) const OTHER_KEY: ErrorKind = ErrorKind::PermissionDenied;
/// It is less than what the first two bytes of TLS or HTTP would mean, so such a client is turned away at once.
const MAX_FRAME_SIZE: u16 = 4096;

pub(crate) async fn write_frame(stream: &mut TcpStream, bytes: &[u8]) -> io::Result<()> {
    let length = u16::try_from(bytes.len()).ok().filter(|length| *length <= MAX_FRAME_SIZE);
    let length = length.ok_or_else(|| io::Error::other("the message is too long"))?;
    stream.write_all(&[&length.to_be_bytes(), bytes].concat()).await
}

pub(crate) async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    if length > MAX_FRAME_SIZE {
        return Err(io::Error::other("another service answers"));
    }
    let mut bytes = vec![0; length.into()];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

#[derive(Clone, Copy)]
pub(crate) enum Side {
    Master,
    Machine,
}

/// A nonce is the sender's side and the number of its message, so no message can be replayed or reflected.
struct Direction {
    sender: Side,
    messages: u8,
}

impl Direction {
    fn next_nonce(&mut self) -> Nonce {
        self.messages += 1;
        let mut nonce = [0; NONCE_LEN];
        (nonce[0], nonce[1]) = (self.sender as u8, self.messages);
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Each side sends two messages.
pub(crate) struct Channel {
    stream: TcpStream,
    key: LessSafeKey,
    outgoing: Direction,
    incoming: Direction,
}

impl Channel {
    pub fn new(stream: TcpStream, key: &[u8], own: Side) -> io::Result<Self> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, key).map_err(|_| io::Error::other("the key is unusable"))?;
        let other = match own {
            Side::Master => Side::Machine,
            Side::Machine => Side::Master,
        };
        let [outgoing, incoming] = [own, other].map(|sender| Direction { sender, messages: 0 });
        Ok(Self { stream, key: LessSafeKey::new(key), outgoing, incoming })
    }

    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(message)?;
        self.key
            .seal_in_place_append_tag(self.outgoing.next_nonce(), Aad::empty(), &mut bytes)
            .map_err(|_| io::Error::other("the message can't be encrypted"))?;
        write_frame(&mut self.stream, &bytes).await
    }

    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut bytes = read_frame(&mut self.stream).await?;
        let opened = self.key.open_in_place(self.incoming.next_nonce(), Aad::empty(), &mut bytes);
        Ok(serde_json::from_slice(opened.map_err(|_| io::Error::new(OTHER_KEY, "a message can't be decrypted"))?)?)
    }
}
