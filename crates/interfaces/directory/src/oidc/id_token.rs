//! Verifies an ID token (OpenID Connect Core, section 3.1.3.7), and reads a user from claims.

use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{DecodingKey, Validation};
use model::directory::Directory;
use serde::Deserialize as _;
use serde_json::Value;

use crate::{Error, Identity, quoted, signatures};

/// What a token must say to be meant for this sign-in.
pub(super) struct Expected<'a> {
    pub issuer: &'a str,
    pub client_id: &'a str,
    /// `None` for the answer to a refresh token, which need not repeat it.
    pub nonce: Option<&'a str>,
}

/// Returns the claims of a token that one of the provider's `keys` has signed.
pub(super) fn verify(token: &str, keys: &Value, expected: &Expected<'_>) -> Result<Value, Error> {
    let invalid = |why: String| Error::Refused(format!("the provider's ID token is invalid: {why}"));
    signatures::install();
    let header = jsonwebtoken::decode_header(token).map_err(|error| invalid(quoted(error)))?;
    let mut validation = Validation::new(header.alg);
    validation.set_issuer(&[expected.issuer]);
    validation.set_audience(&[expected.client_id]);
    validation.set_required_spec_claims(&["iss", "aud", "exp", "sub"]);
    validation.validate_nbf = true;

    // A key of a kind that the library does not know must not hide the others.
    let all = keys["keys"].as_array().into_iter().flatten().filter(|key| key["use"] != "enc");
    let candidates = all.filter(|key| header.kid.as_deref().is_none_or(|id| key["kid"] == id));
    let mut outcome = Err("none of the provider's keys has signed it".to_owned());
    for key in candidates.filter_map(|key| DecodingKey::from_jwk(&Jwk::deserialize(key).ok()?).ok()) {
        outcome = outcome.or_else(|_| jsonwebtoken::decode::<Value>(token, &key, &validation).map_err(quoted));
    }
    let claims = outcome.map_err(invalid)?.claims;
    let has_other_audience = claims["aud"].as_array().is_some_and(|audiences| audiences.len() > 1);
    if (has_other_audience || !claims["azp"].is_null()) && claims["azp"] != expected.client_id {
        return Err(invalid("it was issued to another client".into()));
    }
    if expected.nonce.is_some_and(|nonce| claims["nonce"] != nonce) {
        return Err(invalid("it belongs to another sign-in".into()));
    }
    Ok(claims)
}

/// Returns a claim. A name with dots can be a path, as Keycloak's `realm_access.roles` is.
pub(super) fn claim<'a>(claims: &'a Value, name: &str) -> &'a Value {
    claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |object, key| &object[key]))
}

pub(super) fn groups_claim(directory: &Directory) -> &str {
    directory.groups_claim.as_deref().unwrap_or("groups")
}

pub(super) fn name_claim(directory: &Directory) -> &str {
    directory.name_attribute.as_deref().unwrap_or("preferred_username")
}

/// Reads the user from the claims of the ID token and of the userinfo endpoint. The first take precedence.
pub(super) fn identity(
    directory: &Directory,
    issuer: &str,
    token: &Value,
    userinfo: &Value,
) -> Result<Identity, Error> {
    if !userinfo.is_null() && userinfo["sub"] != token["sub"] {
        return Err(Error::Refused("the provider's userinfo is about another user than its ID token".into()));
    }
    let find = |name: &str| [token, userinfo].into_iter().map(|claims| claim(claims, name)).find(|it| !it.is_null());
    let groups = match find(groups_claim(directory)) {
        Some(Value::Array(groups)) => groups.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        // Entra ID does this above 200 groups. Taken for no groups, it would end the user's tokens.
        None if !token["_claim_names"][groups_claim(directory)].is_null() => {
            let text = "the provider has left out this user's groups, since there are too many. Have it send only the \
                        groups that are assigned to the application";
            return Err(Error::Refused(text.into()));
        }
        one => one.and_then(Value::as_str).map(str::to_owned).into_iter().collect(),
    };
    let name = [name_claim(directory), "email", "sub"].into_iter().find_map(|name| find(name)?.as_str());
    let subject = token["sub"].as_str().filter(|subject| !subject.is_empty());
    let id = subject.map(|subject| format!("{issuer} {subject}")).unwrap_or_default();
    Identity::new(id, name.unwrap_or_default(), groups, false)
}

#[cfg(test)]
mod tests {
    use data_encoding::BASE64URL_NOPAD;
    use ring::hmac;
    use ring::signature::{Ed25519KeyPair, KeyPair as _};
    use serde_json::json;

    use super::*;

    const EXPECTED: Expected<'static> = Expected { issuer: "https://sso", client_id: "cardume", nonce: Some("once") };

    fn key(seed: u8) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
    }

    fn keys() -> Value {
        let x = BASE64URL_NOPAD.encode(key(1).public_key().as_ref());
        json!({"keys": [{"kty": "future"}, {"kty": "OKP", "crv": "Ed25519", "x": x}]})
    }

    fn token(algorithm: &str, changes: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
        let mut claims =
            json!({"iss": "https://sso", "aud": "cardume", "sub": "7", "nonce": "once", "exp": 1_u64 << 40});
        claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        let parts = [json!({"alg": algorithm}), claims].map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()));
        let message = parts.join(".");
        format!("{message}.{}", BASE64URL_NOPAD.encode(&sign(message.as_bytes())))
    }

    fn signed(seed: u8, changes: &Value) -> String {
        token("EdDSA", changes, |message| key(seed).sign(message).as_ref().to_vec())
    }

    #[test]
    fn only_a_token_of_this_provider_for_this_sign_in_is_valid() {
        for good in [json!({}), json!({"aud": ["cardume", "other"], "azp": "cardume"})] {
            assert_eq!(verify(&signed(1, &good), &keys(), &EXPECTED).unwrap()["sub"], "7");
        }
        for bad in [
            json!({"iss": "https://other"}),
            json!({"aud": "other"}),
            json!({"aud": ["cardume", "other"]}),
            json!({"azp": "other"}),
            json!({"nonce": "twice"}),
            json!({"nonce": null}),
            json!({"sub": null}),
            json!({"exp": 1000}),
            json!({"nbf": 1_u64 << 39}),
        ] {
            assert!(verify(&signed(1, &bad), &keys(), &EXPECTED).is_err(), "{bad}");
        }
        let refreshed = Expected { nonce: None, ..EXPECTED };
        assert!(verify(&signed(1, &json!({"nonce": null})), &keys(), &refreshed).is_ok());
        let public = hmac::Key::new(hmac::HMAC_SHA256, key(1).public_key().as_ref());
        for unsigned in [
            signed(2, &json!({})),
            token("none", &json!({}), |_| Vec::new()),
            token("HS256", &json!({}), |message| hmac::sign(&public, message).as_ref().to_vec()),
        ] {
            assert!(verify(&unsigned, &keys(), &EXPECTED).is_err(), "{unsigned}");
        }
    }

    #[test]
    fn a_user_is_the_subject_whatever_the_name() {
        let settings = json!({
            "kind": "oidc", "urls": [], "account": "", "secret": "", "fingerprints": [], "recheck_s": 1, "lifetime_s": 10,
        });
        let mut directory = Directory::deserialize(settings).unwrap();
        let read = |directory: &Directory, token: Value, userinfo: Value| {
            identity(directory, "https://sso", &token, &userinfo)
        };
        let ana =
            read(&directory, json!({"sub": "7"}), json!({"sub": "7", "email": "a@b", "groups": ["x", 1]})).unwrap();
        assert_eq!((&*ana.id, &*ana.name, ana.groups), ("https://sso 7", "a@b", ["x".to_owned()].into()));
        assert!(read(&directory, json!({"sub": "7"}), json!({"sub": "8", "groups": ["x"]})).is_err());
        assert!(read(&directory, json!({"sub": "7", "_claim_names": {"groups": "src1"}}), Value::Null).is_err());
        assert!(read(&directory, json!({"sub": "7"}), Value::Null).unwrap().groups.is_empty());
        directory.groups_claim = Some("realm.roles".into());
        let nested = read(&directory, json!({"sub": "7", "realm": {"roles": "x"}}), Value::Null).unwrap();
        assert_eq!(Vec::from_iter(nested.groups), ["x"]);
    }
}
