//! An admin's changes of cluster users. The master decides which are allowed.

use model::limits::PASSWORD_LENGTH;
use model::user::{UserChange, UserRole};
use protocol::users::{UserSettings, change_request};
use protocol::{ErrorCode, Failure};
use serde_json::Value;

use super::Rapi;
use super::problem::Problem;
use super::requester::Requester;
use super::sessions::parse;

/// What an endpoint does with the user in its path.
#[derive(Clone, Copy, Debug)]
pub enum AccountAction {
    Add,
    Modify,
    ResetTotp,
    Remove,
}

pub(super) async fn serve(
    rapi: &Rapi,
    action: AccountAction,
    requester: &Requester,
    user: String,
    body: Value,
) -> Result<Value, Problem> {
    let settings: Option<UserSettings> =
        parse(body, "only 'role' (none, read, operate or, for an owner, admin), 'password' and 'expires'")?;
    let UserSettings { role, password, expires } = settings.unwrap_or_default();
    let expires = expires.map(|text| protocol::expiry::parse(&text, crate::audit::now())).transpose()?;
    let password_hash = match password {
        Some(password) if !(1..=PASSWORD_LENGTH.value).contains(&password.len()) => {
            let text = format!("A password has 1 to {} bytes", PASSWORD_LENGTH.value);
            return Err(Failure::refused(ErrorCode::WrongInput, text).at("password").into());
        }
        Some(password) => Some(rapi.authenticator.hash(password).await?),
        None => None,
    };
    let change = match action {
        AccountAction::Add => UserChange::Add { role: role.unwrap_or(UserRole::Read), password_hash },
        AccountAction::Modify => UserChange::Modify { role, password_hash, remove_password: false },
        AccountAction::ResetTotp => UserChange::SetTotp(None),
        AccountAction::Remove => UserChange::Remove,
    };
    // The master would take this for a change that the user has confirmed with password and code.
    if change.is_sign_in() && model::caller::remote_user(&requester.name) == Some(&user) {
        return Err(Problem::bad_request("Turn your own TOTP off with PUT /2/session/totp"));
    }
    let expires = expires.filter(|_| matches!(action, AccountAction::Add | AccountAction::Modify));
    requester.call(change_request(user, change, expires)).await
}
