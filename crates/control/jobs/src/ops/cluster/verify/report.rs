//! What the checks of a verification ask the nodes through, and where their findings go.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use model::{LogSeverity, NodeId};
use protocol::agent::{NodeRpc, Problem};
use protocol::op::Verify;

use super::view::{self, Fallback, Section};
use crate::context::{Context, Halt};
use crate::{CallError, World, decode_reply};

/// Timeout for each verification RPC.
pub(super) const VERIFY_RPC_TIMEOUT: Duration = Duration::from_secs(20);

/// Collects findings, and writes them to the job log if a job has asked for them.
pub(super) struct Report<'a> {
    pub world: &'a dyn World,
    job: Option<&'a Context>,
    pub options: Verify,
    pub findings: Vec<Problem>,
    /// The findings that stand for the problems of `cardume status`, and are not shown yet.
    known: Vec<(Section, Problem)>,
    fallbacks: Vec<Fallback>,
}

impl<'a> Report<'a> {
    pub fn of_job(ctx: &'a Context, options: Verify) -> Self {
        Self { job: Some(ctx), options, ..Self::without_job(&**ctx.world()) }
    }

    pub fn without_job(world: &'a dyn World) -> Self {
        Self {
            world,
            job: None,
            options: Verify::default(),
            findings: Vec::new(),
            known: Vec::new(),
            fallbacks: Vec::new(),
        }
    }

    /// Runs the quick checks. An inspection does not, since its findings are added to theirs.
    pub async fn survey(&mut self) {
        let ((problems, detailed), state) = (self.world.survey().await, self.world.state());
        self.known = problems.iter().flat_map(|problem| view::findings(&state, problem)).collect();
        self.known.extend(detailed.into_iter().map(|finding| (Section::of(&state, &finding), finding)));
        self.fallbacks = problems.iter().filter_map(|problem| Fallback::of(&state, problem)).collect();
    }

    /// Shows what the quick checks have found in a section.
    pub async fn show(&mut self, section: Section) -> Result<(), Halt> {
        let due = Vec::from_iter(self.known.extract_if(.., |(own, _)| *own == section));
        for (_, finding) in due {
            self.problem(&finding).await?;
        }
        Ok(())
    }

    /// Shows the problems of a section for which the checks, which have all run, have no finding.
    pub async fn show_uncovered(&mut self, section: Section) -> Result<(), Halt> {
        let due = Vec::from_iter(self.fallbacks.extract_if(.., |fallback| fallback.section == section));
        for fallback in due {
            if !self.findings.iter().any(|shown| fallback.is_covered_by(shown)) {
                self.problem(&fallback.finding).await?;
            }
        }
        Ok(())
    }

    /// Shows a finding of the quick checks that they have missed: they don't wait as long for a node.
    pub async fn complete_survey(&mut self, finding: Problem) -> Result<(), Halt> {
        let is_shown = self.findings.iter().any(|shown| shown.code == finding.code && shown.name == finding.name);
        if self.job.is_none() || is_shown { Ok(()) } else { self.problem(&finding).await }
    }

    /// Sends an RPC once: a node that does not answer is a finding.
    pub async fn ask<R: NodeRpc>(&self, node: NodeId, call: R, timeout: Duration) -> Result<R::Response, CallError> {
        decode_reply::<R>(self.world.call(node, call.into(), self.job.map(Context::job), timeout).await)
    }

    pub async fn log(&self, line: String) -> Result<(), Halt> {
        match self.job {
            Some(ctx) => ctx.log(line).await,
            None => Ok(()),
        }
    }

    pub async fn stage(&self, text: impl Display) -> Result<(), Halt> {
        self.log(format!("* {text}")).await
    }

    pub async fn notice(&self, text: impl Display) -> Result<(), Halt> {
        self.log(format!("  - NOTICE: {text}")).await
    }

    pub async fn problem(&mut self, problem: &Problem) -> Result<(), Halt> {
        let warning = problem.warning || self.options.ignore_errors.contains(&problem.code);
        self.findings.push(Problem { warning, ..problem.clone() });
        let Some(ctx) = self.job else { return Ok(()) };
        let Problem { code, kind, name, text, .. } = problem;
        if code == Problem::HOST_CODE || code == Problem::UNCHECKED_CODE {
            return self.notice(format!("{kind} {name}: {text}")).await;
        }
        let (severity, level) = if warning { (LogSeverity::Warning, "WARNING") } else { (LogSeverity::Error, "ERROR") };
        let line = if self.options.error_codes {
            format!("  - {level}:{code}:{kind}:{name}:{text}")
        } else {
            format!("  - {level}: {kind} {name}: {text}")
        };
        ctx.append_log(Some(severity), line).await
    }

    pub async fn error(&mut self, code: &str, kind: &str, name: &str, text: String) -> Result<(), Halt> {
        self.problem(&Problem::error(code, kind, name, text)).await
    }

    pub async fn warning(&mut self, code: &str, kind: &str, name: &str, text: String) -> Result<(), Halt> {
        self.problem(&Problem::warning(code, kind, name, text)).await
    }

    /// Ends a job's verification, and returns whether it has found no error.
    pub fn finish(self) -> bool {
        self.world.inspect_soon();
        self.findings.iter().all(|finding| finding.warning)
    }
}

/// Asks all `nodes` at once.
pub(super) async fn gather<T, F>(nodes: &[NodeId], ask: impl Fn(NodeId) -> F) -> BTreeMap<NodeId, T>
where
    F: Future<Output = T>,
{
    let answers = futures::future::join_all(nodes.iter().map(|id| ask(*id))).await;
    nodes.iter().copied().zip(answers).collect()
}
