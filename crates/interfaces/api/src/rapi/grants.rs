//! The requests that grant and revoke rights on instances. The master decides who may send them.

use model::grant::{GrantChange, GrantTarget, Permissions};
use protocol::users::GrantSettings;
use protocol::wire::Request;
use serde_json::Value;

use super::problem::Problem;
use super::sessions::parse;
use super::table::Parameters;

pub(super) fn grant(user: &str, _: Parameters, body: Value) -> Result<Request, Problem> {
    let asked: GrantSettings =
        parse(body, "'role' (read, operate or admin) and 'instance' or 'tag', and may have 'console' and 'token'")?;
    let role =
        asked.role.ok_or_else(|| Problem::bad_request("Give the 'role' of the grant: read, operate or admin"))?;
    request(user, Some(Permissions::new(role, asked.console)), asked)
}

pub(super) fn revoke(user: &str, arguments: Parameters, body: Value) -> Result<Request, Problem> {
    if !body.is_null() {
        return Err(Problem::bad_request("Give 'instance' or 'tag', and 'token', in the URL; this method has no body"));
    }
    let [instance, tag, token] = ["instance", "tag", "token"]
        .map(|name| arguments.get(name).and_then(Value::as_str).filter(|text| !text.is_empty()).map(str::to_owned));
    request(user, None, GrantSettings { instance, tag, token, role: None, console: false })
}

fn request(user: &str, permissions: Option<Permissions>, asked: GrantSettings) -> Result<Request, Problem> {
    let target = match (asked.instance, asked.tag) {
        (Some(instance), None) => GrantTarget::Instance(instance),
        (None, Some(tag)) => GrantTarget::Tag(tag),
        (None, None) | (Some(_), Some(_)) => return Err(Problem::bad_request("Give either an instance or a tag")),
    };
    Ok(Request::ChangeGrant {
        user: user.to_owned(),
        grant: GrantChange { token: asked.token, target, permissions, expires: None },
    })
}
