//! What the remote API has: each path and method, who may use it, and what it does. The routes, the page for people and the
//! OpenAPI document are made of this table.

mod cluster;
mod groups;
mod instances;
mod nodes;

use serde_json::{Map, Value};

use super::problem::Problem;
use super::users::Role;

/// Parameters of an opcode, by name.
pub type Parameters = Map<String, Value>;

/// Opcodes with their parameters; `None` is the operation's own.
pub type Steps = Vec<(Option<&'static str>, Parameters)>;

/// A method of HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    /// Asks.
    Get,
    /// Changes, or asks with a body.
    Put,
    /// Makes, or has something done.
    Post,
    /// Takes away.
    Delete,
}

impl Method {
    /// As it stands in a request.
    pub fn word(self) -> &'static str {
        match self {
            Method::Get => "GET",
            Method::Put => "PUT",
            Method::Post => "POST",
            Method::Delete => "DELETE",
        }
    }
}

/// How an argument in the URL is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `0` or `1`.
    Flag,
    /// Text.
    Text,
    /// Texts, separated by commas.
    List,
    /// Numbers, separated by commas.
    Numbers,
    /// Texts: the argument can be there several times.
    Repeated,
}

/// An argument in the URL.
#[derive(Clone, Copy, Debug)]
pub struct Argument {
    /// Its name there.
    pub name: &'static str,
    /// The parameter that it becomes.
    pub parameter: &'static str,
    /// How it is read.
    pub kind: Kind,
}

/// An argument that is called like the parameter.
const fn argument(name: &'static str, kind: Kind) -> Argument {
    Argument { name, parameter: name, kind }
}

/// What is submitted as a job.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The opcode, `OP_INSTANCE_STARTUP`.
    pub opcode: &'static str,
    /// The parameters that the parts of the path in braces become, in their order.
    pub path: &'static [&'static str],
    /// Parameters that are always the same.
    pub fixed: &'static [(&'static str, &'static str)],
    /// Names in the body that are others in the opcode.
    pub renamed: &'static [(&'static str, &'static str)],
    /// Reads the body.
    pub read: fn(Value) -> Result<Parameters, Problem>,
    /// Makes the parameters those of the opcodes that are to be done.
    pub shape: fn(Parameters) -> Result<Steps, Problem>,
    /// The answer is what the job results in, not its number: Ganeti needs no job for it.
    pub awaited: bool,
}

/// An operation that takes its parameters as they come.
const fn op(opcode: &'static str) -> Operation {
    Operation {
        opcode,
        path: &[],
        fixed: &[],
        renamed: &[],
        read: super::shapes::object,
        shape: super::shapes::one,
        awaited: false,
    }
}

impl Operation {
    const fn on(mut self, path: &'static [&'static str]) -> Self {
        self.path = path;
        self
    }

    const fn fixed(mut self, fixed: &'static [(&'static str, &'static str)]) -> Self {
        self.fixed = fixed;
        self
    }

    const fn renamed(mut self, renamed: &'static [(&'static str, &'static str)]) -> Self {
        self.renamed = renamed;
        self
    }

    const fn read(mut self, read: fn(Value) -> Result<Parameters, Problem>) -> Self {
        self.read = read;
        self
    }

    const fn shape(mut self, shape: fn(Parameters) -> Result<Steps, Problem>) -> Self {
        self.shape = shape;
        self
    }

    const fn awaited(mut self) -> Self {
        self.awaited = true;
        self
    }
}

/// A kind of object that can be listed.
#[derive(Clone, Copy, Debug)]
pub struct Collection {
    /// Its name in queries.
    pub resource: &'static str,
    /// What one is called in messages.
    pub kind: &'static str,
    /// Where they are.
    pub path: &'static str,
    /// The column by which one is named.
    pub key: &'static str,
    /// What that is called in the short list.
    pub id: &'static str,
    /// What is told of each. Columns that Cardume does not have are `null`.
    pub fields: &'static [&'static str],
}

/// What is done with a request.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Nothing; the answer is `null`.
    Nothing,
    /// The version of this API.
    Version,
    /// Names of what this API has beyond the oldest.
    Features,
    /// The OpenAPI document.
    OpenApi,
    /// What is set for the cluster.
    Info,
    /// Operating systems with their variants.
    Systems,
    /// The cluster's tags.
    ClusterTags,
    /// All objects of a kind.
    List(&'static Collection),
    /// One of them.
    Show(&'static Collection),
    /// Its tags.
    Tags(&'static Collection),
    /// A node's role.
    NodeRole,
    /// How to get to an instance's console.
    Console,
    /// A job.
    Job,
    /// News of a job.
    JobNews,
    /// Cancels a job.
    CancelJob,
    /// A table.
    Query,
    /// The columns of a table.
    QueryFields,
    /// Submits a job.
    Submit(Operation),
}

/// A method of a path.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint {
    /// The method.
    pub method: Method,
    /// The path, with names in braces.
    pub path: &'static str,
    /// Who may use it.
    pub role: Role,
    /// What it does, for people.
    pub does: &'static str,
    /// What is done.
    pub action: Action,
    /// What may stand in the URL.
    pub arguments: &'static [Argument],
}

const fn endpoint(method: Method, path: &'static str, role: Role, does: &'static str, action: Action) -> Endpoint {
    Endpoint { method, path, role, does, action, arguments: &[] }
}

/// Something that is asked.
const fn get(path: &'static str, does: &'static str, action: Action) -> Endpoint {
    endpoint(Method::Get, path, Role::Read, does, action)
}

/// Something that is done by a job.
const fn job(method: Method, path: &'static str, role: Role, does: &'static str, operation: Operation) -> Endpoint {
    endpoint(method, path, role, does, Action::Submit(operation))
}

impl Endpoint {
    const fn with(mut self, arguments: &'static [Argument]) -> Self {
        self.arguments = arguments;
        self
    }

    const fn for_anyone(mut self) -> Self {
        self.role = Role::Anyone;
        self
    }

    /// The opcode that it submits.
    pub fn opcode(&self) -> Option<&'static str> {
        match &self.action {
            Action::Submit(operation) => Some(operation.opcode),
            _ => None,
        }
    }

    /// Names of the parts of its path that are in braces.
    pub fn places(&self) -> impl Iterator<Item = &'static str> {
        self.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
    }
}

/// All of them, by subject.
pub fn all() -> impl Iterator<Item = &'static Endpoint> {
    [cluster::ALL, nodes::ALL, instances::ALL, groups::ALL].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Paths and methods that Ganeti has, and we have one more.
    #[test]
    fn it_is_as_large_as_ganetis() {
        let ours = "/2/openapi.json";
        let methods: BTreeSet<_> = all().filter(|it| it.path != ours).map(|it| (it.path, it.method)).collect();
        let paths: BTreeSet<_> = methods.iter().map(|(path, _)| path).collect();
        assert_eq!((paths.len(), methods.len()), (61, 83));
        assert_eq!(all().count(), 84, "duplicate endpoint");
    }

    #[test]
    fn each_part_of_a_path_has_its_parameter() {
        for endpoint in all() {
            if let Action::Submit(operation) = &endpoint.action {
                assert_eq!(operation.path.len(), endpoint.places().count(), "{}", endpoint.path);
                assert!(operation.opcode.starts_with("OP_"), "{}", endpoint.path);
            }
            assert!(endpoint.does.ends_with(|c: char| c.is_alphanumeric() || c == ')'), "{}", endpoint.does);
        }
    }

    #[test]
    fn who_may_only_look_can_change_nothing() {
        for endpoint in all().filter(|endpoint| endpoint.role < Role::Operate) {
            let asks = endpoint.method == Method::Get || endpoint.path == "/2/query/{resource}";
            assert!(asks, "{} {}", endpoint.method.word(), endpoint.path);
            let harmless = ["OP_NODE_QUERY_STORAGE", "OP_INSTANCE_QUERY_DATA"];
            assert!(endpoint.opcode().is_none_or(|opcode| harmless.contains(&opcode)), "{}", endpoint.path);
        }
    }
}
