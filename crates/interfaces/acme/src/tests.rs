//! What needs no ACME server. The lab's tests `certificates::` have one.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::*;

async fn wrong_setting(changes: &Value) -> Option<&'static str> {
    let mut settings = json!({"directory": "https://acme.invalid/directory", "accept_terms": true});
    settings.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    Client::new(&serde_json::from_value(settings).unwrap()).await.err().map(|error| error.setting.unwrap())
}

#[tokio::test]
async fn a_wrong_setting_is_named() {
    let update = |key: &str, value: Value| {
        let mut update = json!({"server": "ns.invalid", "key_name": "cardume", "secret_key": "+/8=\r\n"});
        update[key] = value;
        json!({"challenge": {"dns_update": update}, "names": ["*.example.test"]})
    };
    for (changes, expected) in [
        (json!({"domain": "example.test", "email": "ops@example.test"}), None),
        (update("server", json!("[2001:db8::1]:5353")), None),
        (json!({"directory": "http://acme.invalid/"}), Some("directory")),
        (json!({"directory": "https://ana:secret@acme.invalid/"}), Some("directory")),
        (json!({"accept_terms": false}), Some("accept_terms")),
        (json!({"email": "ops"}), Some("email")),
        (json!({"ca": "text"}), Some("ca")),
        (json!({"domain": ".example.test"}), Some("domain")),
        (json!({"domain": "example.test", "names": ["vm.example.test"]}), Some("domain")),
        (json!({"names": ["10.0.0.20"]}), Some("names")),
        (json!({"names": ["-f.example.test"]}), Some("names")),
        (json!({"names": ["*.example.test"]}), Some("names")),
        (json!({"names": Vec::from_iter((0..=100).map(|number| format!("n{number}.test")))}), Some("names")),
        (json!({"external_account": {"key_id": "a", "secret_key": ""}}), Some("external_account/secret_key")),
        (update("server", json!("ns.invalid:x")), Some("challenge/dns_update/server")),
        (update("server", json!("")), Some("challenge/dns_update/server")),
        (update("key_name", json!("")), Some("challenge/dns_update/key_name")),
        (update("secret_key", json!("no key")), Some("challenge/dns_update/secret_key")),
        (update("algorithm", json!("hmac-md5")), Some("challenge/dns_update/algorithm")),
        (update("wait_s", json!(1801)), Some("challenge/dns_update/wait_s")),
    ] {
        assert_eq!(wrong_setting(&changes).await, expected, "{changes}");
    }
}

#[test]
fn a_certificate_for_another_key_or_fewer_names_is_refused() {
    let made = rcgen::generate_simple_self_signed(["VM.example.test".to_owned()]).unwrap();
    let read = |key, name: &str| order::read(made.cert.pem(), key, &BTreeSet::from([name.to_owned()]));
    let issued = read(&made.signing_key, "vm.example.test").unwrap();
    assert!(issued.not_before < issued.not_after);
    let refusal = |key, name| read(key, name).err().unwrap().to_string();
    assert!(refusal(&made.signing_key, "node01.example.test").contains("lacks the name node01.example.test"));
    let other = rcgen::KeyPair::generate().unwrap();
    assert!(order::read(made.cert.pem(), &other, &BTreeSet::new()).err().unwrap().to_string().contains("another key"));
}

#[test]
fn a_servers_text_is_bounded_and_printable() {
    let text = Error::new(format!("\u{1b}[2J\n{}", "x".repeat(5000))).to_string();
    assert!(text.len() == MAX_MESSAGE_CHARACTERS && !text.contains(char::is_control), "{text}");
}
