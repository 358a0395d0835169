//! Validation, and delivery to servers on loopback. The lab's tests cover TLS, and mail to a real server.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;

const AWKWARD: &str = "$(echo) `echo` ``` \"a\\ <!channel> & é";

fn transport(channel: Value) -> Result<Transport, Error> {
    Transport::new(&serde_json::from_value(channel).unwrap())
}

fn message(text: &str) -> Message {
    let item = json!({
        "change": "began", "at": 0, "code": "guest_down", "severity": "critical", "kind": "instance",
        "name": AWKWARD, "tags": ["*", "@all"], "text": "", "advice": ""
    });
    serde_json::from_value(json!({"cluster": "c", "sender": "n", "subject": AWKWARD, "text": text, "items": [item]}))
        .unwrap()
}

#[tokio::test]
async fn a_probe_connects_and_sends_nothing() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/secret", listener.local_addr().unwrap());
    let hook = transport(json!({"webhook": {"url": url}})).unwrap();
    hook.probe().await.unwrap();
    assert_eq!(listener.accept().await.unwrap().0.read(&mut [0]).await.unwrap(), 0);
    drop(listener);
    let error = hook.probe().await.unwrap_err().to_string();
    assert!(error.contains("refused") && !error.contains("secret"), "{error}");
}

#[test]
fn a_channel_is_described_or_refused_without_its_secret() {
    let hook = |url: &str| json!({"webhook": {"url": url}});
    let with_ca = |url: &str, ca: &str| json!({"webhook": {"url": url, "ca": ca}});
    let mail = |changes: Value| {
        let mut mail = json!({"to": "a@b.test", "server": "m.test"});
        mail.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        json!({ "mail": mail })
    };
    for (channel, destination) in [
        (hook("https://u:secret@H.test:443/secret?secret#secret"), "https://h.test"),
        (hook("http://[::1]:81"), "http://[::1]:81"),
        (mail(json!({"user": "u", "password": "secret"})), "a@b.test via m.test:587"),
        (mail(json!({"tls": "implicit"})), "a@b.test via m.test:465"),
        (mail(json!({"tls": "none", "server": "[::1]:26"})), "a@b.test via [::1]:26"),
    ] {
        assert_eq!(transport(channel).unwrap().destination(), destination);
    }
    for (channel, words) in [
        (hook("h.test/secret"), "must begin with"),
        (json!({"webhook": {"url": "https://h.test/secret", "format": "telegram"}}), "chat_id"),
        (hook("https://h.test:secret/"), "port"),
        (hook("https://h.test/secret\r\nA: b"), "control character"),
        (hook("http://u:secret@h.test/"), "clear text"),
        (hook(&format!("https://h.test/{}", "secret".repeat(20_000))), "alert-target-size"),
        (with_ca("https://h.test", "secret"), "in PEM"),
        (with_ca("https://h.test", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"), "in PEM"),
        (with_ca("https://h.test", "PRIVATE KEY secret"), "private key"),
        (with_ca("http://h.test", ""), "without TLS"),
        (json!({"heartbeat": {"url": "https://h.test", "interval_s": 0}}), "interval"),
        (json!({"command": {"program": "page"}}), "absolute"),
        (mail(json!({"tls": "none", "user": "u", "password": "secret"})), "clear text"),
        (mail(json!({"password": "secret"})), "both"),
        (mail(json!({"to": "a@b.test\r\nBcc: c@b.test"})), "not one mail address"),
        (mail(json!({"from": "a@b.test, c@b.test"})), "not one mail address"),
        (mail(json!({"server": "u:secret@m.test"})), "HOST:PORT"),
        (mail(json!({"server": ""})), "HOST:PORT"),
    ] {
        let Err(Error { text, .. }) = transport(channel) else { panic!("accepted in place of '{words}'") };
        assert!(text.contains(words) && !text.contains("secret") && !text.contains('\n'), "{words}: {text}");
    }
}

/// Posts a message to a server that responds by the body. Returns the outcome, and the bodies that arrived.
async fn post(message: &Message, respond: impl Fn(&Message) -> &'static str) -> (Result<(), Error>, Vec<Message>) {
    let parse = |body: &String| serde_json::from_str(body).unwrap();
    let (outcome, bodies) = post_as(None, message, |body| respond(&parse(body))).await;
    (outcome, bodies.iter().map(parse).collect())
}

async fn post_as(
    format: Option<&str>,
    message: &Message,
    respond: impl Fn(&String) -> &'static str,
) -> (Result<(), Error>, Vec<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/a?chat_id=-7", listener.local_addr().unwrap());
    let hook = transport(json!({"webhook": {"url": url, "format": format}})).unwrap();
    let mut received = Vec::new();
    let serve = async {
        loop {
            let (mut socket, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while socket.read_line(&mut head).await.unwrap() > 2 {}
            assert!(head.starts_with("POST /a?chat_id=-7 HTTP/1.1\r\n"), "{head}");
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
            let mut body = vec![0; length.parse().unwrap()];
            socket.read_exact(&mut body).await.unwrap();
            received.push(String::from_utf8(body).unwrap());
            socket.write_all(respond(received.last().unwrap()).as_bytes()).await.unwrap();
        }
    };
    let outcome = tokio::select! {
        outcome = hook.send(message) => outcome,
        never = serve => never,
    };
    (outcome, received)
}

const OK: &str = "HTTP/1.1 200 OK\r\n\r\n";
const BAD_REQUEST: &str = "HTTP/1.1 400 Bad Request\r\n\r\n";

#[tokio::test]
async fn a_refused_message_is_shortened_until_it_is_accepted() {
    let sent = message(&"<&> lengthen when they are escaped\n".repeat(100));
    let (outcome, got) = post(&sent, |body| if body.text.chars().count() > 2000 { BAD_REQUEST } else { OK }).await;
    assert_eq!((outcome, got.len(), &got[1].items), (Ok(()), 2, &sent.items));
    assert!(got[1].text.contains("lengthen") && got[1].text.contains(SHORTENED_NOTE), "{}", got[1].text);

    let (outcome, got) = post(&sent, |body| if json_size(body) > 500 { "HTTP/1.1 413 No\r\n\r\n" } else { OK }).await;
    assert_eq!((outcome, got.len(), &got[2].subject), (Ok(()), 3, &sent.subject));

    let (outcome, got) = post(&sent, |body| if body.text.contains("echo") { BAD_REQUEST } else { OK }).await;
    assert_eq!((outcome, got[3].subject.as_str()), (Ok(()), "[c] Alert"));

    for (response, requests) in [(BAD_REQUEST, 4), ("HTTP/1.1 429 No\r\n\r\n", 1), ("HTTP/1.1 503 No\r\n\r\n", 1)] {
        let (outcome, got) = post(&sent, |_| response).await;
        assert_eq!((outcome.is_err(), got.len()), (true, requests), "{response}");
    }
}

#[tokio::test]
async fn a_mail_reaches_a_server_that_limits_its_size_and_checks_the_greeting() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = listener.local_addr().unwrap().to_string();
    let mailer = transport(json!({"mail": {"to": "a@b.test", "tls": "none", "server": server}})).unwrap();
    let (sent, mut mail) = (message(&"line\n".repeat(2000)), String::new());
    let serve = async {
        loop {
            let (mut socket, mut line) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            socket.write_all(b"220 ready\r\n").await.unwrap();
            while socket.read_line(&mut line).await.unwrap() > 0 {
                let reply = match std::mem::take(&mut line).trim_end() {
                    "EHLO n.b.test" => "250 ok\r\n",
                    greeting if greeting.starts_with("EHLO") => "421 try again later\r\n",
                    "DATA" => {
                        socket.write_all(b"354 continue\r\n").await.unwrap();
                        mail.clear();
                        while !mail.ends_with("\r\n.\r\n") {
                            assert_ne!(socket.read_line(&mut mail).await.unwrap(), 0);
                        }
                        if mail.len() > 5000 { "552 too large\r\n" } else { "250 accepted\r\n" }
                    }
                    _ => "250 ok\r\n",
                };
                socket.write_all(reply.as_bytes()).await.unwrap();
            }
        }
    };
    let outcome = tokio::select! {
        outcome = mailer.send(&sent) => outcome,
        never = serve => never,
    };
    assert_eq!(outcome, Ok(()));
    assert!(mail.contains(&format!("line\r\n{SHORTENED_NOTE}")), "{mail}");
}

#[tokio::test]
async fn only_a_2xx_status_is_a_delivery() {
    for (response, error) in [
        ("HTTP/1.1 204 No Content\r\n\r\n", None),
        ("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\ncut", None),
        ("HTTP/1.1 302 Found\r\nLocation: /b\r\n\r\n", Some("the server answered 302 Found")),
        ("HTTP/1.1 404 secret\r\n\r\nsecret", Some("the server answered 404 Not Found")),
        ("", Some("connection closed before message completed")),
    ] {
        assert_eq!(post(&message(""), |_| response).await.0.err(), error.map(Error::new), "{response}");
    }
}

#[tokio::test]
async fn a_chat_gets_no_markup_and_no_more_than_it_accepts() {
    let sent = message(&format!("{AWKWARD}\n").repeat(2000));
    let received = post(&sent, |_| OK).await.1.remove(0);
    let inner = received.text.strip_prefix("```\n").unwrap().strip_suffix("shows the rest)\n```").unwrap();
    assert!(!inner.contains(['`', '<', '>']) && inner.contains("&lt;!channel&gt; &amp; é") && inner.len() < 16_000);
    assert_eq!((received.subject, received.items), (sent.subject, sent.items));
}

/// Returns the text that a service would show, or `None` if it would refuse the body or interpret the text.
fn shown_by(service: &str, body: &str) -> Option<String> {
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let enclosed = |key: &str, limit, start, end, special: &[char]| {
        let text = json[key].as_str().filter(|text| text.chars().count() <= limit)?;
        Some(text.strip_prefix(start)?.strip_suffix(end).filter(|inner| !inner.contains(special))?.to_owned())
    };
    let card = &json["attachments"][0];
    match service {
        "slack" => enclosed("text", 4000, "```", "```", &['`', '<']),
        "discord" if json["allowed_mentions"]["parse"] == json!([]) => enclosed("content", 2000, "```", "```", &['`']),
        "telegram" if json["chat_id"] == "-7" => enclosed("text", 4096, "<pre>", "</pre>", &['<']),
        "teams" if body.len() <= 28_000 && card["contentType"] == "application/vnd.microsoft.card.adaptive" => {
            card["content"]["body"].as_array()?.iter().map(|block| block["inlines"][0]["text"].as_str()).collect()
        }
        "ntfy" if body.len() <= 4096 && json.is_null() => Some(body.into()),
        _ => None,
    }
}

#[tokio::test]
async fn each_service_accepts_its_format_at_the_first_attempt() {
    for service in ["slack", "discord", "teams", "telegram", "ntfy"] {
        for (line, count) in [(AWKWARD, 1), (AWKWARD, 2000), ("\"", 9000)] {
            let sent = message(&format!("{line}\n").repeat(count));
            let (outcome, got) =
                post_as(Some(service), &sent, |body| shown_by(service, body).map_or(BAD_REQUEST, |_| OK)).await;
            assert_eq!((outcome, got.len()), (Ok(()), 1), "{service}: {}", got[0]);
            let shown = shown_by(service, &got[0]).unwrap();
            assert!(shown.contains("$(echo)") && shown.contains(SHORTENED_NOTE) == (count > 1), "{service}: {shown}");
        }
    }
}

fn script(dir: &Path, body: &str) -> Transport {
    let path = dir.join("page me");
    fs::write(&path, format!("#!/bin/sh\ncd {}\n{body}\n", dir.display())).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    transport(json!({"command": {"program": path}})).unwrap()
}

#[tokio::test]
async fn a_program_gets_the_message_as_text_whatever_its_size() {
    let (dir, sent) = (tempfile::tempdir().unwrap(), message(&"line\n".repeat(100_000)));
    let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
    let body = r#"cat >json; printf '%s|' "$CARDUME_ALERT_NAMES" "$CARDUME_ALERT_TAGS" "$HOME" $# >variables"#;
    script(dir.path(), body).send(&sent).await.unwrap();
    assert_eq!(serde_json::from_str::<Message>(&read("json")).unwrap(), sent);
    assert_eq!(read("variables"), format!("{AWKWARD}|*\n@all||0|"));
    script(dir.path(), "exit 0").send(&sent).await.unwrap();
    assert_eq!(script(dir.path(), "exit 3").send(&sent).await, Err(Error::new("the program failed (exit status: 3)")));
}
