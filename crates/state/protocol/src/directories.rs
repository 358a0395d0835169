//! The requests about directories. Their rows are in [`crate::wire::requests`].

use std::ops::Not;

use clap::Args;
use model::directory::DirectoryKind;
use model::user::UserRole;
use model::{Secret, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::user_groups::{GroupGrantInfo, one_of};

/// What is not given stays as it is. An empty text restores a setting's default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct SetDirectory {
    /// The name of the directory. Its users are called USER@NAME.
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Active Directory, another LDAP server, or OpenID Connect.
    #[arg(long, value_parser = one_of::<DirectoryKind>(&["ad", "ldap", "oidc"]))]
    pub kind: Option<DirectoryKind>,
    /// The servers, separated by commas: ldaps://HOST, or ldap://HOST for StartTLS. For OpenID Connect, the issuer.
    #[serde(default)]
    #[arg(long = "url", value_name = "URLS", value_delimiter = ',')]
    pub urls: Vec<String>,
    /// The account that may search the directory, or the client ID.
    #[arg(long)]
    pub account: Option<String>,
    /// That account's password, or the client secret.
    #[arg(skip)]
    pub password: Option<Secret>,
    /// The certificates, in PEM, of the CAs to trust in place of the system's.
    #[arg(skip)]
    pub ca: Option<String>,
    /// Accept only the LDAP servers whose certificates have these SHA-256 fingerprints, separated by commas.
    #[arg(long = "fingerprint", value_name = "SHA256", value_delimiter = ',')]
    pub fingerprints: Option<Vec<String>>,
    /// The DN below which the users are; by default the whole domain.
    #[arg(long, value_name = "DN")]
    pub base: Option<String>,
    /// An LDAP filter that users must match too.
    #[arg(long)]
    pub filter: Option<String>,
    /// The attribute or claim with a user's name; by default sAMAccountName, uid or preferred_username.
    #[arg(long, value_name = "NAME")]
    pub name_attribute: Option<String>,
    /// The claim with a user's groups; by default groups.
    #[arg(long, value_name = "NAME")]
    pub groups_claim: Option<String>,
    /// Time between the checks of the signed-in users; by default 2m.
    #[arg(long = "recheck", value_name = "DURATION", value_parser = seconds)]
    pub recheck_s: Option<u64>,
    /// Time for which a user has access after the directory's last confirmation; by default 1h.
    #[arg(long = "lifetime", value_name = "DURATION", value_parser = seconds)]
    pub lifetime_s: Option<u64>,
    /// Store the settings without trying them.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[arg(long)]
    pub no_check: bool,
    /// Refuse a name that is in use, instead of changing its directory.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[arg(skip)]
    pub no_replace: bool,
}

fn seconds(text: &str) -> Result<u64, &'static str> {
    crate::op::duration(text).ok_or("expected seconds, or a duration such as 5m or 8h")
}

impl SetDirectory {
    /// Returns its line in the audit trail: the names of the settings, since a value may be a misplaced secret.
    pub(crate) fn describe(&self) -> String {
        let texts = [
            ("url", !self.urls.is_empty()),
            ("account", self.account.is_some()),
            ("password", self.password.is_some()),
            ("ca", self.ca.is_some()),
            ("fingerprint", self.fingerprints.is_some()),
            ("base", self.base.is_some()),
            ("filter", self.filter.is_some()),
            ("name-attribute", self.name_attribute.is_some()),
            ("groups-claim", self.groups_claim.is_some()),
        ];
        let given =
            String::from_iter(texts.iter().filter(|(_, is_given)| *is_given).map(|(name, _)| format!(" --{name}")));
        describe(if self.no_replace { "add" } else { "modify" }, &self.name) + &given
    }
}

/// A malformed name is left out, since it may be a misplaced secret.
pub(crate) fn describe(verb: &str, name: &str) -> String {
    format!("directory {verb} {}", if model::directory::check_name(name).is_ok() { name } else { "(malformed)" })
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveDirectory {
    /// The name of the directory.
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct TestDirectory {
    /// The name of the directory.
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Show what this user of the directory would get.
    pub user: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ImportDirectoryUsers {
    /// The name of the directory.
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Only the members of this group of the cluster.
    #[arg(long)]
    pub group: Option<String>,
}

/// A directory's settings, without its secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DirectoryInfo {
    pub name: String,
    pub kind: DirectoryKind,
    pub urls: Vec<String>,
    pub account: String,
    pub ca: Option<String>,
    pub fingerprints: Vec<String>,
    pub base: Option<String>,
    pub filter: Option<String>,
    pub name_attribute: Option<String>,
    pub groups_claim: Option<String>,
    pub recheck_s: u64,
    pub lifetime_s: u64,
    /// The number of its users who have signed in or were imported.
    pub users: usize,
    /// Why the master's last question failed, if it did.
    pub failure: Option<String>,
}

/// Reply to [`TestDirectory`]. The directory has answered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DirectoryTrial {
    /// The server that has answered.
    pub url: String,
    /// Present if a user was named.
    pub user: Option<UserTrial>,
}

/// What a directory's user would get by signing in.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UserTrial {
    /// The name in the cluster.
    pub name: String,
    /// The directory's stable ID.
    pub id: String,
    /// When the directory said this. An OpenID Connect provider says it only when the user tries to sign in.
    pub at: Timestamp,
    /// All of the user's groups there, as `DIRECTORY:GROUP`.
    pub directory_groups: Vec<String>,
    /// The groups in the cluster.
    pub groups: Vec<String>,
    pub role: UserRole,
    /// The user's own and those of the groups.
    pub grants: Vec<GroupGrantInfo>,
    /// Why the user could not sign in.
    pub refusal: Option<String>,
}

/// A step of signing in. The reply to each is a text.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SignInStep {
    /// Checks the password of `USER@DIRECTORY`. Returns the user's name in the cluster.
    Verify { user: String, password: Secret },
    /// Returns the provider's URL to which the browser goes.
    Leave { attempt: Attempt, state: String },
    /// Redeems the code with which the browser has returned. Returns the user's name in the cluster.
    Return { attempt: Attempt, authorization_code: Secret },
}

/// What the two steps of a sign-in with OpenID Connect share. The client keeps it, so they can reach different masters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Attempt {
    pub directory: String,
    pub redirect_uri: String,
    /// The random secret of PKCE.
    pub code_verifier: Secret,
}
