//! `cardume rapi-user`: manages the users of this node's remote API.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use api::rapi::{Role, parse, users_file, with_user};
use clap::{Args, ValueEnum};
use fsutil::{Durability, atomic_write};
use model::limits::INPUT_FILE_SIZE;

/// Options of `cardume rapi-user`.
#[derive(Args)]
pub struct RapiUserArgs {
    /// Name of the user.
    name: String,
    /// The user's role [default: unchanged; for a new user: read].
    #[arg(long, value_enum)]
    role: Option<Allowed>,
    /// Remove the user.
    #[arg(long, conflicts_with = "role")]
    remove: bool,
    /// The daemon's state directory; the users are in its file rapi/users.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/cardume", env = "CARDUME_STATE_DIR")]
    state_dir: PathBuf,
    /// Print the user and the role as JSON. That of a removed user is null.
    #[arg(long)]
    json: bool,
}

/// A user's role.
#[derive(Clone, Copy, ValueEnum)]
enum Allowed {
    /// View everything.
    Read,
    /// Also start, stop and move existing instances.
    Operate,
    /// Full access.
    Admin,
}

/// Creates or removes a user, or changes its password and role. The daemon sees the change at once.
pub fn run(args: RapiUserArgs) -> anyhow::Result<ExitCode> {
    let file = users_file(&args.state_dir);
    let read = || match File::open(&file).and_then(|file| INPUT_FILE_SIZE.read_to_string(file)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        text => text.with_context(|| format!("can't read {}", file.display())),
    };
    // Validate the request before prompting for a password.
    let before = read()?;
    with_user(&before, &args.name, None).map_err(anyhow::Error::msg)?;
    let name = &args.name;
    if args.remove {
        if !before.lines().any(|line| line.split_whitespace().next() == Some(name)) {
            bail!("there is no user '{name}' in {}", file.display());
        }
        let text = with_user(&before, name, None).map_err(anyhow::Error::msg)?;
        write(&file, &text).with_context(|| format!("can't write {}", file.display()))?;
        return Ok(report(&args, None, &format!("'{name}' is not in this node's users file any more")));
    }
    let role = match args.role {
        None => parse(&before).users.get(name).map_or(Role::Read, |user| user.role),
        Some(Allowed::Read) => Role::Read,
        Some(Allowed::Operate) => Role::Operate,
        Some(Allowed::Admin) => Role::Admin,
    };
    let password = cli::read_password(&mut cli::Session::standard(), name)?;
    let text = with_user(&read()?, name, Some((&password, role))).map_err(anyhow::Error::msg)?;
    write(&file, &text).with_context(|| format!("can't write {}", file.display()))?;
    let outcome = format!(
        "'{name}' can log in on port 5080 of this node with the role '{}', unless the cluster has or had a user of that \
         name\nEach node has its own users file. 'cardume user add' creates a user for all nodes",
        role.as_str()
    );
    Ok(report(&args, Some(role), &outcome))
}

fn report(args: &RapiUserArgs, role: Option<Role>, text: &str) -> ExitCode {
    if args.json {
        println!("{}", serde_json::json!({"user": args.name, "role": role.map(Role::as_str)}));
    } else {
        println!("{text}");
    }
    ExitCode::SUCCESS
}

/// Replaces the file atomically, readable only by its owner.
fn write(file: &Path, text: &str) -> io::Result<()> {
    let dir = file.parent().unwrap_or(Path::new("."));
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    atomic_write(file, text, 0o600, Durability::Durable)
}
