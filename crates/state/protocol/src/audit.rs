//! The audit trail: its records, how a request becomes one, and the query.
//!
//! Servers store and exchange [`Record`] as it is, so it is a frozen format (`docs/internals/audit-format.md`).

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use model::grant::GrantTarget;
use model::limits::AUDIT_PAGE;
use model::user::{UserChange, check_name};
use model::{InstanceId, JobId, Timestamp, Uuid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::op::Secrets;
use crate::op::names::Meaning;
use crate::users::UserEvent;
use crate::wire::{Request, RequestNames};
use crate::{ErrorCode, Failure, FailureKind, Opcode};

/// The user of what the cluster does without a job, such as a takeover.
pub const CLUSTER: &str = "cluster";
/// The user of a failed sign-in with a wrong token or an unknown name. That name may be a misplaced password.
pub const UNKNOWN: &str = "unknown";

/// The parameters of a sign-in that gives the owner's rights.
const AS_OWNER: &str = "as_owner=true";

/// A batch creation names more, but each of its instances gets a job of its own.
const MAX_OBJECTS: usize = 32;
/// The bytes of each text in a record.
const MAX_TEXT_LENGTH: usize = 1000;
/// No object has a longer name.
const MAX_NAME_LENGTH: usize = 255;

/// What a record is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
#[schemars(rename = "AuditKind")]
pub enum Kind {
    /// An opcode of a job.
    Job,
    /// A change that is no job, or a job that was not accepted.
    Request,
    /// A change of a user, a token or a grant.
    User,
    /// A sign-in or a sign-out.
    SignIn,
    /// A console, or the files in a backup.
    Access,
    /// A change of master, a node's death, a takeover or a forced recovery.
    Cluster,
    /// Records that may be missing.
    Gap,
}

/// How an action has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The job has not ended, or a forced recovery has discarded it.
    Pending,
    /// The request is still running, or its node or the master was lost meanwhile. It may have taken effect.
    Unknown,
    Success,
    /// Nothing was changed.
    Refused,
    Failed,
    Canceled,
}

impl Outcome {
    /// Returns the outcome of an action that has ended with this error.
    pub fn of(failure: &Failure) -> Self {
        match failure.kind {
            FailureKind::Prerequisite | FailureKind::Queue | FailureKind::NotACluster => Self::Refused,
            // A request of several steps may have lost its master after the first.
            FailureKind::Execution | FailureKind::Hooks | FailureKind::NoMaster => Self::Failed,
            FailureKind::InDoubt => Self::Unknown,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Unknown => "unknown",
            Self::Success => "success",
            Self::Refused => "refused",
            Self::Failed => "failed",
            Self::Canceled => "canceled",
        }
    }
}

/// Something that an action names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Object {
    /// Its name at that time.
    pub name: String,
    /// Set for an instance, whose records are thereby found under each of its names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uuid: Option<InstanceId>,
}

/// Where a request came from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Origin {
    /// The node that received it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The client of the remote API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The name of the API token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// One action. It is stored before it begins, and again under the same [`Position`] when it has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AuditRecord")]
pub struct Record {
    /// When it was asked for.
    pub at: Timestamp,
    /// Tells apart the records of one time. It is below 2^53, so that JavaScript reads it exactly.
    pub id: u64,
    pub kind: Kind,
    /// The caller, as in [`model::caller`]. For a gap, whose records are missing, or empty for everybody's.
    pub user: String,
    /// What was asked for, for people.
    pub action: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<Object>,
    pub outcome: Outcome,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// For people: an opcode's parameters that differ from their defaults, or another request's numbers and flags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameters: Option<String>,
    /// The reason that the user gave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

/// Cuts a text to the length that a record may have.
pub fn bounded(text: &str) -> String {
    match text.floor_char_boundary(MAX_TEXT_LENGTH) {
        end if end < text.len() => format!("{}…", &text[..end]),
        _ => text.to_owned(),
    }
}

impl Record {
    /// Begins a record whose outcome is not known yet.
    pub fn new(at: Timestamp, id: u64, kind: Kind, user: &str, action: &str) -> Self {
        Self {
            at,
            id: id % (1 << 53),
            kind,
            user: bounded(user),
            action: bounded(action),
            objects: Vec::new(),
            outcome: Outcome::Unknown,
            ended: None,
            error: None,
            job: None,
            parameters: None,
            reason: None,
            origin: None,
        }
    }

    /// Like [`Self::new`], for a record that only one node can write.
    pub fn unique(at: Timestamp, kind: Kind, user: &str, action: &str) -> Self {
        Self::new(at, Uuid::new_v4().as_u64_pair().1, kind, user, action)
    }

    /// Begins the record of a request. Returns `None` if it changes nothing.
    pub fn of_request(at: Timestamp, user: &str, request: &Request) -> Option<Self> {
        if let Request::Restricted { inner, .. } = request {
            return Self::of_request(at, user, inner);
        }
        if !request.changes() || only_reads(request) {
            return None;
        }
        let action = match request {
            Request::Submit(job) => Vec::from_iter(job.ops.iter().map(summary)).join(", "),
            other => other.describe(),
        };
        let mut record = Self::unique(at, kind(request), user, &action);
        names(request.clone()).iter().for_each(|name| record.add_object(name, None));
        if let Request::CancelJob { id } | Request::KillJob { id } | Request::ArchiveJob { id } = request {
            record.job = Some(*id);
        }
        if let Request::ChangeUser { change: UserChange::OpenSession { as_owner: true, .. }, .. } = request {
            record.parameters = Some(AS_OWNER.into());
        }
        if !matches!(request, Request::Submit(_) | Request::ChangeUser { .. }) {
            let mut words = Vec::new();
            figures("", &serde_json::json!(request), &mut words);
            record.parameters = (!words.is_empty()).then(|| bounded(&words.join(" ")));
        }
        Some(record)
    }

    pub fn add_object(&mut self, name: &str, uuid: Option<InstanceId>) {
        let is_new = !self.objects.iter().any(|object| object.name == name);
        if is_new && (1..=MAX_NAME_LENGTH).contains(&name.len()) && self.objects.len() < MAX_OBJECTS {
            self.objects.push(Object { name: name.to_owned(), uuid });
        }
    }

    #[must_use]
    pub fn end(self, at: Timestamp, outcome: Outcome, error: Option<&str>) -> Self {
        Self { ended: Some(at), outcome, error: error.map(bounded), ..self }
    }

    /// Returns the line of `cardume user history`, if this has changed a user or may have.
    pub fn user_event(&self) -> Option<UserEvent> {
        let is_change = self.kind == Kind::User || self.parameters.as_deref() == Some(AS_OWNER);
        let doubt = match self.outcome {
            Outcome::Success => "",
            Outcome::Pending | Outcome::Unknown => " (outcome unknown)",
            Outcome::Refused | Outcome::Failed | Outcome::Canceled => return None,
        };
        let user = self.objects.first().filter(|_| is_change)?.name.clone();
        // The user has a column of its own.
        let change = self.action.trim_start_matches(&format!("user {user}: ")).to_owned() + doubt;
        Some(UserEvent { at: self.at, by: self.user.clone(), user, change })
    }

    pub fn position(&self) -> Position {
        Position { at: self.at.0, id: self.id }
    }
}

/// Whether a request needs write access only because of what it reads or tries. A request that is not listed is recorded.
fn only_reads(request: &Request) -> bool {
    matches!(
        request,
        Request::Try(_)
            | Request::Preview(_)
            | Request::Credential { .. }
            | Request::AuditTrail(_)
            | Request::Probe
            | Request::Report { node: Some(_) }
            | Request::Recover { commit: false, .. }
            | Request::Drives
            | Request::UnmountedDisks
            | Request::ImportHosts
            | Request::TargetLocation(_)
    )
}

/// Lists the numbers in a request, and the flags that are set. No secret is one of those.
fn figures(name: &str, value: &Value, words: &mut Vec<String>) {
    match value {
        Value::Object(members) => {
            for (key, member) in members {
                let name = if name.is_empty() || name == "request" { key.clone() } else { format!("{name}.{key}") };
                figures(&name, member, words);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| figures(name, item, words)),
        Value::Number(_) | Value::Bool(true) => words.push(format!("{name}={value}")),
        Value::Null | Value::Bool(false) | Value::String(_) => {}
    }
}

fn kind(request: &Request) -> Kind {
    match request {
        Request::ChangeUser {
            change: UserChange::OpenSession { .. } | UserChange::EndSessions { only: Some(_) },
            ..
        } => Kind::SignIn,
        Request::ChangeUser { .. } | Request::ChangeGrant { .. } => Kind::User,
        Request::ChangeUserWithExpiry { .. }
        | Request::AddUserGroup(_)
        | Request::ModifyUserGroup(_)
        | Request::RemoveUserGroup(_)
        | Request::ChangeGroupGrant { .. }
        | Request::SetDirectory(_)
        | Request::RemoveDirectory(_)
        | Request::ImportDirectoryUsers(_) => Kind::User,
        Request::DirectorySignIn { .. } => Kind::SignIn,
        Request::ApplyConfigChange(request)
            if ["users", "user_groups", "directories"].contains(&&*request.change.kind) =>
        {
            Kind::User
        }
        _ => Kind::Request,
    }
}

/// Like [`Opcode::summary`], without the line of a command on nodes.
pub fn summary(op: &Opcode) -> String {
    match op.definition().secrets {
        Secrets::All => op.id().trim_start_matches("OP_").to_owned(),
        Secrets::None | Secrets::Parameters | Secrets::JoinToken | Secrets::Settings => op.summary(),
    }
}

/// Calls `visitor` with each name in an opcode, the main object's first.
pub fn visit_objects(mut op: Opcode, mut visitor: impl FnMut(Meaning<'_>, &str)) {
    let main = op.object().filter(|_| op.definition().secrets != Secrets::All);
    let mut is_declared = false;
    op.visit_names(&mut |meaning, name| {
        if main.as_ref() == Some(&*name) {
            is_declared = true;
            visitor(meaning, name);
        }
    });
    if let Some(main) = main.filter(|_| !is_declared) {
        visitor(Meaning::Verbatim, &main);
    }
    op.visit_names(&mut |meaning, name| visitor(meaning, name));
}

fn names(mut request: Request) -> Vec<String> {
    // A malformed name may be a secret that was typed in the wrong place.
    let of_user = |user: &String| Vec::from_iter(check_name("user", user).is_ok().then(|| user.clone()));
    match &request {
        Request::ChangeUser { user, .. } | Request::ChangeUserWithExpiry { user, .. } => return of_user(user),
        Request::ChangeGrant { user, grant } | Request::ChangeGroupGrant { name: user, grant } => {
            let (GrantTarget::Instance(target) | GrantTarget::Tag(target)) = &grant.target;
            return of_user(user).into_iter().chain(grant.check().is_ok().then(|| target.clone())).collect();
        }
        Request::AddUserGroup(it) => return [&it.name].into_iter().chain(&it.members).flat_map(of_user).collect(),
        Request::ModifyUserGroup(it) => {
            return [&it.name].into_iter().chain(&it.add_members).chain(&it.remove_members).flat_map(of_user).collect();
        }
        Request::RemoveUserGroup(it) => return of_user(&it.name),
        Request::SetDirectory(it) => return of_user(&it.name),
        Request::RemoveDirectory(it) => return of_user(&it.name),
        Request::TestDirectory(it) => return of_user(&it.name),
        Request::ImportDirectoryUsers(it) => return of_user(&it.name),
        Request::SetSchedule(schedule) => {
            return [&schedule.name, &schedule.target].into_iter().chain(&schedule.instances).cloned().collect();
        }
        Request::ApplyConfigChange(request) => return vec![request.change.name.clone()],
        Request::Recover { off, .. } => return off.clone(),
        _ => {}
    }
    match request.names() {
        RequestNames::None | RequestNames::ByHandler | RequestNames::Query(_) => Vec::new(),
        RequestNames::Instances(names) | RequestNames::Nodes(names) => names.to_vec(),
        RequestNames::Job(ops) => {
            let mut names = Vec::new();
            ops.iter().for_each(|op| visit_objects(op.clone(), |_, name| names.push(name.to_owned())));
            names
        }
        RequestNames::Silence(scope) => scope.object.iter().chain(&scope.target).cloned().collect(),
        RequestNames::AlertTarget(name) | RequestNames::BackupTarget(name) | RequestNames::Schedule(name) => {
            vec![name.clone()]
        }
    }
}

/// A record's place in the trail, which is the same on every server. As text it is `AT-ID`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct Position {
    pub at: u64,
    pub id: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.at, self.id)
    }
}

impl FromStr for Position {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(at, id): (&str, &str)| Some(Self { at: at.parse().ok()?, id: id.parse().ok()? });
        text.split_once('-').and_then(parse).ok_or("expected the 'next' of the previous page")
    }
}

impl TryFrom<String> for Position {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Position> for String {
    fn from(position: Position) -> Self {
        position.to_string()
    }
}

/// Selects a page of the audit trail.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AuditTrail {
    /// The start of the period, in microseconds since 1970.
    #[schemars(with = "Option<u64>")]
    pub since: Option<Timestamp>,
    /// The end of the period, which it excludes.
    #[schemars(with = "Option<u64>")]
    pub until: Option<Timestamp>,
    /// Only what this user did.
    pub user: Option<String>,
    /// Only what names this object. An instance is also found by its UUID and its other names.
    pub object: Option<String>,
    /// Only records of this kind.
    pub kind: Option<Kind>,
    /// The `next` of the previous page.
    #[schemars(with = "Option<String>")]
    pub before: Option<Position>,
    /// The largest number of records; by default 100.
    pub limit: Option<usize>,
}

impl AuditTrail {
    pub fn page_size(&self) -> usize {
        self.limit.unwrap_or(100)
    }

    pub(crate) fn check(&self) -> Result<(), Failure> {
        let refused = |text| Failure::refused(ErrorCode::WrongInput, text).at("limit");
        if self.page_size() == 0 {
            return Err(refused("A page has at least one record".to_owned()));
        }
        AUDIT_PAGE.check(self.page_size()).map_err(|limit| refused(format!("The page {limit}")))
    }
}

/// Parses a time in a URL: a duration before `now` such as `30d`, an RFC 3339 time, or microseconds since 1970.
pub fn parse_time(text: &str, now: Timestamp) -> Option<Timestamp> {
    let ago = || Some(now.0.saturating_sub(crate::op::duration(text)?.saturating_mul(1_000_000)));
    let exact = || Some(u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_microsecond()).unwrap_or(0));
    text.parse().ok().or_else(ago).or_else(exact).map(Timestamp)
}

/// Reply to [`AuditTrail`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AuditPage {
    /// The newest is first.
    pub records: Vec<Record>,
    /// Where to continue. A page can be short or empty although more follow.
    pub next: Option<Position>,
    /// The recorded gaps that reach into the period, whatever the object and the kind. Only on the first page.
    pub gaps: Vec<Record>,
    /// Why further records may be missing at the moment, in sentences.
    pub warnings: Vec<String>,
    /// The time of the oldest record that is kept.
    pub begins: Option<Timestamp>,
    /// For how long records are kept.
    pub retention_days: u32,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;
    use crate::wire::{RequestId, Submit};

    fn record(request: &Request) -> Option<Record> {
        Record::of_request(Timestamp(1), "root", request)
    }

    /// Another test requires a frozen sample of every request.
    #[test]
    fn a_request_that_needs_write_access_is_recorded_without_its_secrets() {
        let samples =
            String::from_iter(frozen::paths("messages/api-request.jsonl").iter().map(|path| frozen::text(path)));
        let mut unrecorded = BTreeSet::new();
        for line in samples.lines() {
            let request: Request = serde_json::from_str(line).unwrap();
            let Some(record) = record(&request) else {
                unrecorded.extend((request.changes() && request.id() != RequestId::Restricted).then(|| request.id()));
                continue;
            };
            let mut marked = line.to_owned();
            for field in ["password", "password_hash", "secret", "secret_key", "private_key", "key", "url"] {
                marked = marked.replace(&format!("\"{field}\":\""), &format!("\"{field}\":\"hunter2"));
            }
            let marked = serde_json::from_str(&marked).ok().and_then(|marked| self::record(&marked)).unwrap_or(record);
            assert!(!json!(marked).to_string().contains("hunter2"), "{line}");
        }
        use RequestId::*;
        let reads =
            [Recover, Probe, Credential, Try, Preview, Report, AuditTrail, ImportHosts, UnmountedDisks, TargetLocation];
        unrecorded.retain(|id| *id != Drives);
        assert_eq!(Vec::from_iter(unrecorded.iter().filter(|id| !reads.contains(id))), [&Status; 0]);
    }

    #[test]
    fn a_refused_job_names_its_objects_but_no_command_line() {
        let ops = [
            json!({"OP_ID": "OP_INSTANCE_RENAME", "instance_name": "old", "new_name": "new"}),
            json!({"OP_ID": "OP_CLUSTER_RUN_COMMAND", "command": "echo hunter2"}),
        ];
        let ops = ops.map(|op| serde_json::from_value(op).unwrap()).into();
        let record = record(&Request::Submit(Submit { ops, ..Submit::default() })).unwrap();
        assert_eq!(record.action, "INSTANCE_RENAME(old), CLUSTER_RUN_COMMAND");
        assert_eq!(json!(record.objects), json!([{"name": "old"}, {"name": "new"}]));
    }

    #[test]
    fn the_history_of_users_has_their_changes_and_the_sign_ins_of_owners() {
        let line = |change: UserChange, outcome| {
            let record = record(&Request::ChangeUser { user: "ana".into(), change }).unwrap();
            record.end(Timestamp(2), outcome, None).user_event().map(|event| event.change)
        };
        let sign_in = |as_owner| UserChange::OpenSession { sha256: "1".repeat(64), totp_step: None, as_owner };
        assert_eq!(line(UserChange::Remove, Outcome::Success).unwrap(), "removed");
        assert_eq!(line(UserChange::Remove, Outcome::Unknown).unwrap(), "removed (outcome unknown)");
        assert_eq!(line(UserChange::Remove, Outcome::Refused), None);
        assert_eq!([false, true].map(|as_owner| line(sign_in(as_owner), Outcome::Success).is_some()), [false, true]);
    }

    #[test]
    fn a_request_has_its_figures() {
        let record = record(&Request::HaSet { grace_s: Some(300), exempt_after: None }).unwrap();
        assert_eq!(record.parameters.as_deref(), Some("grace_s=300"));
    }

    #[test]
    fn a_time_is_a_duration_a_date_or_microseconds() {
        let parsed =
            ["2s", "1970-01-01T00:00:03Z", "42", "99w", "soon", ""].map(|it| parse_time(it, Timestamp(9_000_000)));
        assert_eq!(
            parsed.map(|at| at.map(|at| at.0)),
            [Some(7_000_000), Some(3_000_000), Some(42), Some(0), None, None]
        );
    }
}
