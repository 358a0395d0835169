//! The encryption of restic's repositories: AES-256-CTR with Poly1305-AES.
//!
//! It is a crate of its own so that every build optimises it: the ciphers are generic, and a hundred times slower in a
//! crate that is not. The tests of `backup` check it against restic.

use aes256ctr_poly1305aes::aead::AeadInPlace as _;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key};

/// The size of the nonce before a ciphertext, and of the MAC after it.
const BLOCK: usize = 16;

/// A key for encryption and authentication.
pub struct Cipher(Aes256CtrPoly1305Aes);

impl Cipher {
    /// Returns `None` unless the parts have 32, 16 and 16 bytes.
    pub fn new(encrypt: &[u8], mac_k: &[u8], mac_r: &[u8]) -> Option<Self> {
        let parts = [encrypt, mac_k, mac_r];
        if parts.map(<[u8]>::len) != [32, BLOCK, BLOCK] {
            return None;
        }
        Some(Self(Aes256CtrPoly1305Aes::new(&Key::from_iter(parts.concat()))))
    }

    /// Returns a nonce made of the random bytes, the ciphertext and its MAC; `None` if the library refuses.
    pub fn seal(&self, random: [u8; BLOCK], plaintext: &[u8]) -> Option<Vec<u8>> {
        // The library counts in the nonce's lower 64 bits, and restic in all 128. They agree unless the former wrap.
        let nonce = (u128::from_be_bytes(random) & !(1 << 63)).to_be_bytes();
        let mut sealed = Vec::with_capacity(plaintext.len() + 2 * BLOCK);
        sealed.extend(nonce);
        sealed.extend_from_slice(plaintext);
        let mac = self.0.encrypt_in_place_detached(&nonce.into(), &[], &mut sealed[BLOCK..]).ok()?;
        sealed.extend(mac);
        Some(sealed)
    }

    /// Decrypts in place. Returns `None` if the MAC is wrong.
    pub fn open<'a>(&self, sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        let (nonce, rest) = sealed.split_first_chunk_mut::<BLOCK>()?;
        let (text, mac) = rest.split_last_chunk_mut::<BLOCK>()?;
        self.0.decrypt_in_place_detached(&(*nonce).into(), &[], text, &(*mac).into()).ok()?;
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keystream_is_that_of_a_128_bit_counter() {
        let cipher = Cipher::new(&[1; 32], &[2; BLOCK], &[3; BLOCK]).unwrap();
        let mut sealed = cipher.seal([0xff; BLOCK], &[0; 2 * BLOCK]).unwrap();
        let block = |index: usize| u128::from_be_bytes(sealed.as_chunks().0[index]);
        // The nonce, and the second block of 'openssl enc -aes-256-ctr' with this key and nonce.
        assert_eq!((block(0), block(2)), (0xffffffffffffffff7fffffffffffffff, 0xcf93ba98e4b139d8c7c2d53eaf31a22d));
        assert_eq!(cipher.open(&mut sealed).unwrap(), [0; 2 * BLOCK]);
    }
}
