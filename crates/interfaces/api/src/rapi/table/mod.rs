//! The endpoint table of the remote API: each method and path, its required role and its action. The routes, the
//! reference page and the OpenAPI document are generated from it.
//!
//! An opcode's route comes from its row in the opcode table. The modules here list a job only if its endpoint has more
//! than the row says: other names for parameters, query arguments, another shape, or a second route. Likewise,
//! `requests` has the routes of the table of requests.

mod backups;
mod cluster;
mod events;
mod firewall;
mod granted;
mod groups;
mod images;
mod instances;
mod nodes;
mod pools;
mod requests;
#[cfg(test)]
mod roles;
mod services;
mod snapshots;
mod web;

use std::sync::LazyLock;

use protocol::op::{Access, OpId};
pub use protocol::operation::Method;
use protocol::operation::Route;
use serde_json::{Map, Value};

pub use self::granted::Granted;
use super::problem::Problem;
use super::users::Role;

/// The parameters of an opcode, by name.
pub type Parameters = Map<String, Value>;

/// A job's opcodes with their parameters. `None` stands for the operation's own opcode.
pub type Steps = Vec<(Option<&'static str>, Parameters)>;

/// The type of a query argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `0` or `1`.
    Flag,
    /// A string.
    Text,
    /// Comma-separated strings.
    List,
    /// Comma-separated numbers.
    Numbers,
    /// A string argument that can be repeated.
    Repeated,
}

/// A query argument.
#[derive(Clone, Copy, Debug)]
pub struct Argument {
    /// Its name in the URL.
    pub name: &'static str,
    /// The opcode parameter that it sets.
    pub parameter: &'static str,
    pub kind: Kind,
}

/// Defines an argument with the same name as its parameter.
const fn argument(name: &'static str, kind: Kind) -> Argument {
    Argument { name, parameter: name, kind }
}

/// Describes how a request is converted to a job.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The opcode, such as `OP_INSTANCE_STARTUP`.
    pub opcode: OpId,
    /// The parameters that the path's placeholders set, in order.
    pub path: &'static [&'static str],
    /// Parameters with constant values.
    pub fixed: &'static [(&'static str, &'static str)],
    /// Pairs of a name in the body and the corresponding name in the opcode.
    pub renamed: &'static [(&'static str, &'static str)],
    /// Converts the body to parameters.
    pub read: fn(Value) -> Result<Parameters, Problem>,
    /// Converts the merged parameters to the job's opcodes.
    pub shape: fn(Parameters) -> Result<Steps, Problem>,
    /// Whether to return the job's result instead of its ID, because Ganeti performs this operation without a job.
    pub awaited: bool,
}

/// Returns the route in an opcode's row. A table that names an opcode without one does not compile.
const fn route(opcode: OpId) -> Route {
    match opcode.definition().route {
        Some(route) => route,
        None => panic!("the opcode's row has no route"),
    }
}

/// Defines an operation that passes its parameters unchanged.
const fn op(opcode: OpId) -> Operation {
    Operation {
        opcode,
        path: route(opcode).parameters,
        fixed: &[],
        renamed: &[],
        read: super::shapes::object,
        shape: super::shapes::single_opcode,
        awaited: false,
    }
}

impl Operation {
    const fn on(self, path: &'static [&'static str]) -> Self {
        Self { path, ..self }
    }

    const fn fixed(self, fixed: &'static [(&'static str, &'static str)]) -> Self {
        Self { fixed, ..self }
    }

    const fn renamed(self, renamed: &'static [(&'static str, &'static str)]) -> Self {
        Self { renamed, ..self }
    }

    const fn read(self, read: fn(Value) -> Result<Parameters, Problem>) -> Self {
        Self { read, ..self }
    }

    const fn shape(self, shape: fn(Parameters) -> Result<Steps, Problem>) -> Self {
        Self { shape, ..self }
    }

    const fn awaited(self) -> Self {
        Self { awaited: true, ..self }
    }
}

/// A kind of object that can be listed.
#[derive(Clone, Copy, Debug)]
pub struct Collection {
    /// The resource name in queries.
    pub resource: &'static str,
    /// The name of this kind of object in messages.
    pub kind: &'static str,
    /// The collection's path.
    pub path: &'static str,
    /// The field that identifies an object.
    pub key: &'static str,
    /// The name of that field in a non-bulk listing.
    pub id: &'static str,
    /// The fields reported for each object. Those that Cardume does not have are `null`.
    pub fields: &'static [&'static str],
}

/// What an endpoint does.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Returns `null`.
    Nothing,
    /// Returns the API version.
    Version,
    /// Returns the names of the optional API features.
    Features,
    /// Returns the OpenAPI document.
    OpenApi,
    /// Returns the cluster's settings.
    Info,
    /// Lists operating systems with their variants.
    OperatingSystems,
    ClusterTags,
    List(&'static Collection),
    /// Returns one object of a collection.
    Show(&'static Collection),
    /// Returns an object's tags.
    Tags(&'static Collection),
    NodeRole,
    /// Returns how to reach an instance's console.
    Console,
    /// Lists an instance's snapshots.
    Snapshots,
    Job,
    /// Waits for a job to change.
    WaitForJob,
    CancelJob,
    /// Runs a query.
    Query,
    /// Returns field definitions.
    QueryFields,
    /// Returns a page of the event log.
    Events,
    /// Follows the event log.
    EventStream,
    /// Returns the availability of one instance or of all.
    Uptime,
    /// Sends the request of a row, and returns the reply.
    Request(requests::Binding),
    /// Likewise, for a body that is not the row's. The function gets the path's placeholder and the query arguments too.
    Call(protocol::wire::RequestId, fn(&str, Parameters, Value) -> Result<protocol::wire::Request, Problem>),
    /// Concerns the caller's login.
    Session(super::sessions::SessionAction),
    /// Opens a console.
    WebSocket(super::consoles::ConsoleKind),
    /// Adds the body to the library as the image in the path, or else plans the import of the machine in it.
    Upload,
    /// Reads the files in a backup.
    BackupFiles {
        /// Whether it returns a file's data instead of a listing.
        extract: bool,
    },
    /// Submits a job.
    Submit(Operation),
}

/// One method on one path.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint {
    /// The HTTP method.
    pub method: Method,
    /// The path, with placeholders in braces.
    pub path: &'static str,
    /// The minimum role required.
    pub role: Role,
    /// A one-line description, for the documentation.
    pub summary: &'static str,
    pub action: Action,
    /// The accepted query arguments.
    pub arguments: &'static [Argument],
    /// What opens it to a user without its role; `None` if nothing does.
    pub granted: Option<Granted>,
}

const fn endpoint(method: Method, path: &'static str, role: Role, summary: &'static str, action: Action) -> Endpoint {
    Endpoint { method, path, role, summary, action, arguments: &[], granted: None }
}

/// Defines a read-only `GET` endpoint.
const fn get(path: &'static str, summary: &'static str, action: Action) -> Endpoint {
    endpoint(Method::Get, path, Role::Read, summary, action)
}

/// Returns the role that has an access.
const fn role(access: Access) -> Role {
    match access {
        Access::Read => Role::Read,
        Access::Operate => Role::Operate,
        Access::Admin => Role::Admin,
        Access::Root => Role::Owner,
    }
}

/// Defines the endpoint that submits a job, with the route, role, summary and grant in its opcode's row.
const fn job(operation: Operation) -> Endpoint {
    let (row, Route { method, path, .. }) = (operation.opcode.definition(), route(operation.opcode));
    let job = endpoint(method, path, role(row.route_access), row.summary(), Action::Submit(operation));
    match operation.opcode.granted_role() {
        Some(role) => job.granting(Granted::Role(role)),
        None => job,
    }
}

/// Defines an endpoint that adds or removes the tags named in the URL.
const fn change_tags(
    opcode: OpId,
    object: &'static [&'static str],
    kind: &'static [(&'static str, &'static str)],
) -> Endpoint {
    const TAGS: &[Argument] = &[Argument { name: "tag", parameter: "tags", kind: Kind::Repeated }];
    job(op(opcode).on(object).fixed(kind).read(super::shapes::ignored)).with(TAGS)
}

impl Endpoint {
    const fn with(self, arguments: &'static [Argument]) -> Self {
        Self { arguments, ..self }
    }

    /// Makes it a second route of its opcode.
    const fn at(self, method: Method, path: &'static str) -> Self {
        Self { method, path, ..self }
    }

    /// Replaces the summary, for a route that does more or less than its opcode.
    const fn described(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    const fn granting(self, granted: Granted) -> Self {
        Self { granted: Some(granted), ..self }
    }

    const fn for_anyone(self) -> Self {
        Self { role: Role::Anyone, ..self }
    }

    /// Returns the opcode that the endpoint submits, if any.
    pub fn opcode(&self) -> Option<&'static str> {
        match &self.action {
            Action::Submit(operation) => Some(operation.opcode.as_str()),
            _ => None,
        }
    }

    /// Returns whether a request's parameters can be in the body.
    pub fn has_body(&self) -> bool {
        matches!(self.method, Method::Put | Method::Post)
    }

    /// Returns the names of the path's placeholders.
    pub fn placeholders(&self) -> impl Iterator<Item = &'static str> {
        self.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
    }
}

/// Returns all endpoints, ordered by path and method.
pub fn all() -> impl Iterator<Item = &'static Endpoint> {
    static ALL: LazyLock<Vec<Endpoint>> = LazyLock::new(|| {
        let mut all = LISTED.concat();
        all.extend(requests::endpoints());
        let key = |endpoint: &Endpoint| (endpoint.opcode(), endpoint.method, endpoint.path);
        for row in OpId::ALL.iter().filter(|id| id.definition().route.is_some()).map(|id| job(op(*id))) {
            if !all.iter().any(|listed| key(listed) == key(&row)) {
                all.push(row);
            }
        }
        all.sort_by(|a, b| a.path.split('/').cmp(b.path.split('/')).then(a.method.cmp(&b.method)));
        all
    });
    ALL.iter()
}

const LISTED: &[&[Endpoint]] = &[
    backups::ALL,
    cluster::ALL,
    events::ALL,
    firewall::ALL,
    groups::ALL,
    images::ALL,
    instances::ALL,
    nodes::ALL,
    pools::ALL,
    services::ALL,
    snapshots::ALL,
    web::ALL,
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn no_two_endpoints_have_one_route() {
        let distinct = BTreeSet::from_iter(all().map(|endpoint| (endpoint.path, endpoint.method)));
        assert_eq!(all().count(), distinct.len(), "duplicate endpoint");
    }

    #[test]
    fn each_part_of_a_path_has_its_parameter() {
        for endpoint in all() {
            if let Action::Submit(operation) = &endpoint.action {
                assert_eq!(operation.path.len(), endpoint.placeholders().count(), "{}", endpoint.path);
            }
            assert!(endpoint.summary.ends_with(|c: char| c.is_alphanumeric() || c == ')'), "{}", endpoint.summary);
        }
    }

    #[test]
    fn read_only_endpoints_change_nothing() {
        for endpoint in all().filter(|endpoint| endpoint.role < Role::Operate) {
            let asks = endpoint.method == Method::Get || endpoint.path == "/2/query/{resource}";
            // Users sign in and out, whatever their role.
            let asks = asks || matches!(endpoint.action, Action::Session(_));
            assert!(asks, "{} {}", endpoint.method.as_str(), endpoint.path);
            let harmless = ["OP_NODE_QUERY_STORAGE", "OP_INSTANCE_QUERY_DATA"];
            assert!(endpoint.opcode().is_none_or(|opcode| harmless.contains(&opcode)), "{}", endpoint.path);
        }
    }
}
