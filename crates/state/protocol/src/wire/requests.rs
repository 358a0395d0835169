//! The table of clients' requests.
//!
//! A row is a variant of [`Request`] with its reply type. Its parameters are the struct of the same name, which the
//! row defines by its fields or wraps around a type. With only `(it)`, the struct is defined elsewhere, and can have a
//! schema and options. `in` marks the rows that `nested` spells on the wire.
//!
//! The columns from `writes` on are required, and from `since` on they can use the variant's fields.
//!
//! | column | says |
//! |---|---|
//! | `role` | the cluster role that its route needs: [`Access`], by default `Root` |
//! | `grant` | the role with which a grant suffices instead, by default none |
//! | `route` | the method and the path, the fields that the placeholders set, and after `;` each query argument. The first sentence of the row's documentation describes it |
//! | `command` | the words after `cardume`; `with Args` if the options derive from the parameters |
//! | `since` | the feature level below which it is refused, and the feature's name |
//! | `writes` | whether what it does needs write access |
//! | `destroys` | whether it discards data by itself. Only jobs have a preview, so it is then [local](Request::is_local_only) |
//! | `secrets` | where it has secrets: [`RequestSecrets`], optionally with a condition |
//! | `paths` | whether it can name files, programs or servers, and who checks those: `RequestPaths` |
//! | `audit` | its line in the daemon log and in the audit trail, which must have no secret |
//! | `names` | which fields name objects: [`RequestNames`] |
//! | `limits` | the check of the fields that multiply the work of answering it. Every text is checked anyway, by `texts` |

use std::collections::{BTreeMap, BTreeSet};

use model::backup::{Location, Protection};
use model::grant::{GrantChange, Grantee};
use model::user::{UserChange, UserRole};
use model::{Fence, JobId, JobStatus, Level};
use schemars::{Schema, SchemaGenerator};
use serde_json::Value;

use super::columns::{RequestPaths, first, parameter_struct, parameters, read, requests};
use super::{
    ApiRequest, ExemptAfter, FenceTest, InstanceBound, JobReply, NodeLease, NodePlan, NodeStatus, Reader, Recovery,
    RequestDefinition, RequestNames, RequestSecrets, Table, Tree, nested,
};
pub use crate::alerts::{
    AddAlertTarget, AlertChannel, EndSilence, ModifyAlertTarget, RemoveAlertTarget, SetSilence, TestAlertTarget,
};
use crate::alerts::{AlertReport, describe_scope};
pub use crate::audit::AuditTrail;
pub use crate::backups::{
    AddBackupTarget, BackupHistory, CheckTargetKey, HostKeys, ModifyBackupTarget, ProtectBackups, RecoverySheet,
    RemoveBackupTarget, RemoveSchedule, SetSchedule, SetTargetLocation, TargetLocation, UnprotectBackups,
};
use crate::backups::{AddedTarget, BackupEntry, BackupReport, HostKey, UnmountedDisk};
use crate::balance::{BalanceReport, RuleReport};
pub use crate::config::{ApplyConfigChange, PlanConfig};
use crate::directories::{self, DirectoryInfo, DirectoryTrial, SignInStep};
pub use crate::directories::{ImportDirectoryUsers, RemoveDirectory, SetDirectory, TestDirectory};
use crate::disks::DiskReport;
use crate::drill::DrillReport;
use crate::events::EventPage;
use crate::health::HealthReport;
use crate::import_hosts::ImportHost;
pub use crate::import_hosts::{ConnectImportHost, DisconnectImportHost, FetchImportMachine};
use crate::load::{Graphs, LoadSample, Period};
use crate::op::{Access, Secrets};
use crate::operation::{Command, Method, Route};
use crate::report::ReportPart;
use crate::user_groups::{self, UserGroupInfo};
pub use crate::user_groups::{AddUserGroup, ModifyUserGroup, RemoveUserGroup};
use crate::users::UserReport;
use crate::{Failure, Opcode, limits};

requests! {
    /// Returns this node's status. Answered locally, even outside a cluster.
    Status -> NodeStatus
        [writes: false, destroys: false, secrets: None, paths: None, audit: ("status"), names: None, limits: Ok(())];
    /// Initializes a cluster with this node as its first member. Only on an uninitialised daemon.
    Init(init: Box<super::Init>) -> ()
        [command: "cluster init",
         writes: true, destroys: false, secrets: None, paths: LocalOnly, audit: ("init {}", init.cluster_name),
         names: None, limits: Ok(())];
    /// Joins a cluster with a token. Only on an uninitialised daemon. Returns when the node is a member.
    Join(join: super::Join) -> ()
        [command: "join",
         writes: true, destroys: false, secrets: Fields, paths: LocalOnly, audit: ("join {}", join.address),
         names: None, limits: Ok(())];
    /// Admits a machine that waits and shows a code, and returns the job that adds it.
    AdmitMachine {
        /// The address that the machine shows.
        address: std::net::Ipv4Addr,
        /// The code that it shows.
        code: model::Secret,
    } -> JobId
        [role: Root, route: Post("/2/admissions"), command: "node admit",
         since: Some((Level::JOIN_CODES, "Adding a machine by its code")),
         writes: true, destroys: false, secrets: Fields, paths: ByHandler, audit: ("node admit {address}"), names: None,
         limits: Ok(())];
    /// Destroys the cluster. Only on the master.
    Destroy -> ()
        [command: "cluster destroy",
         writes: true, destroys: true, secrets: None, paths: None, audit: ("destroy"), names: None, limits: Ok(())];
    /// Makes this node the master. Returns once it is master.
    MasterFailover -> ()
        [command: "cluster master-failover",
         writes: true, destroys: false, secrets: None, paths: None, audit: ("master-failover"), names: None,
         limits: Ok(())];
    /// This node's machine is shutting down: empties the node, hands the master role over and records a planned leave.
    /// Answered by the node itself. Returns its warnings when no guest runs here any more.
    PrepareShutdown {
        /// Seconds that the cluster has to empty the node. Guests that are left then are shut down locally.
        timeout: u32,
        /// Seconds that a guest has to shut down by itself.
        shutdown_timeout: u32,
    } -> Vec<String>
        [writes: true, destroys: false, secrets: None, paths: None, audit: ("prepare shutdown"), names: None,
         limits: Ok(())];
    /// Forced recovery (protocol, section 11): this node continues alone, in a new incarnation of the cluster. Answered
    /// locally, and only on the local socket.
    Recover {
        /// Names of the nodes that the operator asserts to be off: all the others.
        off: Vec<String>,
        /// Perform the recovery. Otherwise only report what would be done and lost.
        commit: bool,
    } -> Recovery
        [writes: true, destroys: *commit, secrets: None, paths: None, audit: ("{}", describe_recovery(off, *commit)),
         names: ByHandler, limits: limits::names(off)];
    /// Returns the health of the cluster, with its problems. Without a master, the node that gets it answers.
    Health -> HealthReport
        [role: Read, grant: Read, route: Get("/2/health"), command: "status",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("health"), names: None, limits: Ok(())];
    /// Repeats this node's slow probes, so that the next health report has their results. Answered locally.
    Probe -> ()
        [since: Some((Level::INSPECTIONS, "Probing on request")), writes: true, destroys: false, secrets: None,
         paths: None, audit: ("probe"), names: None, limits: Ok(())];
    /// Lists the steps that protect a new cluster.
    Checklist -> crate::checklist::Checklist
        [role: Read, route: Get("/2/checklist"), command: "cluster checklist",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("cluster checklist"), names: None,
         limits: Ok(())];
    /// Returns the cluster's configuration as a document, with references in place of its secrets.
    ExportConfig -> crate::config::Settings
        [role: Admin, route: Get("/2/config"), command: "config export", since: CONFIG_FILES,
         writes: false, destroys: false, secrets: None, paths: None, audit: ("config export"), names: None,
         limits: Ok(())];
    /// Returns the JSON Schema of a configuration document.
    ConfigSchema -> Value
        [role: Read, route: Get("/2/config/schema"), since: CONFIG_FILES,
         writes: false, destroys: false, secrets: None, paths: None, audit: ("config schema"), names: None,
         limits: Ok(())];
    /// Compares a configuration document with the cluster, and returns the changes. It makes none of them.
    PlanConfig(it) -> crate::config::Plan
        [role: Admin, route: Post("/2/config/plan"), command: "config diff", since: CONFIG_FILES,
         writes: false, destroys: false, secrets: Fields, paths: None, audit: ("config diff"), names: None,
         limits: Ok(())];
    /// Makes one change of a plan, and returns its job if it has one. Each of its operations needs its usual rights.
    ApplyConfigChange(it) -> Option<JobId>
        [role: Admin, route: Post("/2/config/changes"), command: "config apply", since: CONFIG_FILES,
         writes: true, destroys: false, secrets: Fields, paths: ByHandler,
         audit: ("config apply: {} {:.32} {:.64}", it.change.action.as_str(), it.change.kind, it.change.name),
         names: ByHandler, limits: Ok(())];
    /// Returns an instance's state and history, in sentences. It takes the name of a node too.
    Why {
        /// Its name.
        name: String,
    } -> super::Why
        [role: Read, grant: Read, route: Get("/2/instances/{instance}/why", name), command: "why",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("why {name}"), names: ByHandler,
         limits: limits::names([name])];
    /// Long-polls the event log. Answered by the node that gets it.
    Events {
        /// Where to begin.
        start: crate::events::EventStart,
        /// Maximum wait in seconds for an event after an ID; 0 returns immediately.
        wait: u32,
    } -> EventPage
        [role: Read, grant: Read, command: "events",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("events"), names: None, limits: Ok(())];
    /// Returns a page of the audit trail, the newest record first. Answered by the node that gets it. It needs write
    /// access, because it has everybody's addresses and failed sign-ins.
    AuditTrail(it) -> crate::audit::AuditPage
        [role: Admin, route: Get("/2/audit"; since; until; user; object; kind; before; limit), command: "audit",
         since: Some((Level::AUDIT_TRAIL, "The audit trail")), writes: false, destroys: false, secrets: Reply,
         paths: None, audit: ("audit"), names: ByHandler, limits: it.check()];
    /// Returns the availability of instances. They are sorted by name.
    Uptime {
        /// Instance names; empty for all.
        names: Vec<String>,
        /// The start of the period; `None` for all that is recorded.
        since: Option<model::Timestamp>,
        /// Also list the single outages.
        outages: bool,
    } -> Vec<crate::availability::Uptime>
        [role: Read, grant: Read, command: "instance uptime",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("uptime"), names: Instances(names),
         limits: limits::patterns(names)];
    /// Returns an instance's load in the last 30 minutes. Answered by the node that gets it. The oldest sample is first.
    Load {
        /// The instance's name.
        name: String,
    } -> Vec<LoadSample>
        [role: Read, grant: Read, route: Get("/2/instances/{instance}/load", name),
         writes: false, destroys: false, secrets: None, paths: None, audit: ("load"), names: ByHandler,
         limits: limits::names([name])];
    /// Returns an instance's load in the last hour, day, week or year. Answered by the node that gets it.
    InstanceGraphs {
        /// The instance's name.
        name: String,
        /// The period, which ends now.
        #[serde(default)]
        period: Period,
    } -> Graphs
        [role: Read, grant: Read, route: Get("/2/instances/{instance}/graphs", name; period),
         writes: false, destroys: false, secrets: None, paths: None, audit: ("instance graphs"), names: ByHandler,
         limits: limits::names([name])];
    /// Returns a server's load in the last hour, day, week or year. Answered by the node that gets it.
    NodeGraphs {
        /// The node's name.
        name: String,
        /// The period, which ends now.
        #[serde(default)]
        period: Period,
    } -> Graphs
        [role: Read, route: Get("/2/nodes/{node}/graphs", name; period),
         writes: false, destroys: false, secrets: None, paths: None, audit: ("node graphs"), names: ByHandler,
         limits: limits::names([name])];
    /// Returns an instance's own events, and who caused them.
    InstanceHistory {
        /// The instance's name.
        name: String,
    } -> crate::timeline::TimelineReport
        [role: Read, grant: Read, route: Get("/2/instances/{instance}/history", name), command: "instance history",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("instance history"), names: ByHandler,
         limits: limits::names([name])];
    /// Returns each instance's maximum takeover time.
    HaBound -> Vec<InstanceBound>
        [command: "ha bound",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("ha bound"), names: None, limits: Ok(())];
    /// Returns the schedule and the results of drills.
    Drills -> DrillReport
        [role: Read, route: Get("/2/drills"), command: "drill list",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("drill list"), names: None,
         limits: Ok(())];
    /// Returns the settings of ACME, and the certificate that was obtained with them.
    Certificate -> crate::certificate::CertificateReport
        [role: Read, route: Get("/2/certificate"), command: "certificate info",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("certificate info"), names: None,
         limits: Ok(())];
    /// Replaces the settings of ACME, and returns the job that orders a certificate; an empty secret is kept.
    SetCertificate(settings: Box<model::certificate::AcmeSettings>) -> JobId
        [role: Root, route: Put("/2/certificate"), command: "certificate set", since: Some((Level::ACME, "ACME")),
         writes: true, destroys: false, secrets: Fields, paths: ByHandler,
         audit: ("certificate set ({})", settings.challenge.kind()), names: None, limits: Ok(())];
    /// Removes the settings of ACME, and the certificate.
    RemoveCertificate -> ()
        [role: Root, route: Delete("/2/certificate"), command: "certificate remove", since: Some((Level::ACME, "ACME")),
         writes: true, destroys: false, secrets: None, paths: None, audit: ("certificate remove"), names: None,
         limits: Ok(())];
    /// Lists the placement rules.
    Rules -> Vec<RuleReport>
        [role: Read, route: Get("/2/rules"), command: "rule list",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("rule list"), names: None, limits: Ok(())];
    /// Returns the moves that would balance the cluster.
    Balance(options: crate::balance::Options) -> BalanceReport
        [role: Read, route: Get("/2/balance"), command: "balance",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("balance"), names: None,
         limits: limits::balance(options)];
    /// Queues the default plan as one job; returns its ID, or null. The job has only the plan's migrations.
    ApplyBalance -> Option<JobId>
        [role: Admin, route: Post("/2/balance"), command: "balance",
         writes: true, destroys: false, secrets: None, paths: None, audit: ("balance --apply"), names: None,
         limits: Ok(())];
    /// Returns what would happen if each node died now.
    HaPlan {
        /// Node names; empty for all.
        #[serde(default)]
        names: Vec<String>,
    } -> Vec<NodePlan>
        [role: Read, route: Get("/2/ha/plan"), command: "ha plan",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("ha plan"), names: Nodes(names),
         limits: limits::patterns(names)];
    /// Returns the lease status of the nodes.
    HaStatus -> Vec<NodeLease>
        [command: "ha status",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("ha status"), names: None, limits: Ok(())];
    /// Sets a node's fence agent.
    HaFence {
        /// Name of the node.
        node: String,
        /// The fence agent; `None` removes it.
        fence: Option<Fence>,
    } -> ()
        [command: "ha fence",
         writes: true, destroys: false, secrets: Fields, paths: LocalOnly,
         audit: ("ha fence {node} {}", fence.as_ref().map_or("--none", |fence| fence.agent.as_str())),
         names: Nodes(std::slice::from_mut(node)), limits: limits::names([node])];
    /// Queries the power state through the fence agents, from each node that may become master.
    HaFenceTest {
        /// Node names; empty for all nodes that have a fence agent.
        names: Vec<String>,
    } -> Vec<FenceTest>
        [command: "ha fence-test",
         writes: true, destroys: false, secrets: None, paths: None, audit: ("ha fence-test"), names: Nodes(names),
         limits: limits::patterns(names)];
    /// Switches automatic failover; the body has on. Returns once all reachable nodes have applied the change.
    HaSwitch {
        /// Whether to enable it.
        on: bool,
    } -> ()
        [role: Root, route: Put("/2/ha/armed"), command: "ha arm",
         writes: true, destroys: false, secrets: None, paths: None,
         audit: ("ha {}", if *on { "arm" } else { "disarm" }), names: None, limits: Ok(())];
    /// Changes the settings of automatic failover; the body has grace_s and exempt_after. Returns the new settings.
    HaSet {
        /// See [`model::HaSettings::grace_s`].
        grace_s: Option<u32>,
        /// See [`model::HaSettings::exempt_after_s`].
        exempt_after: Option<ExemptAfter>,
    } -> model::HaSettings
        [role: Root, route: Put("/2/ha"), command: "ha set",
         writes: grace_s.is_some() || exempt_after.is_some(), destroys: false, secrets: None, paths: None,
         audit: ("ha set"), names: None, limits: Ok(())];
    /// The cluster's users, their tokens, and who changed them.
    Users -> UserReport
        [role: Read, command: "user list",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("user list"), names: None, limits: Ok(())];
    /// Changes a user of the remote API or one of the user's tokens. Only for root, except that users change their own
    /// sessions and TOTP.
    ChangeUser {
        /// The user's name.
        user: String,
        /// The change to make.
        change: UserChange,
    } -> ()
        [role: Admin, since: EXPIRY.filter(|_| change.has_expiry()),
         writes: true, destroys: false, secrets: Fields, paths: None, audit: ("{}", describe_change(user, change)),
         names: ByHandler, limits: Ok(())];
    /// Adds or modifies a user and sets the expiry, both or neither.
    ChangeUserWithExpiry {
        /// The user's name.
        user: String,
        /// The change to make first.
        change: UserChange,
        /// `None` for never.
        expires: Option<model::Timestamp>,
    } -> ()
        [role: Admin, since: EXPIRY,
         writes: true, destroys: false, secrets: Fields, paths: None,
         audit: ("{}{}", describe_change(user, change), until(*expires)), names: ByHandler, limits: Ok(())];
    /// Gives a user rights on instances; the body has role, instance or tag, console, expires and token. The request also
    /// revokes them. For whoever may change the user.
    ChangeGrant {
        /// The user's name.
        user: String,
        /// The change to make.
        grant: GrantChange<String>,
    } -> ()
        [role: Admin, route: Put("/2/users/{user}/grants", user), command: "user grant",
         since: EXPIRY.filter(|_| grant.expires.is_some()),
         writes: true, destroys: false, secrets: Fields, paths: None, audit: ("{}", describe_grant(user, grant)),
         names: ByHandler, limits: limits::grant(grant)];
    /// Lists the groups of users, with their members and grants.
    UserGroups -> Vec<UserGroupInfo>
        [role: Admin, route: Get("/2/user-groups"), command: "user-group list", since: USER_GROUPS,
         writes: false, destroys: false, secrets: None, paths: None, audit: ("user-group list"), names: None,
         limits: Ok(())];
    /// Adds a group of users. One with the role admin is for root and owners.
    AddUserGroup(it) -> ()
        [role: Admin, route: Post("/2/user-groups/{user_group}", name), command: "user-group add" with Args,
         since: USER_GROUPS,
         writes: true, destroys: false, secrets: None, paths: None, audit: ("{}", it.describe()), names: ByHandler,
         limits: Ok(())];
    /// Changes the role or the members of a group of users.
    ModifyUserGroup(it) -> ()
        [role: Admin, route: Put("/2/user-groups/{user_group}", name), command: "user-group modify" with Args,
         since: USER_GROUPS,
         writes: true, destroys: false, secrets: None, paths: None, audit: ("{}", it.describe()), names: ByHandler,
         limits: Ok(())];
    /// Removes a group of users. Its members stay.
    RemoveUserGroup(it) -> ()
        [role: Admin, route: Delete("/2/user-groups/{user_group}", name), command: "user-group remove" with Args,
         since: USER_GROUPS,
         writes: true, destroys: false, secrets: None, paths: None,
         audit: ("{}", user_groups::describe("remove", &it.name, &[], None)), names: ByHandler, limits: Ok(())];
    /// Gives a group of users rights on instances; the body has role, instance or tag, console and expires. The request
    /// also revokes them.
    ChangeGroupGrant {
        /// The group's name.
        name: String,
        /// The change to make.
        grant: GrantChange<String>,
    } -> ()
        [role: Admin, route: Put("/2/user-groups/{user_group}/grants", name), command: "user-group grant",
         since: USER_GROUPS,
         writes: true, destroys: false, secrets: None, paths: None, audit: ("{}", describe_group_grant(name, grant)),
         names: ByHandler, limits: limits::grant(grant)];
    /// Lists the directories through which users sign in.
    Directories -> Vec<DirectoryInfo>
        [role: Admin, route: Get("/2/directories"), command: "directory list", since: DIRECTORIES,
         writes: false, destroys: false, secrets: None, paths: None, audit: ("directory list"), names: None,
         limits: Ok(())];
    /// Changes the given settings of a directory, after trying them. With `no_replace` it adds one.
    SetDirectory(it) -> ()
        [role: Root, route: Put("/2/directories/{directory}", name), command: "directory modify", since: DIRECTORIES,
         writes: true, destroys: false, secrets: Fields, paths: ByHandler, audit: ("{}", it.describe()),
         names: ByHandler, limits: Ok(())];
    /// Removes a directory and its users.
    RemoveDirectory(it) -> ()
        [role: Root, route: Delete("/2/directories/{directory}", name), command: "directory remove", since: DIRECTORIES,
         writes: true, destroys: false, secrets: None, paths: None,
         audit: ("{}", directories::describe("remove", &it.name)), names: ByHandler, limits: Ok(())];
    /// Tries a directory, and returns what one of its users would get.
    TestDirectory(it) -> DirectoryTrial
        [role: Admin, route: Post("/2/directories/{directory}/test", name), command: "directory test" with Args,
         since: DIRECTORIES,
         writes: true, destroys: false, secrets: None, paths: None,
         audit: ("{}", directories::describe("test", &it.name)), names: ByHandler, limits: Ok(())];
    /// Adds the members of an LDAP directory's mapped groups as users, and returns their names.
    ImportDirectoryUsers(it) -> Vec<String>
        [role: Admin, route: Post("/2/directories/{directory}/import", name), command: "directory import" with Args,
         since: DIRECTORIES,
         writes: true, destroys: false, secrets: None, paths: None,
         audit: ("{}", directories::describe("import", &it.name)), names: ByHandler, limits: Ok(())];
    /// Asks a directory who is signing in, and stores the answer. The remote API then opens the session.
    DirectorySignIn {
        /// What the client has presented.
        step: SignInStep,
    } -> String
        [since: DIRECTORIES, writes: true, destroys: false, secrets: Fields, paths: None, audit: ("directory sign-in"),
         names: ByHandler, limits: Ok(())];
    /// Lists the instances on which grants give a login more than its cluster role does. Answered by the node that gets
    /// it, with or without a master.
    Rights {
        /// The login.
        grantee: Grantee,
    } -> Vec<crate::users::InstanceRights>
        [writes: false, destroys: false, secrets: None, paths: None, audit: ("rights"), names: None, limits: Ok(())];
    /// Looks up an instance among those that a login sees. Answered by the node that gets it, once that has every
    /// committed change.
    RightsOn {
        /// The login.
        grantee: Grantee,
        /// The instance's name.
        name: String,
    } -> crate::users::InstanceRights
        [writes: false, destroys: false, secrets: None, paths: None, audit: ("rights"), names: ByHandler,
         limits: limits::names([name])];
    /// Answers another request as far as a login's grants allow, and as if the instances that it can't see did not exist.
    Restricted {
        /// The login.
        grantee: Grantee,
        /// The request, which also determines the reply.
        inner: Box<Request>,
    } -> Value
        [writes: inner.changes(), destroys: inner.is_local_only(),
         secrets: Fields if inner.secrets() == RequestSecrets::Fields, paths: ByHandler,
         audit: ("{} (by a grant)", inner.describe()), names: ByHandler, limits: inner.check_limits()];
    /// Looks up a credential for a remote API login. It needs write access, because the reply has a password's hash.
    Credential {
        /// The identity that the client claims.
        claim: crate::users::Claim,
    } -> Option<crate::users::Credential>
        [writes: false, destroys: false, secrets: Reply, paths: None, audit: ("credential"), names: ByHandler,
         limits: Ok(())];
    /// Queues a job.
    Submit(job: super::Submit) -> JobId
        [role: Read, grant: Read,
         writes: true, destroys: false, secrets: Fields if has_secrets(job), paths: ByHandler,
         audit: ("submit {}", summaries(job)), names: Job(&mut job.ops), limits: limits::job(job)];
    /// Queues a dry run, which runs the job's checks and changes nothing.
    Try(job: super::Submit) -> JobId
        [role: Read, grant: Read,
         writes: true, destroys: false, secrets: Fields if has_secrets(job), paths: ByHandler,
         audit: ("try {}", summaries(job)), names: Job(&mut job.ops), limits: limits::job(job)];
    /// Says what a job would destroy, without queueing it.
    Preview(job: super::Submit) -> Option<crate::preview::Preview>
        [role: Read, grant: Read,
         writes: true, destroys: false, secrets: Fields if has_secrets(job), paths: ByHandler,
         audit: ("preview {}", summaries(job)), names: Job(&mut job.ops), limits: limits::job(job)];
    /// Long-polls a job: waits up to `wait` seconds for a log line after `after`, a status other than `status`, or the
    /// job's end. The reply's `ops[].log` has only the lines after `after`.
    Job {
        /// Job ID.
        id: JobId,
        /// Serial of the last line that the client has.
        after: u64,
        /// Last status that the client has seen.
        status: Option<JobStatus>,
        /// Maximum wait in seconds; 0 returns immediately.
        wait: u32,
    } -> JobReply
        [role: Read, grant: Read,
         writes: false, destroys: false, secrets: ByHandler, paths: None, audit: ("job {id}"), names: None,
         limits: Ok(())];
    /// Cancels a job that has not started.
    CancelJob {
        /// Job ID.
        id: JobId,
    } -> ()
        [role: Operate, grant: Operate, route: Delete("/2/jobs/{job}", id), command: "job cancel",
         writes: true, destroys: false, secrets: None, paths: None, audit: ("cancel job {id}"), names: None,
         limits: Ok(())];
    /// Aborts a running job, which then rolls back. That happens at its next long wait. A job that has not started is
    /// cancelled.
    KillJob {
        /// Job ID.
        id: JobId,
    } -> ()
        [role: Admin, route: Post("/2/jobs/{job}/kill", id), command: "job cancel",
         writes: true, destroys: false, secrets: None, paths: None, audit: ("kill job {id}"), names: None,
         limits: Ok(())];
    /// Archives a finished job.
    ArchiveJob {
        /// Job ID.
        id: JobId,
    } -> ()
        [command: "job archive",
         writes: true, destroys: false, secrets: None, paths: None, audit: ("archive job {id}"), names: None,
         limits: Ok(())];
    /// Runs a query.
    Query(query: super::Query) -> Table
        [role: Read, grant: Read,
         writes: false, destroys: false, secrets: ByHandler, paths: None,
         audit: ("query {}", format!("{:?}", query.what).to_lowercase()), names: Query(query),
         limits: limits::query(query)];
    /// What `gnt-cluster info` shows.
    ClusterInfo -> Tree
        [command: "cluster info",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("cluster info"), names: None,
         limits: Ok(())];
    /// Returns the cluster's settings under Ganeti's names, without secrets.
    ClusterSettings -> Value
        [role: Read,
         writes: false, destroys: false, secrets: None, paths: None, audit: ("cluster settings"), names: None,
         limits: Ok(())];
    /// What `gnt-node info` shows.
    NodeInfo {
        /// Node names; empty for all.
        names: Vec<String>,
    } -> Tree
        [command: "node info",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("node info"), names: Nodes(names),
         limits: limits::patterns(names)];
    /// What `gnt-instance info` shows.
    InstanceInfo {
        /// Instance names; empty for all.
        names: Vec<String>,
        /// Don't query the nodes for runtime state.
        is_static: bool,
    } -> Tree
        [command: "instance info",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("instance info"), names: Instances(names),
         limits: limits::patterns(names)];
    /// Returns the state of an instance's mirrored disks. They are sorted by instance and index.
    Disks {
        /// Instance names; empty for all.
        names: Vec<String>,
    } -> Vec<DiskReport>
        [role: Read, grant: Read, route: Get("/2/instances/{instance}/replicas", names), command: "disk status",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("disks"), names: Instances(names),
         limits: limits::patterns(names)];
    /// Returns the nodes' versions and the feature level. Answered by the node that gets it.
    UpgradeStatus -> crate::upgrade::UpgradeStatus
        [role: Read, route: Get("/2/upgrade"), command: "cluster upgrade",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("upgrade status"), names: None,
         limits: Ok(())];
    /// Collects a part of `cardume report`. Answered by the node that gets it, with or without a master. It needs write
    /// access, because daemon logs are only for root.
    Report {
        /// The node whose versions and log are wanted; `None` for the cluster's status and configuration.
        node: Option<String>,
    } -> ReportPart
        [command: "report",
         writes: false, destroys: false, secrets: Reply, paths: None, audit: ("report"), names: ByHandler,
         limits: limits::names(node)];
    /// Raises the feature level; the body has two lists (accept and keep). It tightens what older releases left open,
    /// and returns the job that replaces the CA, if that was accepted.
    UpgradeFinish(choices: crate::upgrade::Choices) -> Option<JobId>
        [role: Root, route: Post("/2/upgrade/finish"), command: "cluster upgrade",
         writes: true, destroys: false, secrets: None, paths: None,
         audit: ("upgrade finish{}", describe_choices(choices)), names: None, limits: Ok(())];

    /// Lists the alert targets and the silences.
    Alerts in Alert -> AlertReport
        [role: Read, route: Get("/2/alerts"), command: "alert list",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("alert list"), names: None, limits: Ok(())];
    /// Adds an alert target.
    AddAlertTarget(it) in Alert -> ()
        [role: Admin, route: Post("/2/alerts/targets"), command: "alert add",
         writes: true, destroys: false, secrets: Fields, paths: ByHandler,
         audit: ("alert add --{} {:.64}", it.channel.kind(), it.name), names: AlertTarget(&mut it.name),
         limits: limits::names([&it.name])];
    /// Returns an alert target's channel, without secrets.
    AlertChannel(it) in Alert -> model::alert::Channel
        [role: Root, route: Get("/2/alerts/targets/{target}", name),
         writes: false, destroys: false, secrets: None, paths: None, audit: ("alert list {:.64}", it.name),
         names: AlertTarget(&mut it.name), limits: limits::names([&it.name])];
    /// Changes an alert target's channel; an empty secret is kept.
    ModifyAlertTarget(it) in Alert -> ()
        [role: Root, route: Put("/2/alerts/targets/{target}", name), command: "alert modify",
         since: it.previous.as_ref().and(PREVIOUS), writes: true, destroys: false, secrets: Fields, paths: ByHandler,
         audit: ("alert modify --{} {:.64}", it.channel.kind(), it.name), names: AlertTarget(&mut it.name),
         limits: limits::names([&it.name])];
    /// Removes an alert target.
    RemoveAlertTarget(it) in Alert -> ()
        [role: Admin, route: Delete("/2/alerts/targets/{target}", name), command: "alert remove" with Args,
         writes: true, destroys: false, secrets: Fields, paths: None, audit: ("alert remove {:.64}", it.name),
         names: AlertTarget(&mut it.name), limits: limits::names([&it.name])];
    /// Sends a test message. Returns the name of the server that has delivered it. An error may quote the receiver.
    TestAlertTarget(it) in Alert -> String
        [role: Admin, route: Post("/2/alerts/targets/{target}/test", name; node), command: "alert test" with Args,
         writes: true, destroys: false, secrets: Fields, paths: None, audit: ("alert test {:.64}", it.name),
         names: AlertTarget(&mut it.name), limits: limits::names(it.node.iter().chain([&it.name]))];
    /// Sets a silence. One that has the same scope gets the new end.
    SetSilence(it) in Alert -> ()
        [role: Admin, route: Put("/2/alerts/silences"), command: "alert silence",
         writes: true, destroys: false, secrets: Fields, paths: None,
         audit: ("alert silence --for {} {}", it.duration_s, describe_scope(&it.scope)), names: Silence(&mut it.scope),
         limits: limits::scope(&it.scope)];
    /// Ends a silence.
    EndSilence(it) in Alert -> ()
        [role: Admin, route: Delete("/2/alerts/silences"), command: "alert silence",
         writes: true, destroys: false, secrets: Fields, paths: None,
         audit: ("alert silence --end {}", describe_scope(&it.scope)), names: Silence(&mut it.scope),
         limits: limits::scope(&it.scope)];

    /// Lists the backup targets, the schedules and each instance's last results.
    Backups in Backup -> BackupReport
        [role: Read, route: Get("/2/backups"), command: "backup status",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("backup status"), names: None,
         limits: Ok(())];
    /// Lists the projects. A member gets only the own ones, with the own instances.
    Projects -> Vec<crate::projects::ProjectInfo>
        [role: Admin, grant: Read, route: Get("/2/projects"), command: "project list",
         since: Some((Level::PROJECTS, "Listing projects")),
         writes: false, destroys: false, secrets: None, paths: None, audit: ("project list"), names: None,
         limits: Ok(())];
    /// Lists the last boot test of each instance, and when the next is due.
    BootTests -> Vec<crate::boot_test::BootTestInfo>
        [role: Read, grant: Read, route: Get("/2/backups/boot-tests"), command: "backup tests",
         since: Some((Level::BOOT_TESTS, "Listing boot tests")),
         writes: false, destroys: false, secrets: None, paths: None, audit: ("backup tests"), names: None,
         limits: Ok(())];
    /// Returns a picture of the screen at the end of an instance's last boot test.
    BootTestPicture {
        /// The instance's name.
        name: String,
    } -> crate::boot_test::BootTestPicture
        [role: Admin, grant: Read, route: Get("/2/instances/{instance}/boot-test-picture", name),
         command: "backup picture", since: Some((Level::BOOT_TESTS, "The picture of a boot test")),
         writes: false, destroys: false, secrets: None, paths: None, audit: ("backup picture"), names: ByHandler,
         limits: limits::names([name])];
    /// Lists the standby copies. They are sorted by name.
    StandbyCopies in Backup -> Vec<crate::standby::CopyInfo>
        [role: Read, route: Get("/2/standby"), command: "standby list",
         writes: false, destroys: false, secrets: None, paths: None, audit: ("standby list"), names: None,
         limits: Ok(())];
    /// Lists the backups on a target. The oldest is first.
    BackupHistory(it) in Backup -> Vec<BackupEntry>
        [role: Read, route: Get("/2/backups/targets/{target}/history", target; instance),
         command: "backup history" with Args,
         writes: false, destroys: false, secrets: None, paths: None, audit: ("backup history --target {:.64}", it.target),
         names: BackupTarget(&mut it.target), limits: limits::names(it.instance.iter().chain([&it.target]))];
    /// Adds a backup target. Its repository is created if there is none. This is not a job, so that no job holds the key.
    AddBackupTarget(it) in Backup -> AddedTarget
        [role: Admin, route: Post("/2/backups/targets"), command: "backup target add",
         writes: true, destroys: false, secrets: Fields, paths: ByHandler, audit: ("backup target add {:.64}", it.name),
         names: BackupTarget(&mut it.name), limits: limits::names([&it.name])];
    /// Restricts the access to a backup target, raises its minimum age, or limits its bandwidth. Only root may weaken
    /// its protection.
    ModifyBackupTarget(it) in Backup -> Protection
        [role: Admin, route: Put("/2/backups/targets/{target}/modify", name), command: "backup target modify",
         writes: true, destroys: false, secrets: Fields, paths: None,
         audit: ("backup target modify{} {:.64}", it.options(), it.name), names: BackupTarget(&mut it.name),
         limits: limits::names([&it.name])];
    /// Removes a backup target. Its repository is not changed.
    RemoveBackupTarget(it) in Backup -> ()
        [role: Admin, route: Delete("/2/backups/targets/{target}", name), command: "backup target remove" with Args,
         writes: true, destroys: false, secrets: Fields, paths: None, audit: ("backup target remove {:.64}", it.name),
         names: BackupTarget(&mut it.name), limits: limits::names([&it.name])];
    /// Keeps backups from being removed. Returns their whole IDs.
    ProtectBackups(it) in Backup -> BTreeSet<String>
        [role: Admin, route: Post("/2/backups/targets/{target}/protect", target), command: "backup protect" with Args,
         writes: true, destroys: false, secrets: Fields, paths: None,
         audit: ("backup protect --target {:.64} --id {:.200}", it.target, it.backup_ids.join(" --id ")),
         names: BackupTarget(&mut it.target), limits: limits::names(it.backup_ids.iter().chain([&it.target]))];
    /// Allows backups to be removed again. Returns their whole IDs.
    UnprotectBackups(it) in Backup -> BTreeSet<String>
        [role: Root, route: Post("/2/backups/targets/{target}/unprotect", target), command: "backup unprotect" with Args,
         writes: true, destroys: false, secrets: Fields, paths: None,
         audit: ("backup unprotect --target {:.64} --id {:.200}", it.target, it.backup_ids.join(" --id ")),
         names: BackupTarget(&mut it.target), limits: limits::names(it.backup_ids.iter().chain([&it.target]))];
    /// Describes where a target is and how to restore from it. The text has no secrets.
    RecoverySheet(it) in Backup -> String
        [role: Read, route: Get("/2/backups/targets/{target}/sheet", target), command: "backup target sheet" with Args,
         writes: false, destroys: false, secrets: None, paths: None, audit: ("backup target sheet {:.64}", it.target),
         names: BackupTarget(&mut it.target), limits: limits::names([&it.target])];
    /// Adds or replaces a backup schedule.
    SetSchedule(it) in Backup -> ()
        [role: Admin, route: Put("/2/backups/schedules/{schedule}", name), command: "backup schedule set" with Args,
         since: it.all.then_some((Level::WIDENED_SCHEDULES, "Widening a schedule to all instances"))
             .or(it.has_boot_tests().then_some((Level::BOOT_TESTS, "A schedule of boot tests"))),
         writes: true, destroys: false, secrets: Fields, paths: None,
         audit: ("backup schedule set --target {:.64} {:.64}", it.target, it.name), names: ByHandler,
         limits: limits::names(it.names())];
    /// Removes a backup schedule. Its backups stay.
    RemoveSchedule(it) in Backup -> ()
        [role: Admin, route: Delete("/2/backups/schedules/{schedule}", name), command: "backup schedule remove" with Args,
         writes: true, destroys: false, secrets: Fields, paths: None, audit: ("backup schedule remove {:.64}", it.name),
         names: Schedule(&mut it.name), limits: limits::names([&it.name])];
    /// Connects to another hypervisor's host over SSH, and lists its machines. This is not a job, so that only the memory
    /// of the node that receives it has the credential.
    ConnectImportHost(it) -> ImportHost
        [role: Admin, route: Post("/2/import-hosts"), command: "instance import", since: IMPORT_HOSTS,
         writes: true, destroys: false, secrets: Fields, paths: ByHandler, audit: ("import host connect {:.64}", it.host),
         names: None, limits: Ok(())];
    /// Lists the hosts to which the user is connected on this node, with their machines.
    ImportHosts -> Vec<ImportHost>
        [role: Admin, route: Get("/2/import-hosts"),
         writes: true, destroys: false, secrets: None, paths: None, audit: ("import hosts"), names: None, limits: Ok(())];
    /// Fetches the descriptor of a stopped machine, and returns its path on this node.
    FetchImportMachine(it) -> String
        [writes: true, destroys: false, secrets: None, paths: None, audit: ("import host fetch {:.64}", it.machine),
         names: None, limits: Ok(())];
    /// Closes the connection to a host as soon as no job reads from it.
    DisconnectImportHost(it) -> ()
        [role: Admin, route: Delete("/2/import-hosts/{connection}", connection),
         writes: true, destroys: false, secrets: None, paths: None,
         audit: ("import host disconnect {:.80}", it.connection), names: None, limits: Ok(())];
    /// Lists the drives of each server, with what is on them. This spins up those that are not in use.
    Drives -> Vec<crate::drives::ServerDrives>
        [role: Root, route: Get("/2/drives"), command: "drive list", since: Some((Level::DRIVES, "Listing drives")),
         writes: true, destroys: false, secrets: None, paths: None, audit: ("drive list"), names: None, limits: Ok(())];
    /// Lists the unmounted disks of each server. A server that is up but could not tell has `None`.
    UnmountedDisks in Setup -> BTreeMap<String, Option<Vec<UnmountedDisk>>>
        [role: Root, route: Get("/2/backups/disks"),
         writes: true, destroys: false, secrets: None, paths: None, audit: ("backup target disks"), names: None,
         limits: Ok(())];
    /// Asks an SFTP server for its host keys. The best is first.
    HostKeys(it) in Setup -> Vec<HostKey>
        [role: Root, route: Get("/2/backups/host-keys/{host}", host; port),
         writes: true, destroys: false, secrets: Fields, paths: ByHandler,
         audit: ("backup target host keys {:.64}", it.host), names: None, limits: limits::names([&it.host])];
    /// Returns a backup target's location, without secrets.
    TargetLocation(it) in Setup -> Location
        [role: Root, route: Get("/2/backups/targets/{target}/location", name),
         writes: true, destroys: false, secrets: None, paths: None, audit: ("backup target location {:.64}", it.name),
         names: BackupTarget(&mut it.name), limits: limits::names([&it.name])];
    /// Changes a backup target's location; empty secrets are kept.
    SetTargetLocation(it) in Setup -> AddedTarget
        [role: Root, route: Put("/2/backups/targets/{target}/location", name),
         since: it.previous.as_ref().and(PREVIOUS), writes: true, destroys: false, secrets: Fields, paths: ByHandler,
         audit: ("backup target set location {:.64}", it.name), names: BackupTarget(&mut it.name),
         limits: limits::names([&it.name])];
    /// Checks a copy of a backup target's key. The cluster records that the copy is right.
    CheckTargetKey(it) in Setup -> ()
        [role: Root, route: Post("/2/backups/targets/{target}/check-key", name), command: "backup target check-key",
         writes: true, destroys: false, secrets: Fields, paths: None, audit: ("backup target check-key {:.64}", it.name),
         names: BackupTarget(&mut it.name), limits: limits::names([&it.name])];
}

const IMPORT_HOSTS: Option<(Level, &str)> = Some((Level::IMPORT_HOSTS, "An import over SSH"));
const USER_GROUPS: Option<(Level, &str)> = Some((Level::USER_GROUPS, "A group of users"));
const EXPIRY: Option<(Level, &str)> = Some((Level::USER_GROUPS, "An expiry time"));
const DIRECTORIES: Option<(Level, &str)> = Some((Level::DIRECTORIES, "A directory"));
const PREVIOUS: Option<(Level, &str)> = Some((Level::CONDITIONAL_EDITS, "'previous'"));

const CONFIG_FILES: Option<(Level, &str)> = Some((Level::CONFIG_FILES, "A configuration file"));

fn summaries(job: &super::Submit) -> String {
    Vec::from_iter(job.ops.iter().map(Opcode::summary)).join(", ")
}

fn has_secrets(job: &super::Submit) -> bool {
    job.ops.iter().any(|op| matches!(op.definition().secrets, Secrets::Parameters | Secrets::All))
}

fn describe_recovery(off: &[String], commit: bool) -> String {
    let action = if commit { "recover" } else { "check recovery" };
    if off.is_empty() { action.into() } else { format!("{action} without {}", off.join(", ")) }
}

fn describe_choices(choices: &crate::upgrade::Choices) -> String {
    let options = [("accept", &choices.accept), ("keep", &choices.keep)];
    options.iter().flat_map(|(option, names)| names.iter().map(move |name| format!(" --{option} {name}"))).collect()
}

/// See [`describe_change`].
fn describe_grant(user: &str, grant: &GrantChange<String>) -> String {
    let is_valid = model::user::check_name("user", user).and(grant.check()).is_ok();
    if is_valid { format!("user {user}: {grant}{}", until(grant.expires)) } else { "user: a malformed grant".into() }
}

fn describe_group_grant(group: &str, grant: &GrantChange<String>) -> String {
    let is_valid = model::user_group::check_name(group).and(grant.check()).is_ok();
    if is_valid {
        format!("user-group {group}: {grant}{}", until(grant.expires))
    } else {
        "user-group: a malformed grant".into()
    }
}

fn until(expires: Option<model::Timestamp>) -> String {
    expires.map(|at| format!(" until {}", crate::expiry::text(at))).unwrap_or_default()
}

/// A malformed name is left out, since it may be a secret that was typed in the wrong place.
fn describe_change(user: &str, change: &UserChange) -> String {
    match change {
        _ if change.check(user).is_err() => "user: a malformed change".into(),
        UserChange::SetExpiry(expires @ Some(_)) => format!("user {user}: valid{}", until(*expires)),
        _ => format!("user {user}: {change}"),
    }
}
