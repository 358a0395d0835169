//! The commands that are [generated](Generated) from rows of the opcode table.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Id};
use protocol::Opcode;
use protocol::op::{DEFINITIONS, Generated};
use serde_json::{Value, json};

use crate::error::Error;
use crate::instances::Instances;
use crate::options::JsonJob;
use crate::session::Session;
use crate::{confirm, follow, usage};

const FORCE: &str = "force";
const INSTANCE: &str = "instance_name";
const TAG: &str = "instance-tag";

/// A generated command, with its words after those of the tool.
struct Row {
    words: &'static str,
    options: fn(Command) -> Command,
    generated: Generated,
}

fn rows(tool: &str) -> impl Iterator<Item = Row> {
    DEFINITIONS.iter().filter_map(move |row| {
        let (command, generated) = row.command.zip(row.generated)?;
        let words = command.words.strip_prefix(tool)?.strip_prefix(' ')?;
        Some(Row { words, options: command.options?, generated })
    })
}

/// Adds a tool's generated commands to those that are written out.
pub(crate) fn add_to(written: Command, tool: &str) -> Command {
    rows(tool).fold(written, |parent, row| row.add_to(parent, row.words))
}

impl Row {
    fn add_to(&self, parent: Command, words: &'static str) -> Command {
        if let Some((first, rest)) = words.split_once(' ') {
            return parent.mut_subcommand(first, |parent| self.add_to(parent, rest));
        }
        let mut command = Command::new(words);
        // A tool's own `--help` only lists its commands, so they show its examples unless they have their own.
        if let Some(examples) = parent.get_after_help() {
            command = command.after_help(examples.clone());
        }
        command = (self.options)(command);
        if let Some(arguments) = Arguments::of(&command) {
            command = arguments.add_tag(command);
        }
        if self.generated.asks {
            let force = Arg::new(FORCE).short('f').long(FORCE).action(ArgAction::SetTrue);
            command = command.arg(force.help("Don't ask for confirmation"));
        }
        // Derived options bring the doc comments of their types along as help, so this comes last.
        parent.subcommand(JsonJob::augment_args(command).about(self.generated.about).long_about(None))
    }
}

/// The arguments of a command that works on one instance.
enum Arguments {
    /// The instance alone, so there may be several.
    Instance,
    /// The instance, and the argument with this ID.
    InstanceAnd(Id),
    /// The instance, and the optional argument with this ID, which `--tag` then excludes too.
    InstanceAndOptional(Id),
}

impl Arguments {
    /// Returns `None` unless the instance could be left out without ambiguity.
    fn of(command: &Command) -> Option<Self> {
        match Vec::from_iter(command.get_positionals())[..] {
            [first, ..] if first.get_id() != INSTANCE || !first.is_required_set() => None,
            [_] => Some(Self::Instance),
            [_, second] if second.is_required_set() => Some(Self::InstanceAnd(second.get_id().clone())),
            [_, second] => Some(Self::InstanceAndOptional(second.get_id().clone())),
            _ => None,
        }
    }

    /// Lets `--tag` stand for the instance. It is always the last argument that clap finds missing then.
    fn add_tag(&self, command: Command) -> Command {
        let optional =
            |arg: Arg| arg.required(false).required_unless_present(TAG).default_value("").hide_default_value(true);
        let tag = Arg::new(TAG).long("tag").value_name("TAG").action(ArgAction::Append);
        let tag = tag.help("The instances with this tag, instead of INSTANCE; may be repeated");
        match self {
            Self::Instance => {
                command.mut_arg(INSTANCE, |arg| optional(arg).num_args(1..)).arg(tag.conflicts_with(INSTANCE))
            }
            Self::InstanceAnd(last) => command.mut_arg(last, optional).arg(tag.conflicts_with(last)),
            // A changed argument moves to the end.
            Self::InstanceAndOptional(last) => {
                command.mut_arg(INSTANCE, optional).mut_arg(last, |arg| arg).arg(tag.conflicts_with(INSTANCE))
            }
        }
    }

    /// Returns the instances, and moves a word that was taken for the instance to its parameter in `op`.
    fn read(&self, matches: &ArgMatches, op: &mut Value) -> Instances {
        let values = |id| Vec::from_iter(matches.get_many::<String>(id).into_iter().flatten().cloned());
        let tag = values(TAG);
        if tag.is_empty() {
            return Instances { names: values(INSTANCE), tag };
        }
        if let Self::InstanceAnd(last) = self {
            op[last.as_str()] = op[INSTANCE].take();
        }
        Instances { names: Vec::new(), tag }
    }
}

/// The command line of a generated command.
pub(crate) struct Line {
    words: String,
    /// The opcode, in which the instance can be replaced.
    op: Value,
    /// If the opcode is run for each of them.
    instances: Option<Instances>,
    force: bool,
    job: JsonJob,
}

impl Line {
    /// Returns `None` if the command in `matches` is written out.
    pub(crate) fn read(tool: &str, mut matches: &ArgMatches) -> Result<Option<Self>, Error> {
        let mut words = Vec::new();
        while let Some((word, below)) = matches.subcommand() {
            words.push(word);
            matches = below;
        }
        let words = words.join(" ");
        let Some(Row { generated, options, .. }) = rows(tool).find(|row| row.words == words) else { return Ok(None) };
        let op = (generated.read)(matches).map_err(usage::unreadable)?;
        let mut op = json!(op);
        let instances = Arguments::of(&options(Command::new(""))).map(|arguments| arguments.read(matches, &mut op));
        let force = generated.asks && matches.get_flag(FORCE);
        Ok(Some(Self { words, op, instances, force, job: usage::read(matches)? }))
    }

    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let Some(instances) = &self.instances else { return self.submit(session, self.op.clone()).await };
        let work = async |session: &mut Session, name: String| {
            let mut op = self.op.clone();
            op[INSTANCE] = name.into();
            self.submit(session, op).await
        };
        instances.each(session, &self.words, work).await
    }

    async fn submit(&self, session: &mut Session, op: Value) -> Result<u8, Error> {
        let op: Opcode = serde_json::from_value(op).map_err(|error| Error::message(error.to_string()))?;
        let mut job = self.job.clone();
        if let Some(warning) = op.warning() {
            let question = format!("{warning} Continue?");
            if op.is_destructive() {
                confirm::loss(session, self.force, [op.clone()], &mut job.options, Some(&question)).await?;
            } else {
                confirm::confirm(session, self.force || job.options.dry_run, &question, "--force")?;
            }
        }
        follow::report(session, op, &job).await
    }
}
