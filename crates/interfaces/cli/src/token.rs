//! `cardume token`: API tokens for the remote API.

use clap::{Args, Parser};
use data_encoding::HEXLOWER;
use model::user::UserChange;
use protocol::op::duration_text;
use protocol::users::TOKEN_PREFIX;
use protocol::wire::{Cell, CellState, FieldKind, requests, timestamp};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::json;

use crate::error::Error;
use crate::session::Session;
use crate::user::{self, ListArgs, Role};
use crate::{options, usage};

const CREATE_HELP: &str = "\
The token is printed once; the cluster stores only its hash. A client sends it to the remote API of any node in the header
'Authorization: Bearer TOKEN', and acts as USER. NAME says what the token is for, and is needed to revoke it.

EXAMPLES
  cardume token create alice laptop
  cardume token create alice dashboard --role read --expires-in 90d";

#[derive(Parser)]
pub(crate) enum Command {
    /// Create an API token for a user and print it
    #[command(after_help = CREATE_HELP)]
    Create(CreateArgs),
    /// List the API tokens
    #[command(visible_alias = "info")]
    List(ListArgs),
    /// Revoke an API token, with immediate effect on all nodes
    Revoke(Target),
}

#[derive(Args)]
pub(crate) struct Target {
    /// The user, and the name of the token
    #[arg(value_name = "USER NAME", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    target: Target,
    /// Maximum role of the token; it never exceeds its user's role
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Lifetime: seconds, or 30m, 12h, 90d (default: no expiry)
    #[arg(long, value_name = "DURATION")]
    expires_in: Option<String>,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Create(args) => create(session, args).await,
            Command::List(args) => list(session, &args).await,
            Command::Revoke(Target { args, json }) => {
                let [user, name] = usage::exactly("revoke", args)?;
                user::change_and_print(session, &user, UserChange::RevokeToken { name }, json).await
            }
        }
    }
}

async fn create(session: &mut Session, args: CreateArgs) -> Result<u8, Error> {
    let [user, name] = usage::exactly("create", args.target.args)?;
    let lifetime_s = args.expires_in.as_deref().map(options::duration).transpose()?;
    // Generate the token here, so that the daemon sees only its hash.
    let mut random = [0; 32];
    SystemRandom::new().fill(&mut random).map_err(|_| Error::message("The system gives no random numbers"))?;
    let token = format!("{TOKEN_PREFIX}{}", HEXLOWER.encode(&random));
    let sha256 = HEXLOWER.encode(digest(&SHA256, token.as_bytes()).as_ref());
    let change =
        UserChange::CreateToken { name: name.clone(), sha256, max_role: args.role.map(Into::into), lifetime_s };
    user::change(session, &user, change).await?;
    if args.target.json {
        session.json(&json!({ "user": user, "name": name, "token": token }))?;
    } else {
        session.say(token)?;
        session.warn("Store this token now: it can't be shown again.");
    }
    if let Some(lifetime) = provider_lifetime(session, &user).await {
        session.warn(format!(
            "It works only while the provider confirms '{user}'; without a refresh token, for {lifetime} after each sign-in."
        ));
    }
    Ok(0)
}

/// Returns how long a sign-in lasts, if the user is from a provider. A cluster that can't say has no such user.
async fn provider_lifetime(session: &mut Session, user: &str) -> Option<String> {
    let (_, name) = user.rsplit_once('@')?;
    let directories = session.client.ask(requests::Directories).await.ok()?;
    let provider = directories.iter().find(|it| it.name == name && !it.kind.is_searchable())?;
    Some(duration_text(provider.lifetime_s))
}

async fn list(session: &mut Session, args: &ListArgs) -> Result<u8, Error> {
    let columns = [
        ("user", "User", FieldKind::Text),
        ("name", "Token", FieldKind::Text),
        ("role", "Role", FieldKind::Text),
        ("ctime", "Created", FieldKind::Timestamp),
        ("expires", "Expires", FieldKind::Timestamp),
        ("expired", "Expired", FieldKind::Bool),
    ];
    let tokens = args.report(session).await?.tokens.into_iter().filter(|token| args.includes(&token.user));
    let rows = tokens.map(|token| {
        [
            Cell::value(token.user),
            Cell::value(token.name),
            Cell::value(token.role.to_string()),
            Cell::value(timestamp(token.ctime)),
            token.expires.map_or(Cell::empty(CellState::Unavailable), |at| Cell::value(timestamp(at))),
            Cell::value(token.expired),
        ]
    });
    args.show(session, columns, rows)
}
