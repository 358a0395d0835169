//! The columns of the table of requests, and the macro that turns it into code.

use model::alert::Scope;
use model::user::UserRole;
use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{Query, Request, RequestId};
use crate::handle::{Answer, to_answer};
use crate::op::Access;
use crate::operation::{Command, Route};
use crate::{Failure, Opcode};

/// One kind of [`Request`], with the type of its reply.
pub trait ApiRequest: Into<Request> {
    const ID: RequestId;

    /// What the daemon answers.
    type Reply: Serialize + DeserializeOwned;

    /// Serializes the reply.
    fn answer(reply: &Self::Reply) -> Result<Answer, Failure> {
        to_answer(reply)
    }

    /// Parses the reply. Each row has its own body, so that its parser is compiled here and not in every client.
    fn parse_reply(json: &[u8]) -> serde_json::Result<Self::Reply>;
}

impl Request {
    /// Parses a request. The parser is large, and the crates above reuse the one that this compiles.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(json)
    }

    /// Serializes the request; see [`Self::from_json`].
    pub fn to_json(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(self)
    }
}

/// The columns of a row that do not depend on the parameters' values.
#[derive(Clone, Copy, Debug)]
pub struct RequestDefinition {
    pub(super) documentation: &'static str,
    /// Who may send it through the remote API without a grant.
    pub access: Access,
    /// The least role that a grant needs for it; `None` if no grant suffices.
    pub grant: Option<UserRole>,
    pub route: Option<Route>,
    /// Present with a route.
    pub reader: Option<Reader>,
    /// Returns the schema of the reply. Present with a route.
    pub reply: Option<fn(&mut SchemaGenerator) -> Schema>,
    pub command: Option<Command>,
    /// Where it can have secrets.
    pub secrets: RequestSecrets,
    pub(super) parameters: Option<fn(SchemaGenerator) -> Schema>,
}

impl RequestDefinition {
    /// Returns the first sentence of the row's documentation, without the full stop.
    pub fn summary(&self) -> &'static str {
        let text = self.documentation.trim().trim_end_matches('.');
        text.split_once(". ").map_or(text, |(first, _)| first)
    }

    /// Returns the OpenAPI schema of the parameters, if they have a struct outside the table or are a body.
    pub fn schema(&self) -> Option<Value> {
        let settings = SchemaSettings::openapi3().with(|settings| {
            settings.inline_subschemas = true;
            settings.meta_schema = None;
        });
        self.parameters.map(|schema| schema(settings.into_generator()).to_value())
    }
}

/// How the remote API gets a request's parameters.
#[derive(Clone, Copy, Debug)]
pub struct Reader {
    /// The parameters that are query arguments.
    pub query: &'static [&'static str],
    /// Builds the request from all of its parameters. The error may quote their values.
    pub read: fn(Map<String, Value>) -> serde_json::Result<Request>,
}

pub(super) fn read<R: ApiRequest + DeserializeOwned>(parameters: Map<String, Value>) -> serde_json::Result<Request> {
    // Serde reads a struct without fields only from null.
    let unit = R::deserialize(Value::Null).ok().filter(|_| parameters.is_empty());
    unit.map_or_else(|| R::deserialize(Value::Object(parameters)), Ok).map(Into::into)
}

/// The names in a request, which the master replaces by the stored ones.
#[derive(Debug)]
pub enum RequestNames<'a> {
    /// It names no object.
    None,
    /// The request's handler looks them up itself.
    ByHandler,
    /// Names of instances.
    Instances(&'a mut [String]),
    /// Names of nodes.
    Nodes(&'a mut [String]),
    /// Those of the objects that a query lists.
    Query(&'a mut Query),
    /// Those that the opcode table declares.
    Job(&'a mut [Opcode]),
    AlertTarget(&'a mut String),
    /// Those of the target and the object of a silence.
    Silence(&'a mut Scope),
    BackupTarget(&'a mut String),
    Schedule(&'a mut String),
}

/// Where a request has secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestSecrets {
    /// Nowhere.
    None,
    /// In its fields. An error may quote one that was typed in the wrong place, so the audit log omits its text.
    Fields,
    /// In its reply, so it needs write access.
    Reply,
    /// In what it reads. The request's handler redacts them for the user.
    ByHandler,
}

/// Whether a request can name files, programs or servers.
#[derive(PartialEq, Eq)]
pub(super) enum RequestPaths {
    None,
    /// Nothing checks them, so the remote API may not send it.
    LocalOnly,
    /// The request's handler, or its job, checks them against the allowed paths.
    ByHandler,
}

/// Expands to its first argument: an optional column if it is present, and else the default that follows it.
macro_rules! first {
    ($first:expr $(, $rest:expr)*) => {
        $first
    };
}

/// Expands to the type in a row's parentheses. Where the row gives none, that is the struct with the row's name.
macro_rules! parameters {
    ($name:ident $value:ident) => {
        $name
    };
    ($name:ident $value:ident $inner:ty) => {
        $inner
    };
}

/// Defines the struct of a row, unless it is defined outside the table, and gives it the constant `SCHEMA`. The input
/// begins with the method of the row's route.
macro_rules! parameter_struct {
    ([$($method:ident)?] $(#[doc = $doc:literal])+ $name:ident($value:ident)) => {
        impl From<$name> for Request {
            fn from(parameters: $name) -> Self {
                Self::$name(parameters)
            }
        }

        impl $name {
            const SCHEMA: Option<fn(SchemaGenerator) -> Schema> = Some(SchemaGenerator::into_root_schema_for::<Self>);
        }
    };
    ([Put] $($row:tt)+) => {
        parameter_struct!({ Some(SchemaGenerator::into_root_schema_for::<Self>), schemars::JsonSchema } $($row)+);
    };
    ([Post] $($row:tt)+) => {
        parameter_struct!([Put] $($row)+);
    };
    ([$($method:ident)?] $($row:tt)+) => {
        parameter_struct!({ None } $($row)+);
    };
    (
        { $schema:expr $(, $derive:path)? }
        $(#[doc = $doc:literal])+ $name:ident $(($value:ident: $inner:ty))? $({ $($fields:tt)+ })?
    ) => {
        crate::variant::variant_struct!(
            Request,
            $(#[doc = $doc])+
            #[derive(serde::Serialize, serde::Deserialize $(, $derive)?)]
            #[serde(deny_unknown_fields)]
            $name $(($inner))? $({ $($fields)+ })?
        );

        impl $name {
            const SCHEMA: Option<fn(SchemaGenerator) -> Schema> = $schema;
        }
    };
}

/// Generates `Request`, `RequestId`, and for each row an implementation of [`ApiRequest`]. The module `requests`
/// describes the input.
macro_rules! requests {
    ($(
        $(#[doc = $doc:literal])+
        $name:ident
        $(($value:ident $(: $inner:ty)?))?
        $({ $($(#[doc = $field_doc:literal])+ $(#[serde($default:ident)])? $field:ident: $type:ty,)+ })?
        $(in $envelope:ident)?
        -> $reply:ty [
            $(role: $role:ident,)?
            $(grant: $grant:ident,)?
            $(route: $method:ident($path:literal $(, $parameter:ident)* $(; $argument:ident)*),)?
            $(command: $words:literal $(with $options:ident)?,)?
            $(since: $since:expr,)?
            writes: $writes:expr,
            destroys: $destroys:expr,
            secrets: $secrets:ident $(if $has_secrets:expr)?,
            paths: $paths:ident,
            audit: ($($audit:tt)+),
            names: $names:ident $(($named:expr))?,
            limits: $limits:expr
        ];
    )*) => {
        #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(from = "Wire", into = "Wire")]
        pub enum Request {$(
            $(#[doc = $doc])+
            $name $((parameters!($name $value $($inner)?)))? $({ $($(#[doc = $field_doc])+ $field: $type,)+ })?,
        )*}

        /// A request's JSON. The rows that are in an envelope have no `call` of their own.
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(tag = "call", rename_all = "snake_case", rename = "Request")]
        enum Wire {
            $(
                $(#[doc = stringify!($envelope)] #[serde(skip)])?
                $name $((parameters!($name $value $($inner)?)))? $({ $($field: $type,)+ })?,
            )*
            Alert { request: nested::Alert },
            Backup { request: nested::Backup },
        }

        impl From<Request> for Wire {
            fn from(request: Request) -> Self {
                let alert = nested::Alert::of(&request).map(|request| Self::Alert { request });
                let backup = nested::Backup::of(&request).map(|request| Self::Backup { request });
                alert.or(backup).unwrap_or(match request {$(
                    Request::$name $(($value))? $({ $($field),+ })? => Self::$name $(($value))? $({ $($field),+ })?,
                )*})
            }
        }

        impl From<Wire> for Request {
            fn from(wire: Wire) -> Self {
                match wire {
                    $(Wire::$name $(($value))? $({ $($field),+ })? => Self::$name $(($value))? $({ $($field),+ })?,)*
                    Wire::Alert { request } => request.into(),
                    Wire::Backup { request } => request.into(),
                }
            }
        }

        /// A row of the table.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum RequestId {
            $($name,)*
        }

        impl RequestId {
            pub const ALL: &[Self] = &[$(Self::$name),*];

            pub const fn definition(self) -> &'static RequestDefinition {
                match self {$(
                    Self::$name => &const { RequestDefinition {
                        documentation: concat!($($doc),+),
                        access: first!($(Access::$role,)? Access::Root),
                        grant: first!($(Some(UserRole::$grant),)? None),
                        route: first!(
                            $(Some(Route::new(Method::$method, $path, &[$(stringify!($parameter)),*])),)? None
                        ),
                        reader: first!(
                            $(Some(Reader { query: &[$(stringify!($argument)),*], read: read::<$name> }),)? None
                        ),
                        // A route whose reply has no schema does not compile.
                        reply: first!($({ let _ = $path; Some(SchemaGenerator::subschema_for::<$reply>) },)? None),
                        command: first!($(Some(Command {
                            words: $words,
                            options: first!($(Some(<$name as clap::$options>::augment_args),)? None),
                        }),)? None),
                        secrets: RequestSecrets::$secrets,
                        parameters: $name::SCHEMA,
                    } },
                )*}
            }
        }

        #[allow(unused_variables, reason = "most cells do not depend on the fields")]
        impl Request {
            pub fn id(&self) -> RequestId {
                match self {$(
                    Self::$name $(($value))? $({ $($field),+ })? => RequestId::$name,
                )*}
            }

            /// Returns the feature level below which the master may not understand it, and the feature's name.
            pub fn required_level(&self) -> Option<(model::Level, &'static str)> {
                match self {$(
                    Self::$name $(($value))? $({ $($field),+ })? => None $(.or($since))?,
                )*}
            }

            /// Returns whether it needs write access.
            pub fn changes(&self) -> bool {
                let writes = match self {$(
                    Self::$name $(($value))? $({ $($field),+ })? => $writes,
                )*};
                writes || self.secrets() == RequestSecrets::Reply
            }

            /// Returns whether it is accepted only on a node's socket, because it discards data without a preview or
            /// names paths that nothing checks.
            pub fn is_local_only(&self) -> bool {
                let (destroys, paths) = match self {$(
                    Self::$name $(($value))? $({ $($field),+ })? => ($destroys, RequestPaths::$paths),
                )*};
                destroys || paths == RequestPaths::LocalOnly
            }

            /// Returns where it has secrets.
            pub fn secrets(&self) -> RequestSecrets {
                match self {$(
                    Self::$name $(($value))? $({ $($field),+ })? => {
                        $(if !$has_secrets {
                            return RequestSecrets::None;
                        })?
                        RequestSecrets::$secrets
                    }
                )*}
            }

            /// Summarizes it for the audit log, without secrets such as join tokens.
            pub fn describe(&self) -> String {
                match self {$(
                    Self::$name $(($value))? $({ $($field),+ })? => format!($($audit)+),
                )*}
            }

            /// Returns the names in it.
            pub fn names(&mut self) -> RequestNames<'_> {
                match self {$(
                    Self::$name $(($value))? $({ $($field),+ })? => RequestNames::$names $(($named))?,
                )*}
            }

            /// Refuses a text that is too long or has control characters, and fields that would multiply the work of
            /// answering it. The error names the limit.
            pub fn check_limits(&self) -> Result<(), Failure> {
                crate::texts::check(&serde_json::json!(self))?;
                match self {$(
                    Self::$name $(($value))? $({ $($field),+ })? => $limits,
                )*}
            }
        }

        $(
            parameter_struct!(
                [$($method)?]
                $(#[doc = $doc])+
                $name $(($value $(: $inner)?))? $({ $($(#[doc = $field_doc])+ $(#[serde($default)])? $field: $type,)+ })?
            );

            impl ApiRequest for $name {
                const ID: RequestId = RequestId::$name;

                type Reply = $reply;

                fn parse_reply(json: &[u8]) -> serde_json::Result<Self::Reply> {
                    serde_json::from_slice(json)
                }
            }

            // A route that names a missing field does not compile.
            $(const _: fn(&$name) = |_parameters| {
                $(let _ = &_parameters.$parameter;)*
                $(let _ = &_parameters.$argument;)*
            };)?
        )*
    };
}

pub(super) use {first, parameter_struct, parameters, requests};
