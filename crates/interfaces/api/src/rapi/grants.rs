//! The requests that grant and revoke rights on instances. The master decides who may send them.

use model::grant::{GrantChange, GrantTarget, Permissions};
use protocol::users::GrantSettings;
use protocol::wire::Request;
use serde_json::Value;

use super::problem::Problem;
use super::sessions::parse;
use super::table::Parameters;

pub(super) fn grant(user: &str, _: Parameters, body: Value) -> Result<Request, Problem> {
    Ok(Request::ChangeGrant { user: user.to_owned(), grant: granting(body)? })
}

pub(super) fn revoke(user: &str, arguments: Parameters, body: Value) -> Result<Request, Problem> {
    Ok(Request::ChangeGrant { user: user.to_owned(), grant: revoking(&arguments, &body)? })
}

pub(super) fn grant_to_group(name: &str, _: Parameters, body: Value) -> Result<Request, Problem> {
    Ok(Request::ChangeGroupGrant { name: name.to_owned(), grant: granting(body)? })
}

pub(super) fn revoke_from_group(name: &str, arguments: Parameters, body: Value) -> Result<Request, Problem> {
    Ok(Request::ChangeGroupGrant { name: name.to_owned(), grant: revoking(&arguments, &body)? })
}

fn granting(body: Value) -> Result<GrantChange<String>, Problem> {
    let keys = "'role' (read, operate or admin) and 'instance' or 'tag', and may have 'console', 'expires' and 'token'";
    let asked: GrantSettings = parse(body, keys)?;
    let role =
        asked.role.ok_or_else(|| Problem::bad_request("Give the 'role' of the grant: read, operate or admin"))?;
    change(Some(Permissions::new(role, asked.console)), asked)
}

fn revoking(arguments: &Parameters, body: &Value) -> Result<GrantChange<String>, Problem> {
    if !body.is_null() {
        return Err(Problem::bad_request("Give 'instance' or 'tag', and 'token', in the URL; this method has no body"));
    }
    let [instance, tag, token] = ["instance", "tag", "token"]
        .map(|name| arguments.get(name).and_then(Value::as_str).filter(|text| !text.is_empty()).map(str::to_owned));
    change(None, GrantSettings { instance, tag, token, role: None, console: false, expires: None })
}

fn change(permissions: Option<Permissions>, asked: GrantSettings) -> Result<GrantChange<String>, Problem> {
    let target = match (asked.instance, asked.tag) {
        (Some(instance), None) => GrantTarget::Instance(instance),
        (None, Some(tag)) => GrantTarget::Tag(tag),
        (None, None) | (Some(_), Some(_)) => return Err(Problem::bad_request("Give either an instance or a tag")),
    };
    let expires = protocol::expiry::parse(asked.expires.as_deref().unwrap_or("never"), crate::audit::now())?;
    Ok(GrantChange { token: asked.token, target, permissions, expires })
}
