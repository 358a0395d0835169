//! The cloud-init settings in a request.

use std::net::IpAddr;

use model::Secret;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Settings for cloud-init in the guest. Omitted ones are unchanged, or take their defaults in a new instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CloudInitRequest {
    /// Whether the instance has cloud-init settings; default: `true`.
    pub enabled: Option<bool>,
    /// Users to create, with sudo and the SSH keys; default: the image's default user.
    pub users: Option<Vec<String>>,
    /// Public SSH keys, each a line of `authorized_keys`.
    pub ssh_keys: Option<Vec<String>>,
    /// User data in Base64; stored encrypted and never displayed. An empty string removes it.
    #[schemars(with = "Option<String>")]
    pub user_data: Option<Secret>,
    /// Name servers for static addresses; default: the primary node's.
    pub nameservers: Option<Vec<IpAddr>>,
    /// DNS search domains for static addresses; default: the primary node's.
    pub search_domains: Option<Vec<String>>,
    /// Prefix length of IPv4 addresses that are in no network; default: that of the primary node's subnet.
    pub prefix_length: Option<u8>,
    /// Gateway of IPv4 addresses that are in no network, or `none`; default: the primary node's.
    pub gateway: Option<String>,
    /// Have the next start count as a first boot, which runs the user data again and makes new SSH host keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeat_first_boot: bool,
}

impl CloudInitRequest {
    /// Returns the request for an instance without cloud-init settings.
    pub fn disabled() -> Self {
        Self { enabled: Some(false), ..Self::default() }
    }

    /// Returns what the command and the form ask for if the user says nothing. In the API, an omitted object means no
    /// seed.
    pub fn implied_by(disks: &[super::DiskRequest]) -> Option<Self> {
        disks.iter().any(|disk| disk.image.is_some()).then(Self::default)
    }

    /// Returns the user data that gives the guest's first user a password. cloud-init takes one in no other way.
    pub fn user_data_for(password: &str) -> String {
        // A string of JSON is also one of YAML.
        format!("#cloud-config\npassword: {}\nchpasswd: {{expire: false}}\n", serde_json::json!(password))
    }
}
