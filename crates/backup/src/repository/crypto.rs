//! restic's encryption, AES-256-CTR with Poly1305-AES, and its hash.

use aes::cipher::{BlockEncrypt as _, KeyInit as _, KeyIvInit as _, StreamCipher as _};
use aes::{Aes128, Aes256};
use poly1305::Poly1305;
use ring::rand::{SecureRandom as _, SystemRandom};
use rustic_core::Id;
use subtle::ConstantTimeEq as _;

use crate::error::{ErrorKind, Result, internal};

/// The size of the nonce before a ciphertext, and of the MAC after it.
const BLOCK: usize = 16;

/// A key for encryption and authentication.
pub(crate) struct Cipher {
    encrypt: [u8; 32],
    mac_k: [u8; BLOCK],
    mac_r: [u8; BLOCK],
}

impl Cipher {
    pub fn new(encrypt: &[u8], mac_k: &[u8], mac_r: &[u8]) -> Result<Self> {
        match (encrypt.try_into(), mac_k.try_into(), mac_r.try_into()) {
            (Ok(encrypt), Ok(mac_k), Ok(mac_r)) => Ok(Self { encrypt, mac_k, mac_r }),
            _ => Err(ErrorKind::Damaged.because("the repository's master key has the wrong length")),
        }
    }

    /// Returns a random nonce, the ciphertext and its MAC.
    pub fn seal(&self, plaintext: &[u8]) -> Result<Vec<u8>> {
        let nonce = random()?;
        let mut sealed = Vec::with_capacity(plaintext.len() + 2 * BLOCK);
        sealed.extend(nonce);
        sealed.extend_from_slice(plaintext);
        self.apply_keystream(nonce, &mut sealed[BLOCK..]);
        let mac = self.mac(nonce, &sealed[BLOCK..]);
        sealed.extend(mac);
        Ok(sealed)
    }

    /// Decrypts in place. Returns `None` if the MAC is wrong.
    pub fn open<'a>(&self, sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        let (nonce, rest) = sealed.split_first_chunk_mut::<BLOCK>()?;
        let (text, mac) = rest.split_last_chunk_mut::<BLOCK>()?;
        if !bool::from(self.mac(*nonce, text).ct_eq(mac)) {
            return None;
        }
        self.apply_keystream(*nonce, text);
        Some(text)
    }

    fn apply_keystream(&self, nonce: [u8; BLOCK], text: &mut [u8]) {
        ctr::Ctr128BE::<Aes256>::new(&self.encrypt.into(), &nonce.into()).apply_keystream(text);
    }

    fn mac(&self, nonce: [u8; BLOCK], ciphertext: &[u8]) -> [u8; BLOCK] {
        let mut mask = nonce.into();
        Aes128::new(&self.mac_k.into()).encrypt_block(&mut mask);
        let mut key = poly1305::Key::default();
        key[..BLOCK].copy_from_slice(&self.mac_r);
        key[BLOCK..].copy_from_slice(&mask);
        Poly1305::new(&key).compute_unpadded(ciphertext).into()
    }
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| internal("the kernel has no random numbers"))?;
    Ok(bytes)
}

pub(crate) fn sha256(content: &[u8]) -> [u8; 32] {
    let mut digest = [0; 32];
    digest.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, content).as_ref());
    digest
}

/// Returns the ID of a blob or a file.
pub(crate) fn id_of(content: &[u8]) -> Id {
    Id::new(sha256(content))
}
