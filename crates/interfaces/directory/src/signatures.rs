//! Lets `jsonwebtoken` verify signatures with `ring`, which the product has anyway. Its own providers would bring a C
//! library or some thirty crates.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, signature};
use ring::signature::{self as ring_signature, RsaParameters, RsaPublicKeyComponents};
use ring::signature::{UnparsedPublicKey, VerificationAlgorithm};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: verifier,
    key_utils: KeyUtils::new_unimplemented(),
};

/// Must precede `jsonwebtoken::decode`.
pub(crate) fn install() {
    // It fails only if it was done before.
    let _ = PROVIDER.install_default();
}

enum Key {
    Rsa(&'static RsaParameters, RsaPublicKeyComponents<Vec<u8>>),
    Curve(UnparsedPublicKey<Vec<u8>>),
}

struct Verifier(Algorithm, Key);

/// Refuses the algorithms with a shared secret: with one, a token could be signed with the provider's public key.
fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>> {
    let rsa = |parameters: &'static RsaParameters| match key.kind() {
        DecodingKeyKind::RsaModulusExponent { n, e } => {
            // Some providers write the modulus as a signed number.
            let n = n.iter().copied().skip_while(|byte| *byte == 0).collect();
            Some(Key::Rsa(parameters, RsaPublicKeyComponents { n, e: e.clone() }))
        }
        DecodingKeyKind::SecretOrDer(_) => None,
    };
    let curve = |curve: &'static dyn VerificationAlgorithm| {
        Some(Key::Curve(UnparsedPublicKey::new(curve, key.try_get_as_bytes().ok()?.to_vec())))
    };
    let found = match algorithm {
        _ if algorithm.family() != key.family() => None,
        Algorithm::RS256 => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA256),
        Algorithm::RS384 => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA384),
        Algorithm::RS512 => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA512),
        Algorithm::PS256 => rsa(&ring_signature::RSA_PSS_2048_8192_SHA256),
        Algorithm::PS384 => rsa(&ring_signature::RSA_PSS_2048_8192_SHA384),
        Algorithm::PS512 => rsa(&ring_signature::RSA_PSS_2048_8192_SHA512),
        Algorithm::ES256 => curve(&ring_signature::ECDSA_P256_SHA256_FIXED),
        Algorithm::ES384 => curve(&ring_signature::ECDSA_P384_SHA384_FIXED),
        Algorithm::EdDSA => curve(&ring_signature::ED25519),
        _ => None,
    };
    Ok(Box::new(Verifier(*algorithm, found.ok_or(ErrorKind::InvalidAlgorithm)?)))
}

impl signature::Verifier<Vec<u8>> for Verifier {
    fn verify(&self, message: &[u8], signed: &Vec<u8>) -> std::result::Result<(), signature::Error> {
        let outcome = match &self.1 {
            Key::Rsa(parameters, key) => key.verify(parameters, message, signed),
            Key::Curve(key) => key.verify(message, signed),
        };
        outcome.map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for Verifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}
