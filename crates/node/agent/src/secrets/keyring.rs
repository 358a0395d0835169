//! A node's cluster keys, and the encryption of secrets with them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use data_encoding::BASE64;
use fsutil::{Durability, atomic_write};
use model::secret::Ciphertext;
use model::{KernelDrbd, Secret, State, Uuid};
use parking_lot::{Mutex, RwLock};
use protocol::Failure;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};

/// One cluster key: two independent parts of 256 bits, in Base64.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Key {
    /// Encrypts secrets. Only master candidates have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    encryption: Option<Secret>,
    /// Derives the shared secrets of kernel DRBD, and the key for alert and backup targets. All servers have it.
    drbd: Secret,
}

/// The nodes that can decrypt a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readers {
    /// The master candidates.
    Candidates,
    /// All nodes but witnesses.
    Servers,
}

/// Cluster keys, as they are stored and sent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KeySet(BTreeMap<Uuid, Key>);

/// This node's keys. None is removed while the node is in the cluster: an old job may hold a secret encrypted with it.
pub struct Keyring {
    path: PathBuf,
    keys: RwLock<Arc<KeySet>>,
    /// Held while the file is written. Readers don't take it.
    writing: Mutex<()>,
}

fn random<const N: usize>() -> Result<[u8; N], Failure> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| Failure::failed("the system's random source failed"))?;
    Ok(bytes)
}

impl KeySet {
    /// Generates a key, and returns it with its ID.
    pub fn generate() -> Result<(Uuid, Self), Failure> {
        let part = || random::<32>().map(|bytes| Secret(BASE64.encode(bytes.as_ref())));
        let id = Uuid::new_v4();
        Ok((id, Self([(id, Key { encryption: Some(part()?), drbd: part()? })].into())))
    }

    /// Returns the keys for a server that is not a master candidate.
    pub fn without_encryption(&self) -> Self {
        Self(self.0.iter().map(|(id, key)| (*id, Key { encryption: None, drbd: key.drbd.clone() })).collect())
    }

    /// Derives a value from the part of a key that all servers have.
    fn derive(&self, id: Uuid, input: &[u8]) -> Option<hmac::Tag> {
        Some(hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, &BASE64.decode(self.0.get(&id)?.drbd.0.as_bytes()).ok()?),
            input,
        ))
    }

    fn cipher(&self, id: Uuid, readers: Readers) -> Result<LessSafeKey, Failure> {
        let bytes = match readers {
            Readers::Candidates => {
                self.0.get(&id).and_then(|key| BASE64.decode(key.encryption.as_ref()?.0.as_bytes()).ok())
            }
            // Longer than a UUID, so no disk's secret has the same input.
            Readers::Servers => self.derive(id, b"cardume server secrets").map(|tag| tag.as_ref().to_vec()),
        };
        let key = bytes.and_then(|bytes| UnboundKey::new(&CHACHA20_POLY1305, &bytes).ok());
        key.map(LessSafeKey::new)
            .ok_or_else(|| Failure::failed(format!("this node does not have the cluster key {id}")))
    }

    /// Encrypts for the master candidates.
    pub fn encrypt(&self, key: Uuid, text: &str, was_exposed: bool) -> Result<String, Failure> {
        self.encrypt_for(Readers::Candidates, key, text, was_exposed)
    }

    /// Encrypts with ChaCha20-Poly1305 and a random nonce.
    pub fn encrypt_for(&self, readers: Readers, key: Uuid, text: &str, was_exposed: bool) -> Result<String, Failure> {
        let cipher = self.cipher(key, readers)?;
        let (nonce, mut data) = (random::<NONCE_LEN>()?, text.as_bytes().to_vec());
        let sealed = cipher.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut data);
        sealed.map_err(|_| Failure::failed("a secret can't be encrypted"))?;
        Ok(Ciphertext { key, was_exposed, data: &BASE64.encode(&[&nonce[..], &data].concat()) }.to_string())
    }

    /// Decrypts; text that is not encrypted is returned as it is.
    pub fn decrypt(&self, text: &str) -> Result<String, Failure> {
        self.decrypt_for(Readers::Candidates, text)
    }

    /// Like [`Self::decrypt`], for what was encrypted for these readers.
    pub fn decrypt_for(&self, readers: Readers, text: &str) -> Result<String, Failure> {
        let Some(Ciphertext { key, data, .. }) = Ciphertext::parse(text) else { return Ok(text.to_owned()) };
        let cipher = self.cipher(key, readers)?;
        let open = || {
            let mut bytes = BASE64.decode(data.as_bytes()).ok()?;
            let (nonce, data) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
            let plain = cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), data).ok()?;
            String::from_utf8(plain.to_vec()).ok()
        };
        open().ok_or_else(|| Failure::failed(format!("a secret can't be decrypted with the cluster key {key}")))
    }

    /// See [`mirror::driver::Authority::drbd_secret`].
    pub fn drbd_secret(&self, state: &State, kernel: &KernelDrbd) -> Option<Uuid> {
        let Some(id) = state.keys.as_ref().and_then(|keys| keys.drbd) else { return Some(kernel.secret) };
        self.derive(id, kernel.secret.as_bytes())?.as_ref().first_chunk().copied().map(Uuid::from_bytes)
    }
}

impl Keyring {
    /// Returns the path of the key file in a state directory.
    pub fn path(state_dir: &Path) -> PathBuf {
        state_dir.join("cluster-keys")
    }

    /// Reads the keys in a state directory, if there are any.
    pub fn open(state_dir: &Path) -> io::Result<Self> {
        let path = Self::path(state_dir);
        let keys = match std::fs::read(&path) {
            Ok(json) => serde_json::from_slice(&json).map_err(|_| {
                io::Error::other("it is damaged. Restore it, or move it away if another master candidate has the keys")
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => KeySet::default(),
            Err(error) => return Err(error),
        };
        Ok(Self { path, keys: RwLock::new(Arc::new(keys)), writing: Mutex::default() })
    }

    pub fn keys(&self) -> Arc<KeySet> {
        Arc::clone(&self.keys.read())
    }

    /// Adds keys, persisting them before they become usable. Blocks.
    pub fn add(&self, new: KeySet) -> io::Result<()> {
        let _writing = self.writing.lock();
        let old = self.keys();
        let mut keys = KeySet::clone(&old);
        for (id, key) in new.0 {
            let known = keys.0.entry(id).or_insert_with(|| key.clone());
            known.encryption = known.encryption.take().or(key.encryption);
        }
        if keys == *old {
            return Ok(());
        }
        atomic_write(&self.path, serde_json::to_vec(&keys)?, 0o600, Durability::Durable)?;
        *self.keys.write() = Arc::new(keys);
        Ok(())
    }

    /// Stores the keys again if their file was deleted. The next daemon would take that for having none, and if all nodes
    /// did, every secret would be lost. Blocks.
    pub fn restore_file(&self) -> io::Result<()> {
        let _writing = self.writing.lock();
        let keys = self.keys();
        if keys.0.is_empty() || self.path.try_exists()? {
            return Ok(());
        }
        tracing::warn!(path = %self.path.display(), "the cluster's keys were deleted, and are stored again");
        atomic_write(&self.path, serde_json::to_vec(&*keys)?, 0o600, Durability::Durable)
    }

    /// Removes all keys.
    pub fn clear(&self) -> io::Result<()> {
        let _writing = self.writing.lock();
        *self.keys.write() = Arc::default();
        crate::state_dir::remove_file(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn decryption_needs_the_full_key_and_an_intact_ciphertext() {
        let (id, keys) = KeySet::generate().unwrap();
        let text = keys.encrypt(id, "pässword", false).unwrap();
        assert_ne!(text, keys.encrypt(id, "pässword", false).unwrap(), "the nonce is repeated");
        assert_eq!(keys.decrypt(&text).unwrap(), "pässword");
        keys.without_encryption().decrypt(&text).unwrap_err();
        KeySet::generate().unwrap().1.decrypt(&text).unwrap_err();

        let whole = Ciphertext::parse(&text).unwrap();
        let mut bytes = BASE64.decode(whole.data.as_bytes()).unwrap();
        bytes[NONCE_LEN] ^= 1;
        for data in [BASE64.encode(bytes.as_ref()).as_str(), "", "AAAA", "?"] {
            keys.decrypt(&Ciphertext { data, ..whole }.to_string()).unwrap_err();
        }
    }

    #[test]
    fn a_disks_secret_is_in_the_state_only_until_a_key_is_chosen_for_it() {
        let ((first, keys), (second, other)) = (KeySet::generate().unwrap(), KeySet::generate().unwrap());
        let disk = |n| KernelDrbd { minor: 0, port: 0, secret: Uuid::from_u128(n) };
        let state = |drbd| State {
            keys: Some(model::Keys { encryption: first, drbd, verifying: [].into() }),
            ..State::default()
        };
        assert_eq!(keys.drbd_secret(&state(None), &disk(1)), Some(disk(1).secret));
        let derived = keys.drbd_secret(&state(Some(first)), &disk(1)).unwrap();
        assert_ne!(derived, disk(1).secret);
        assert_eq!(keys.without_encryption().drbd_secret(&state(Some(first)), &disk(1)), Some(derived));
        assert_ne!(keys.drbd_secret(&state(Some(first)), &disk(2)).unwrap(), derived);
        assert_ne!(other.drbd_secret(&state(Some(second)), &disk(1)).unwrap(), derived);
        assert_eq!(keys.drbd_secret(&state(Some(second)), &disk(1)), None);
    }

    #[test]
    fn keys_are_private_and_never_lost_by_adding() {
        let dir = tempfile::tempdir().unwrap();
        let (id, keys) = KeySet::generate().unwrap();
        let keyring = Keyring::open(dir.path()).unwrap();
        for added in [keys.without_encryption(), keys.clone(), keys.without_encryption(), KeySet::generate().unwrap().1]
        {
            keyring.add(added).unwrap();
        }
        let path = Keyring::path(dir.path());
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::remove_file(&path).unwrap();
        keyring.restore_file().unwrap();
        Keyring::open(dir.path()).unwrap().keys().encrypt(id, "text", false).unwrap();
        std::fs::write(&path, "{").unwrap();
        assert!(Keyring::open(dir.path()).is_err(), "a damaged file would be overwritten");
    }

    #[test]
    fn a_frozen_key_decrypts_what_it_has_encrypted() {
        for path in frozen::paths("node/encrypted.json") {
            let sample = frozen::json(&path);
            // The key is the bytes 0 to 31, built here so that no sample file contains a key.
            let part = BASE64.encode(&std::array::from_fn::<u8, 32, _>(|at| at as u8));
            let id = Uuid::from_u128(1);
            let file = serde_json::json!({ id.to_string(): { "encryption": part, "drbd": part } });
            let keys: KeySet = serde_json::from_value(file.clone()).unwrap();
            assert_eq!(serde_json::json!(keys), file);
            assert_eq!(keys.decrypt(sample["encrypted"].as_str().unwrap()).unwrap(), sample["plain"]);
            if let Some(text) = sample["encrypted_for_servers"].as_str() {
                assert_eq!(keys.without_encryption().decrypt_for(Readers::Servers, text).unwrap(), sample["plain"]);
            }
            let used = model::Keys { encryption: id, drbd: Some(id), verifying: [].into() };
            let disk = KernelDrbd { minor: 0, port: 0, secret: Uuid::from_u128(5) };
            let derived = keys.drbd_secret(&State { keys: Some(used), ..State::default() }, &disk).unwrap();
            assert_eq!(derived.to_string(), sample["drbd_secret"]);
        }
    }

    fuzzer::tests!(ciphertexts);

    fn ciphertexts(fuzzer: fuzzer::Fuzzer) {
        let (id, keys) = KeySet::generate().unwrap();
        fuzzer.text(&[keys.encrypt(id, "password", false).unwrap()], |text| {
            keys.decrypt(text).inspect(|plain| assert!(plain == "password" || plain == text)).is_ok()
        });
    }
}
