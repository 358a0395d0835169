//! How a command is told its instances: by their names, or by tags.

use clap::Args;
use protocol::wire::Resource;

use crate::error::{Error, invalid_input};
use crate::session::Session;
use crate::{confirm, listing, scripting, usage};

/// The argument of a command that acts on instances.
#[derive(Args)]
pub(crate) struct Instances {
    /// Names of the instances
    #[arg(value_name = "INSTANCE")]
    pub names: Vec<String>,
    /// The instances with this tag, instead of names; may be repeated
    #[arg(long, value_name = "TAG", conflicts_with = "names")]
    pub tag: Vec<String>,
}

/// The option of a command whose instance is followed by other arguments.
#[derive(Args)]
pub(crate) struct Tagged {
    /// The instances with this tag, instead of INSTANCE; may be repeated
    #[arg(long, value_name = "TAG")]
    pub tag: Vec<String>,
}

impl Tagged {
    /// Returns the instances, and all `N` arguments. The first of those only stands for the instances.
    pub(crate) fn arguments<const N: usize>(
        self,
        command: &str,
        args: Vec<String>,
    ) -> Result<(Instances, [String; N]), Error> {
        let option = self.tag.first().map(|tag| format!("--tag {tag}"));
        let args: [String; N] = usage::exactly(command, option.into_iter().chain(args).collect())?;
        let names = if self.tag.is_empty() { args[..1].to_vec() } else { Vec::new() };
        Ok((Instances { names, tag: self.tag }, args))
    }
}

/// The rest of the instances, for a command whose parameters have an optional one.
#[derive(Args)]
pub(crate) struct FurtherInstances {
    /// Further instances
    #[arg(value_name = "INSTANCE")]
    further: Vec<String>,
    #[command(flatten)]
    tagged: Tagged,
}

impl FurtherInstances {
    pub(crate) fn after(self, first: Option<String>) -> Instances {
        Instances { names: first.into_iter().chain(self.further).collect(), tag: self.tagged.tag }
    }
}

impl Instances {
    /// Returns the names as they were typed, or those that have a tag. There are none only if nothing was given.
    pub(crate) async fn given(&self, session: &Session) -> Result<Vec<String>, Error> {
        if self.tag.is_empty() {
            return Ok(self.names.clone());
        }
        let names = listing::having(session, Resource::Instance, "tags", &self.tag).await?;
        if names.is_empty() {
            return Err(invalid_input(format!("No instance has the tag '{}'", self.tag.join("' or '"))).into());
        }
        Ok(names)
    }

    /// Returns at least one name. A wrong one among several is refused here, before any instance has been changed.
    pub(crate) async fn chosen(&self, session: &Session, command: &str) -> Result<Vec<String>, Error> {
        let names = usage::some(command, self.given(session).await?)?;
        if self.names.len() > 1 {
            // The typed names go on, because commands that destroy data resolve them more strictly than a listing.
            listing::existing(session, Resource::Instance, names.clone()).await?;
        }
        Ok(names)
    }

    /// Whether the command line could mean more than one instance. The form of the output depends only on this.
    pub(crate) fn are_several(&self) -> bool {
        self.names.len() > 1 || !self.tag.is_empty()
    }

    /// Whether a command asks before it destroys data, although scripts may run it for one instance without `--force`.
    pub(crate) fn need_consent(&self, session: &Session) -> bool {
        self.are_several() || confirm::is_attended(session)
    }

    /// Runs `work` for one instance after another. One that fails does not stop the others, and the highest exit code
    /// is returned. With several instances, the JSON results are printed as one object, by name.
    pub(crate) async fn each(
        &self,
        session: &mut Session,
        command: &str,
        work: impl AsyncFn(&mut Session, String) -> Result<u8, Error>,
    ) -> Result<u8, Error> {
        let names = self.chosen(session, command).await?;
        self.each_of(session, names, work).await
    }

    /// Like [`Self::each`], for the names that were [given](Self::given), which may exist only in backups.
    pub(crate) async fn each_of(
        &self,
        session: &mut Session,
        names: Vec<String>,
        work: impl AsyncFn(&mut Session, String) -> Result<u8, Error>,
    ) -> Result<u8, Error> {
        if let ([name], false) = (&names[..], self.are_several()) {
            return work(session, name.clone()).await;
        }
        let (was_confirmed, mut highest, mut results) = (session.is_confirmed, 0, serde_json::Map::new());
        for name in names {
            // An answer holds only for the instance that was asked about.
            session.is_confirmed = was_confirmed;
            session.warn(format_args!("{name}:"));
            session.report.collected = Some(Vec::new());
            let outcome = work(session, name.clone()).await;
            let outcome = scripting::excuse_existing(session, outcome);
            let result = session.report.collected.take().and_then(|mut results| results.pop());
            results.insert(name, result.unwrap_or_default());
            highest = highest.max(match outcome {
                Ok(code) => code,
                Err(error) if error.concerns_one_object() => session.fail(&error),
                Err(error) => return Err(error),
            });
        }
        if session.wants_json && !session.report.diverts_text {
            session.json(&results)?;
        }
        Ok(highest)
    }
}
