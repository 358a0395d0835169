//! The checks of a directory's settings that need no server.

use model::directory::{Directory, DirectoryKind, LIFETIME_RANGE_S, RECHECK_RANGE_S};
use model::limits::DIRECTORY_SERVERS;
use url::Url;

/// A setting that can't be used. The text quotes no value, which might be a misplaced secret.
#[derive(Debug, PartialEq, Eq)]
pub struct Invalid {
    /// The name of the request's parameter.
    pub parameter: &'static str,
    pub text: String,
}

fn require(condition: bool, parameter: &'static str, text: &str) -> Result<(), Invalid> {
    if condition { Ok(()) } else { Err(Invalid { parameter, text: text.into() }) }
}

/// Checks the settings, and gives the fingerprints their stored form.
pub fn normalise(directory: &mut Directory) -> Result<(), Invalid> {
    require(!directory.urls.is_empty(), "urls", "Give the URL of the directory")?;
    require(!directory.account.is_empty(), "account", "Give the account, or the client ID")?;
    let has_secret = crate::ldap::is_real_password(&directory.secret.0);
    require(has_secret, "password", "Give the account's password, or the client secret")?;
    for (parameter, count) in [("urls", directory.urls.len()), ("fingerprints", directory.fingerprints.len())] {
        DIRECTORY_SERVERS.check(count).map_err(|limit| Invalid { parameter, text: format!("The list {limit}") })?;
    }
    if let Some(pem) = &directory.ca_certificate {
        http_client::parse_roots(pem)
            .map_err(|why| Invalid { parameter: "ca", text: format!("The CA is refused: {why}") })?;
    }
    for fingerprint in &mut directory.fingerprints {
        *fingerprint = model::directory::stored_fingerprint(fingerprint);
        require(model::image::is_sha256(fingerprint), "fingerprints", "A fingerprint has 64 hexadecimal digits")?;
    }
    let has_both = directory.ca_certificate.is_some() && !directory.fingerprints.is_empty();
    require(!has_both, "fingerprints", "Give either a CA or fingerprints")?;
    let text = "The lifetime is from 10 seconds to 12 hours";
    require(LIFETIME_RANGE_S.contains(&directory.lifetime_s), "lifetime_s", text)?;
    let text = "The time between checks is from 1 second to 15 minutes";
    require(RECHECK_RANGE_S.contains(&directory.recheck_s), "recheck_s", text)?;
    let text = "The lifetime has to be at least three times the time between checks, or one failed check ends sessions";
    require(directory.lifetime_s >= 3 * directory.recheck_s, "lifetime_s", text)?;
    match directory.kind {
        DirectoryKind::Ad | DirectoryKind::Ldap => check_ldap(directory),
        DirectoryKind::Oidc => check_oidc(directory),
    }
}

/// Parses a URL that has a host, and neither a login nor a query.
fn server(text: &str) -> Option<Url> {
    Url::parse(text).ok().filter(|url| {
        let has_login = !url.username().is_empty() || url.password().is_some();
        url.host_str().is_some_and(|host| !host.is_empty()) && !has_login && url.query().or(url.fragment()).is_none()
    })
}

fn check_ldap(directory: &Directory) -> Result<(), Invalid> {
    let is_ldap = |url: Url| ["ldaps", "ldap"].contains(&url.scheme()) && ["", "/"].contains(&url.path());
    let text = "Write a server as ldaps://HOST[:PORT], or as ldap://HOST[:PORT] for StartTLS";
    require(directory.urls.iter().all(|url| server(url).is_some_and(is_ldap)), "urls", text)?;
    let is_filter = |filter: &String| filter.starts_with('(') && ldap3::parse_filter(filter).is_ok();
    let text = "The filter is malformed. Write it in parentheses, such as (department=IT)";
    require(directory.filter.iter().all(is_filter), "filter", text)?;
    let is_attribute = |name: &String| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    let text = "The name of an attribute has letters, digits and '-'";
    require(directory.name_attribute.iter().all(is_attribute), "name_attribute", text)?;
    require(directory.groups_claim.is_none(), "groups_claim", "Only OpenID Connect has claims")
}

fn check_oidc(directory: &Directory) -> Result<(), Invalid> {
    let is_issuer = matches!(&directory.urls[..], [url] if server(url).is_some_and(|url| url.scheme() == "https"));
    require(is_issuer, "urls", "Give one issuer, as https://HOST[/PATH]")?;
    require(directory.base.is_none(), "base", "Only LDAP has a base")?;
    require(directory.filter.is_none(), "filter", "Only LDAP has a filter")?;
    require(directory.fingerprints.is_empty(), "fingerprints", "A provider is verified by a CA, not by a fingerprint")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn directory(changes: &Value) -> Directory {
        let mut settings = json!({
            "kind": "ad", "urls": ["ldaps://dc1.example"], "account": "reader", "secret": "hush", "fingerprints": [],
            "recheck_s": 120, "lifetime_s": 3600,
        });
        settings.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        serde_json::from_value(settings).unwrap()
    }

    #[test]
    fn a_bad_setting_is_refused_with_its_name() {
        for (changes, parameter) in [
            (json!({"urls": []}), "urls"),
            (json!({"urls": ["ldapi://%2Frun%2Fslapd"]}), "urls"),
            (json!({"urls": ["ldaps://reader:hush@dc1"]}), "urls"),
            (json!({"urls": ["ldaps://dc1/dc=example"]}), "urls"),
            (json!({"urls": ["ldap:dc1"]}), "urls"),
            (json!({"urls": vec!["ldaps://dc1"; 5]}), "urls"),
            (json!({"kind": "oidc", "urls": ["http://sso.example"]}), "urls"),
            (json!({"secret": ""}), "password"),
            (json!({"ca_certificate": "not PEM"}), "ca"),
            (json!({"fingerprints": ["00"]}), "fingerprints"),
            (json!({"filter": "(a=b))(c=d"}), "filter"),
            (json!({"filter": "a=b"}), "filter"),
            (json!({"name_attribute": "uid=*)(cn"}), "name_attribute"),
            (json!({"recheck_s": 901}), "recheck_s"),
            (json!({"lifetime_s": 359}), "lifetime_s"),
        ] {
            let refusal = normalise(&mut directory(&changes)).unwrap_err();
            assert!(refusal.parameter == parameter && !refusal.text.contains("hush"), "{changes}: {refusal:?}");
        }
        for good in [json!({"filter": "(department=IT)"}), json!({"kind": "oidc", "urls": ["https://sso.example/a"]})] {
            assert_eq!(normalise(&mut directory(&good)), Ok(()));
        }
    }

    #[test]
    fn a_fingerprint_is_read_as_other_programs_print_it() {
        let mut pinned = directory(&json!({"fingerprints": [format!("SHA256:{}", ["AB"; 32].join(":"))]}));
        normalise(&mut pinned).unwrap();
        assert_eq!(pinned.fingerprints, ["ab".repeat(32)]);
    }
}
