//! The cloud-init settings in `gnt-instance info`.

use model::cloud_init::{CloudInit, SshKey, parse_ssh_key};
use model::private_params::REDACTED;
use protocol::wire::Tree;

use super::{entry, line_or_none, subtree};

pub(super) fn tree(settings: &CloudInit) -> Tree {
    let or_none = |text: Option<String>| text.unwrap_or_else(|| "None".to_owned());
    let keys = settings.ssh_keys.iter().filter_map(|line| parse_ssh_key(line)).map(|key| Tree::Text(abbreviated(&key)));
    let nameservers: Vec<String> = settings.nameservers.iter().map(ToString::to_string).collect();
    let users = if settings.users.is_empty() { "the image's default user".into() } else { settings.users.join(", ") };
    Tree::Map(vec![
        entry("instance ID", settings.id),
        entry("users", users),
        subtree("SSH keys", Tree::List(keys.collect())),
        entry("user data", if settings.user_data.is_some() { REDACTED } else { "None" }),
        entry("name servers", line_or_none(nameservers.iter().map(String::as_str))),
        entry("search domains", line_or_none(settings.search_domains.iter().map(String::as_str))),
        entry("prefix length", or_none(settings.prefix_length.map(|it| it.to_string()))),
        entry("gateway", or_none(settings.gateway.map(|it| it.to_string()))),
    ])
}

/// Keeps the end of the key, because keys of one type begin alike.
fn abbreviated(key: &SshKey<'_>) -> String {
    let end = &key.data[key.data.len().saturating_sub(12)..];
    format!("{} ...{end} {}", key.kind, key.comment).trim_end().to_owned()
}
