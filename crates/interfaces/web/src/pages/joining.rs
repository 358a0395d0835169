//! The part of a job's page that tells an owner what to run on a new node.

use maud::{Markup, html};
use protocol::op::OpId;
use serde_json::Value;

use crate::client::{items, optional, text};
use crate::i18n::{t, tf};
use crate::session::Session;
use crate::widgets::{card, command};

/// Renders nothing unless the job is adding a node.
pub async fn render(session: &Session, job: &Value) -> Markup {
    let input = &job["ops"][0];
    // The job of a node that returns has neither its role nor its addresses.
    let needs_line = OpId::NodeAdd.matches(input) && input["readd"] != true && input["by_code"] != true;
    if !needs_line || job["status"] != "running" || !session.login.owner {
        return Markup::default();
    }
    let title = tf("Run this on {}, as root", &[&text(&input["node_name"])]);
    if !session.login.acts_as_owner {
        let again = html! { a.button href={ "/ui/owner?next=/ui/jobs/" (text(&job["id"])) } { (t("Sign in again")) } };
        return card(&title, html! {}, again);
    }
    let Some(token) = token_of(job) else { return Markup::default() };
    let Some(cluster) = optional(session.api.get::<Value>("/2/info")).await else { return Markup::default() };
    let body = html! {
        (command(&setup_line(input, &cluster, token)))
        p.hint { (t("It checks the machine, and asks before it changes the network. If the machine is prepared already, the line in the job log is enough.")) }
    };
    html! { #joining { (card(&title, html! {}, body)) } }
}

/// Only the job log has the token decrypted.
fn token_of(job: &Value) -> Option<&str> {
    let lines = items(&job["oplog"][0]).iter().filter_map(|line| line[3].as_str());
    lines.flat_map(|line| line.split(' ')).find(|word| rpc::JoinToken::parse(word).is_ok())
}

fn setup_line(input: &Value, cluster: &Value, token: &str) -> String {
    let mut options = vec![("--name", text(&input["node_name"])), ("--address", text(&input["primary_ip"]))];
    if input["vm_capable"] == false {
        options.push(("--role", "witness".into()));
    } else {
        // The cluster does not record the length of the prefix, so `cardume setup` finds it or asks.
        options.extend(input["secondary_ip"].as_str().map(|address| ("--link-address", address.to_owned())));
        options.push(("--bridge", text(&cluster["nicparams"]["default"]["link"])));
        options.push(("--master-netdev", text(&cluster["master_netdev"])));
    }
    options.extend([("--join", text(&cluster["master_ip"])), ("--token", token.into())]);
    let words = options.iter().filter(|(_, value)| !value.is_empty()).flat_map(|(name, value)| [*name, value.as_str()]);
    format!("cardume setup {}", shlex::try_join(words).unwrap_or_default())
}
