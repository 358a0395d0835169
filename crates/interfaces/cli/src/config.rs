//! `cardume config`: reads a file and its secrets, shows the master's plan, and sends its changes back one by one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use clap::builder::PossibleValuesParser;
use clap::{Args, Parser};
use configuration::file::File;
use configuration::{Reference, text};
use model::Secret;
use model::limits::{INPUT_FILE_SIZE, TEXT_SIZE};
use protocol::config::{Action, ApplyConfigChange, Change, Effect, Fault, Plan, PlanConfig};
use protocol::wire::requests;
use serde_json::json;

use crate::confirm::confirm;
use crate::error::Error;
use crate::follow;
use crate::session::Session;

/// The exit code of `diff` for a valid file that differs from the cluster.
const EXIT_DIFFERENT: u8 = 4;

const HELP: &str = "\
The file is TOML, and may cover only a part of the configuration. What it omits stays as it is. In place of a secret, it
has \"env:VARIABLE\" or \"file:PATH\". 'diff' exits with 0 if there is no difference, with 4 if there is, and with 1 if the
file can't be applied.

EXAMPLES
  cardume config export >cluster.toml
  cardume config diff cluster.toml
  cardume config apply cluster.toml
  cardume config apply --prune --allow stop-guests,destroy-disks cluster.toml";

#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) enum Command {
    /// Print the configuration as a file, without secrets
    #[command(after_help = HELP)]
    Export {
        /// Only these sections
        #[arg(value_name = "SECTION", value_parser = PossibleValuesParser::new(configuration::sections()))]
        sections: Vec<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show what 'apply' would change
    #[command(after_help = HELP)]
    Diff(FileArgs),
    /// Change the cluster so that it agrees with a file
    #[command(after_help = HELP)]
    Apply(ApplyArgs),
    /// Print the JSON Schema of a file, for editors and linters
    #[command(after_help = HELP)]
    Schema {
        /// Print JSON, as it does anyway
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
pub(crate) struct FileArgs {
    /// The file, or - for standard input
    #[arg(value_name = "FILE")]
    path: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    file: FileArgs,
    /// Remove the objects that the file lacks, of the sections that it declares complete
    #[arg(long)]
    prune: bool,
    /// Allow changes with these effects
    #[arg(long, value_name = "EFFECT,...", value_delimiter = ',')]
    allow: Vec<Effect>,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Export { sections, json } => {
                let mut document = session.client.ask(requests::ExportConfig).await?;
                document.retain(|name, _| sections.is_empty() || name == "version" || sections.contains(name));
                if json { session.json(&document) } else { session.print(&text::document(&document)) }.map(|()| 0)
            }
            Command::Schema { .. } => session.json(&configuration::schema()).map(|()| 0),
            Command::Diff(args) => diff(session, &args).await,
            Command::Apply(args) => apply(session, &args).await,
        }
    }
}

impl FileArgs {
    fn read(&self, session: &mut Session) -> Result<File, Error> {
        let text = if self.path == Path::new("-") {
            INPUT_FILE_SIZE.read_to_string(session.input.take().unwrap_or_else(|| Box::new(io::empty())))
        } else {
            std::fs::File::open(&self.path).and_then(|file| INPUT_FILE_SIZE.read_to_string(file))
        };
        let text = text.map_err(|error| Error::message(format!("Can't read {}: {error}", self.path.display())))?;
        File::parse(&text).map_err(|error| Error::message(format!("{}, {error}", self.path.display())))
    }

    /// Returns the plan for a file, or all of its faults as one error.
    async fn plan(&self, session: &Session, file: &File, prune: Option<bool>) -> Result<Plan, Error> {
        let faults = match session
            .client
            .ask(PlanConfig { document: file.document.clone(), prune })
            .await
            .map_err(Error::from)
        {
            Ok(plan) if plan.faults.is_empty() => return Ok(plan),
            Ok(plan) => plan.faults,
            Err(error) => {
                let locate =
                    |failure: &protocol::Failure| File::fault_of(failure.cause.parameter.as_deref(), &failure.text);
                vec![error.failure().and_then(locate).ok_or(error)?]
            }
        };
        let line = |fault: &Fault| format!("{}, {}", self.path.display(), file.describe(fault));
        Err(Error::message(Vec::from_iter(faults.iter().map(line)).join("\n")))
    }

    /// Returns the secret that a reference names. A relative path is relative to the file.
    fn secret(&self, reference: &str) -> Result<Secret, String> {
        let value = match Reference::parse(reference).ok_or("it is no reference")? {
            Reference::Variable(name) => std::env::var(name).map_err(|_| "the variable is not set, or is not UTF-8")?,
            Reference::File(path) => std::fs::File::open(self.path.with_file_name("").join(path))
                .and_then(|file| TEXT_SIZE.read_to_string(file))
                .map_err(|error| error.to_string())?,
        };
        // An editor ends a password with a line break. A private key or a script needs its last one.
        let line = value.trim_end_matches(['\r', '\n']);
        if line.is_empty() {
            return Err("it is empty".into());
        }
        Ok(Secret::new(if line.contains('\n') { value.replace("\r\n", "\n") } else { line.to_owned() }))
    }
}

fn show(session: &mut Session, plan: &Plan) -> Result<(), Error> {
    for change in &plan.changes {
        let prune = (change.action == Action::Remove).then(|| "--prune".to_owned());
        let options = Vec::from_iter(prune.into_iter().chain(allow_option(&change.effects)));
        let needs = if options.is_empty() { String::new() } else { format!(" (needs {})", options.join(" ")) };
        session.print(&format!("{}{needs}\n", text::title(change)))?;
        text::details(change).iter().try_for_each(|line| session.print(&format!("    {line}\n")))?;
    }
    plan.warnings.iter().try_for_each(|warning| session.say(format_args!("Warning: {warning}")))?;
    session.flush()
}

fn allow_option(effects: &BTreeSet<Effect>) -> Option<String> {
    let names = Vec::from_iter(effects.iter().map(|effect| effect.as_str()));
    (!names.is_empty()).then(|| format!("--allow {}", names.join(",")))
}

async fn diff(session: &mut Session, args: &FileArgs) -> Result<u8, Error> {
    let file = args.read(session)?;
    let plan = args.plan(session, &file, None).await?;
    if args.json {
        session.json(&json!({"changes": plan.changes, "warnings": plan.warnings}))?;
    } else if plan.changes.is_empty() {
        session.say("No differences.")?;
    } else {
        show(session, &plan)?;
    }
    Ok(if plan.changes.is_empty() { 0 } else { EXIT_DIFFERENT })
}

async fn apply(session: &mut Session, args: &ApplyArgs) -> Result<u8, Error> {
    let (source, allow) = (&args.file, BTreeSet::from_iter(args.allow.iter().copied()));
    let is_wanted = |change: &Change| args.prune || change.action != Action::Remove;
    let file = source.read(session)?;
    let plan = source.plan(session, &file, Some(args.prune)).await?;
    if !source.json {
        show(session, &plan)?;
    }
    let (changes, kept): (Vec<Change>, Vec<Change>) = plan.changes.iter().cloned().partition(is_wanted);
    let effects = BTreeSet::from_iter(changes.iter().flat_map(|change| &change.effects).copied());
    if let Some(option) = allow_option(&effects).filter(|_| !effects.is_subset(&allow)) {
        return Err(Error::message(format!("Nothing was changed, because the plan needs {option}")));
    }
    let secrets = resolve(source, &changes)?;
    if !changes.is_empty() && !args.force {
        let lines = changes.iter().map(text::title).chain(plan.warnings.iter().cloned());
        let unseen = String::from_iter(lines.filter(|_| source.json).map(|line| line + "\n"));
        confirm(session, false, &format!("{unseen}Make {} change(s)?", changes.len()), "--force")?;
        if source.plan(session, &file, Some(args.prune)).await?.changes != plan.changes {
            return Err(Error::message(
                "Nothing was changed, because the cluster has changed since this plan. Run the command again",
            ));
        }
    }
    for (done, change) in changes.iter().enumerate() {
        let mut secret_values = secrets.clone();
        secret_values.retain(|reference, _| change.references.contains(reference));
        let request = ApplyConfigChange {
            change: Box::new(change.clone()),
            prune: args.prune,
            allow: allow.clone(),
            secret_values,
        };
        if let Err(error) = execute(session, request, source.json).await {
            let (count, place) = (
                changes.len(),
                Fault {
                    path: text::path(&change.kind, &change.name),
                    text: format!("Could not {}", text::title(change)),
                },
            );
            session.warn(format_args!("{}, {}", source.path.display(), file.describe(&place)));
            session.warn(format_args!(
                "{done} of {count} change(s) were made. The same command makes the rest, once this is mended:"
            ));
            return Err(error);
        }
    }
    if !changes.is_empty() {
        let left = Vec::from_iter(source.plan(session, &file, None).await?.changes.into_iter().filter(is_wanted));
        if !left.is_empty() {
            let lines =
                left.iter().map(|change| format!("\n{}: {}", text::title(change), text::details(change).join("; ")));
            let text = "The changes were made, but the cluster still differs from the file. Someone has changed it \
                        meanwhile, or it spells a value differently; see 'cardume config export'.";
            return Err(Error::message(format!("{text}{}", String::from_iter(lines))));
        }
    }
    if source.json {
        return session.json(&json!({"changes": changes, "kept": kept, "warnings": plan.warnings})).map(|()| 0);
    }
    match (changes.len(), kept.len()) {
        (0, 0) => session.say("No differences."),
        (count, 0) => session.say(format_args!("Made {count} change(s). The cluster agrees with the file.")),
        (count, kept) => {
            session.say(format_args!("Made {count} change(s). Without --prune, {kept} object(s) were not removed."))
        }
    }
    .map(|()| 0)
}

/// Reads every secret that the changes need, before any of them is made.
fn resolve(source: &FileArgs, changes: &[Change]) -> Result<BTreeMap<String, Secret>, Error> {
    let (mut secrets, mut errors) = (BTreeMap::new(), String::new());
    for change in changes {
        for reference in &change.references {
            match source.secret(reference) {
                Ok(secret) => drop(secrets.insert(reference.clone(), secret)),
                Err(why) => errors += &format!("Can't read the secret {reference} to {}: {why}\n", text::title(change)),
            }
        }
    }
    if errors.is_empty() { Ok(secrets) } else { Err(Error::message(format!("{errors}Nothing was changed"))) }
}

async fn execute(session: &mut Session, request: ApplyConfigChange, is_quiet: bool) -> Result<(), Error> {
    if !is_quiet {
        session.say(format_args!("* {}", text::title(&request.change)))?;
    }
    if let Some(job) = session.client.ask(request).await? {
        follow::result(&follow::follow(session, job, is_quiet).await?)?;
    }
    Ok(())
}
