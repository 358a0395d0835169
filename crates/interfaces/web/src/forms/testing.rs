//! An API with one object of each kind, which refuses every change, and a browser for the forms.

use std::collections::BTreeMap;

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{Extensions, HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use protocol::wire::{Cell, Field, FieldKind, Table};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::definition::Kind;
use crate::client::{Client, texts};
use crate::layout::Page;
use crate::session::Session;
use crate::values::Values;

/// The fields of every object of a query. Choices have another value than their first.
fn object() -> Value {
    let instance = json!({
        "os": "noop", "hypervisor": "kvm", "pnode": "a", "snodes": ["x"], "disk_template": "drbd", "tags": ["blue"],
        "disk.uuids": ["x"], "disk.sizes": [1536], "disk.modes": ["ro"], "disk.pools": ["ssd"], "nic.uuids": ["x"],
        "nic.macs": ["aa:00:00:00:00:01"], "hv/firmware": "uefi", "hv/tpm": true, "hv/disk_type": "sata",
        "hv/nic_type": "e1000", "hv/boot_order": "cdrom", "hv/cdrom_image_path": "image:gone", "notes": "a\n<b>",
    });
    let others = json!({
        "name": "x", "node": "a", "vm_capable": true, "state": "up", "format": "qcow2", "dhcp": false, "sticky": false,
        "backends": ["web1", "web2"], "weights": [3, 0], "address": "10.0.0.80:80", "backend_port": 80, "check": "auto",
        "incoming": "deny", "outgoing": "deny", "anti_spoofing": "ip", "alloc_policy": "unallocable",
    });
    [instance, others].iter().flat_map(|part| part.as_object().unwrap().clone()).collect()
}

/// Returns the reply to a `GET`.
pub fn document(path: &str) -> Option<Value> {
    Some(match path {
        "/2/info" => json!({
            "default_hypervisor": "fake", "enabled_hypervisors": ["fake", "kvm"], "enabled_disk_templates": ["file"],
        }),
        "/2/os" => json!(["debian", "noop"]),
        "/2/ha" => json!({"grace_s": 120}),
        "/2/drills" => json!({"interval_s": 86400}),
        "/2/certificate" => json!({"settings": {
            "directory": "https://acme.invalid/", "accept_terms": true, "domain": "example.org",
            "challenge": {
                "dns_update": {"server": "ns", "key_name": "key", "algorithm": "hmac-sha512", "wait_s": 120},
                "dns_program": {"program": "/bin/dns", "wait_s": 180},
            },
        }}),
        "/2/alerts" => json!({"targets": [], "silences": []}),
        "/2/alerts/targets/x" => json!({
            "webhook": {"format": "ntfy"}, "heartbeat": {"interval_s": 300}, "command": {"program": "/bin/page"},
            "mail": {"to": "a@example.org", "server": "smtp.example.org", "tls": "none"},
        }),
        "/2/backups" => json!({
            "targets": [{"name": "x", "location": "/srv/x", "ctime": 0}], "instances": [],
            "schedules": [{
                "name": "x", "target": "x", "instances": [], "tags": ["blue"], "interval_s": 604_800, "time_zone": "UTC",
                "keep": {"last": 0, "daily": 7, "weekly": 4, "monthly": 0}, "next": 7_200_000_000_u64,
                "verify_days": 30,
            }],
        }),
        "/2/backups/targets/x/location" => json!({"any": {
            "path": "/srv/x", "node": "x", "disk": "00000000-0000-4000-8000-000000000001", "host": "x", "port": 22,
            "host_key": "ssh-rsa OLD", "user": "bia", "login": {"password": ""}, "endpoint": "https://s3.example.org",
            "bucket": "copies", "region": "eu", "protocol": "smb", "name": "backups",
        }}),
        "/2/drives" => json!([{"node": "x", "degraded_arrays": [], "drives": [{
            "device": "/dev/sdb", "model": "", "serial": "x", "size": 1, "transport": "", "contents": [], "arrays": [],
        }]}]),
        "/2/backups/host-keys/x" => json!([{"kind": "ssh-rsa", "data": "NEW", "fingerprint": "SHA256:new"}]),
        "/2/instances/x/snapshots" => json!([{"name": "monday"}, {"name": "lost", "status": "given_up"}]),
        "/2/jobs/x" => json!({"ops": [{"omit_disks": [1, 2], "boot_disk": 3, "inspect": false, "convert": false}]}),
        "/2/projects" => json!([protocol::projects::ProjectInfo {
            name: "x".into(),
            templates: vec!["debian".into()],
            networks: vec!["lan".into()],
            pools: vec!["ssd".into()],
            ..Default::default()
        }]),
        "/2/rules" => json!([{
            "tag": "x", "affinity": "together", "after": ["db"], "delay_s": 5, "timeout_s": 120, "instances": [],
            "broken_on": [],
        }]),
        "/2/standby" => json!([{"instance": "x", "target": "x", "max_age_s": 7200, "network_map": {"br0": "br1"}}]),
        "/2/user-groups" => json!([{"name": "x", "role": "operate", "members": ["ana", "bia"]}]),
        "/2/directories" => json!([{
            "name": "x", "urls": ["ldaps://a", "ldaps://b"], "account": "reader", "recheck_s": 120, "lifetime_s": 3600,
        }]),
        "/2/users" => json!({
            "users": [{"name": "x", "role": "operate", "expires": 1_800_000_000_000_000_u64}],
            "grants": [{"user": "x", "instance": "x", "tag": "x", "token": "x", "role": "admin", "console": true}],
        }),
        _ => return None,
    })
}

fn answer(method: &Method, uri: &Uri, body: Value, changes: &mpsc::UnboundedSender<Value>) -> Response {
    let query = Values::parse(uri.query().unwrap_or_default().as_bytes());
    let refusal = |text: String| (StatusCode::CONFLICT, json!({ "detail": text }).to_string()).into_response();
    let reply = if uri.path().starts_with("/2/query/") {
        let names = if body.is_null() { query.get("fields").into() } else { texts(&body["fields"]).join(",") };
        let (title, doc) = Default::default();
        let column = Field { name: String::new(), title, kind: FieldKind::Other, doc };
        let fields = Vec::from_iter(names.split(',').map(|name| Field { name: name.into(), ..column.clone() }));
        let row = fields.iter().map(|field| Cell::value(object()[&field.name].clone())).collect();
        json!(Table { fields, data: vec![row] })
    } else if !query.get("preview").is_empty() {
        let warnings = Vec::from_iter(["offline", "drained"].into_iter().filter(|flag| body[*flag] == true));
        json!({"lines": [format!("From {}", body["os_type"])], "objects": [], "warnings": warnings})
    } else if method == Method::GET {
        let Some(document) = document(uri.path()) else { return refusal(format!("There is no {uri}")) };
        document
    } else {
        changes.send(body).unwrap();
        return refusal("Refused; use --ignore-failures".into());
    };
    reply.to_string().into_response()
}

/// An open form.
pub struct Form {
    id: &'static str,
    pub session: Session,
    changes: mpsc::UnboundedReceiver<Value>,
    pub html: String,
    /// What a browser would submit.
    pub values: Values,
    /// The values that each `select` offers.
    pub choices: BTreeMap<String, Vec<String>>,
}

impl Form {
    /// Opens it by a link in which everything is called `x`.
    pub async fn open(id: &'static str) -> Self {
        Self::open_with(id, HeaderMap::new(), &[]).await
    }

    pub async fn open_with(id: &'static str, headers: HeaderMap, link: &[(&str, &str)]) -> Self {
        let (sender, changes) = mpsc::unbounded_channel();
        let api = Router::new().fallback(move |method: Method, uri: Uri, body: Bytes| {
            std::future::ready(answer(&method, &uri, serde_json::from_slice(&body).unwrap_or_default(), &sender))
        });
        let status = json!({"version": "", "has_master": true, "incarnation": 1, "term": 1});
        let login = json!({"user": "x", "role": "admin", "owner": true, "acts_as_owner": true, "instances": [], "status": status});
        let (api, login) = (Client::new(&api, &Extensions::new(), None), serde_json::from_value(login).unwrap());
        let session = Session { api, login, csrf: String::new() };

        let mut values = Values::parse(b"name=x");
        let fields = crate::actions::find(id).unwrap().fields.iter();
        for field in fields.filter(|field| matches!(field.kind, Kind::Hidden) && field.default.is_empty()) {
            values.set(field.name, "x");
        }
        link.iter().for_each(|(name, value)| values.set(name, *value));
        let response = super::show(session.clone(), Path(id.into()), Uri::default(), headers, values).await;
        let (html, values, choices) = Default::default();
        let mut form = Self { id, session, changes, html, values, choices };
        form.load(response.unwrap_or_else(|error| panic!("{id}: {error:?}")));
        form
    }

    /// Submits it with these changes. Returns the body of the request, if the API has got one.
    pub async fn submit(&mut self, typed: &[(&str, &str)]) -> Option<Value> {
        typed.iter().for_each(|(name, value)| self.values.set(name, *value));
        let response = super::submit(self.session.clone(), Path(self.id.into()), self.values.clone()).await;
        self.load(response.unwrap_or_else(|error| panic!("{}: {error:?}", self.id)));
        self.changes.try_recv().ok()
    }

    fn load(&mut self, response: Response) {
        self.html = response.extensions().get::<Page>().unwrap().body.0.clone();
        (self.values, self.choices) = Default::default();
        let unescape =
            |text: &str| text.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&");
        let mut select = String::new();
        for (tag, content) in self.html.split('<').filter_map(|part| part.split_once('>')) {
            let attribute = |name: &str| {
                let rest = tag.split(&format!(" {name}=\"")).nth(1).unwrap_or_default();
                unescape(rest.split('"').next().unwrap())
            };
            let has = |flag| tag.split('"').step_by(2).flat_map(str::split_whitespace).any(|word| word == flag);
            let (name, value) = (attribute("name"), attribute("value"));
            match tag.split(' ').next().unwrap() {
                "input" if attribute("type") != "checkbox" => self.values.set(&name, value),
                "input" if has("checked") => self.values.set(&name, "on"),
                "textarea" => self.values.set(&name, unescape(content).replace('\n', "\r\n")),
                "select" => select = name,
                "option" => {
                    let offered = self.choices.entry(select.clone()).or_default();
                    if offered.is_empty() || has("selected") {
                        self.values.set(&select, &value);
                    }
                    offered.push(value);
                }
                _ => {}
            }
        }
    }
}
