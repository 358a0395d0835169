//! The columns of the opcode table, and the macro that turns it into code.

use std::collections::BTreeMap;

use model::ParamValue;

use super::{ClusterSetParams, ImageSource, InstanceCreate, InstanceSetParams, InstanceStartup};

/// Who may submit an opcode. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// The role `read` of the remote API.
    Read,
    /// The role `operate`.
    Operate,
    /// The role `admin`.
    Admin,
    /// Only root on a node or an owner, because the opcode gives control of the nodes. A daemon that is not root also
    /// accepts some of these from its own user.
    Root,
}

/// How urgent an opcode is for the queue. A job waits for no slot that a job of a later class has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobClass {
    /// It moves guests to other nodes, perhaps off one that is about to stop.
    Move,
    /// It usually takes seconds.
    Short,
    /// Its time grows with the amount of data, and can be hours.
    Bulk,
}

/// What happens to a running opcode when the guest of an instance that it locks fails (protocol, 9.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFailure {
    /// It goes on beside the restart, or locks no instance.
    Continues,
    /// It is killed at once. The restart follows its rollback.
    Aborts,
    /// It wants the guest stopped, or stops and starts it itself. Nothing restarts the guest until it has ended.
    Controls,
    /// `Continues` until it has begun one of these steps, and then `Controls`.
    ControlsFrom(&'static [&'static str]),
}

impl OnFailure {
    pub(super) fn at(self, record: &model::Op) -> Self {
        match self {
            Self::ControlsFrom(steps) if steps.iter().any(|step| record.steps.contains_key(*step)) => Self::Controls,
            Self::ControlsFrom(_) => Self::Continues,
            Self::Continues | Self::Aborts | Self::Controls => self,
        }
    }
}

/// What the record of an opcode holds that only root may see, besides its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrets {
    /// Nothing.
    None,
    /// Its parameters may have credentials in a URL, or [private values](model::private_params).
    Parameters,
    /// Its job log has a join token.
    JoinToken,
    /// Its job log and the `different` of its result have settings that its submitter may read, who sees them too.
    Settings,
    /// Its parameters, job log and result are a command and its output.
    All,
}

/// The parameters with which an opcode can name files, programs or servers.
#[derive(Clone, Copy, Debug)]
pub enum Paths<'a> {
    /// It has none.
    None,
    /// They need [`Access::Root`], which may name anything.
    RootOnly,
    /// They come from a backup or another instance, so the operation checks them when it has read them.
    Inherited,
    /// The cluster's defaults and storage directories.
    Cluster(&'a ClusterSetParams),
    /// The node parameters of the group with this name.
    Group(&'a str, &'a BTreeMap<String, Option<ParamValue>>),
    /// The parameters of the node with this name.
    Node(&'a str, &'a BTreeMap<String, Option<ParamValue>>),
    /// An instance's hypervisor and OS parameters.
    Instance(&'a InstanceSetParams),
    /// The hypervisor parameters of one run.
    Startup(&'a InstanceStartup),
    /// The parameters, images and adopted volumes of new instances.
    Creations(&'a [InstanceCreate]),
    Image(Option<&'a ImageSource>),
    /// Several images.
    Images(&'a [ImageSource]),
}

/// Returns whether a flag is on, an option is present, or a collection has elements.
pub(super) fn is_set<T: Default + PartialEq>(parameter: &T) -> bool {
    *parameter != T::default()
}

/// Generates `Opcode`, `OpId`, `DEFINITIONS` and `reply_of`. The module `table` describes the input.
macro_rules! opcodes {
    (@level) => { Level::MIN };
    (@level $level:path) => { $level };
    (|$op:ident| $(
        $(#[doc = $doc:literal])+
        $id:literal $variant:ident($parameters:ty) $(-> $reply:ty)? $(, on $object:ident)? $(=> $hooks:literal)? [
            $access:ident $({ $($guarded:ident: $guarded_access:ident),+ })?,
            $class:ident,
            $(since: $level:path,)?
            $(later: { $($later:ident: $later_level:path),+ },)?
            $(settings: $settings:ident,)?
            on_failure: $on_failure:expr,
            destroys: $destroys:expr,
            secrets: $secrets:ident,
            paths: $paths:ident $(($($path:expr),+))?,
            names: [$($($field:ident).+: $meaning:expr),*] $(+ new($new:ident: $kind:ident))?
            $(, grant: [$($granted:ident $([$key:tt] $(.$member:ident)*)?),*])?
            $(, route: $method:ident $url:literal $(($($placed:ident),+))? $(for $route_access:ident)?)?
            $(, command: $words:literal $(=> $about:literal $(, asks: $asks:expr)?)?)?
        ];
    )*) => {
        /// An operation with its parameters. As JSON: `{"OP_ID": "OP_INSTANCE_STARTUP", "instance_name": "vm1", …}`.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        #[serde(tag = "OP_ID")]
        pub enum Opcode {
            $($(#[doc = $doc])+ #[serde(rename = $id)] $variant($parameters),)*
        }

        /// An operation without its parameters.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum OpId {
            $($(#[doc = $doc])+ $variant,)*
        }

        /// The definitions of all opcodes, in the order of [`OpId`].
        pub const DEFINITIONS: &[Definition] = &[$(Definition {
            id: $id,
            does: concat!($($doc),+).trim_ascii(),
            hooks: opcodes!(@optional $($hooks)?),
            since: opcodes!(@level $($level)?),
            access: Access::$access,
            class: JobClass::$class,
            secrets: Secrets::$secrets,
            new_name: opcodes!(@optional $(($kind, stringify!($new)))?),
            grant: opcodes!(@optional $(
                &[$(concat!(stringify!($granted) $(, "/", stringify!($key) $(, "/", stringify!($member))*)?)),*]
            )?),
            route: opcodes!(@optional $(Route::new(Method::$method, $url, &[$($(stringify!($placed)),+)?]))?),
            route_access: opcodes!(@first $($(Access::$route_access,)?)? Access::$access),
            command: opcodes!(@command $parameters $(, $words $(, $about)?)?),
            generated: opcodes!(@generated $variant($parameters), $destroys $($(, $about $(, $asks)?)?)?),
            parameters: SchemaGenerator::into_root_schema_for::<$parameters>,
            reply: opcodes!(@optional $(SchemaGenerator::into_root_schema_for::<$reply>)?),
        }),*];

        /// The reply type of each opcode, under the name of its variant.
        pub mod reply_of {
            use super::*;

            $(pub type $variant = opcodes!(@type $($reply)?);)*
        }

        $($(impl Submittable for $parameters {
            type Reply = $reply;

            fn into_opcode(self) -> Opcode {
                Opcode::$variant(self)
            }
        })?)*

        // Makes the compiler check that the parameters in the columns `grant` and `route` exist.
        #[allow(unused_variables, reason = "some rows have neither column")]
        const _: fn(&Opcode) = |opcode| match opcode {$(Opcode::$variant($op) => {
            $($(opcodes!(@field $op.$granted $([$key] $(.$member)*)?);)*)?
            $($($(opcodes!(@field $op.$placed);)+)?)?
        })*};

        /// For each of [`DEFINITIONS`]: its variant of [`Paths`], and the parameters in its column `names`.
        #[cfg(test)]
        pub(super) const DECLARED: &[(&str, &[&[&str]])] =
            &[$((stringify!($paths), &[$(&[$(stringify!($field)),+],)* $(&[stringify!($new)])?])),*];

        impl OpId {
            /// All opcodes, in the order of the table.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Looks up an opcode by its name.
            pub fn parse(name: &str) -> Option<Self> {
                match name {
                    $($id => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }

        #[allow(unused_variables, reason = "most cells do not depend on the parameters")]
        impl Opcode {
            /// Returns what the table says of it regardless of its parameters.
            pub fn definition(&self) -> &'static Definition {
                match self { $(Self::$variant(_) => OpId::$variant.definition(),)* }
            }

            /// Returns the name of the object that the opcode acts on, as shown in job lists.
            pub fn object(&self) -> Option<String> {
                match self { $(Self::$variant($op) => opcodes!(@optional $($op.$object.to_string())?),)* }
            }

            /// Returns a parameter that is set and needs a higher feature level than `level`, with that level.
            pub(super) fn parameter_above_level(&self, level: Level) -> Option<(&'static str, Level)> {
                match self {$(Self::$variant($op) => {
                    $($(if is_set(&$op.$later) && level < $later_level {
                        return Some((stringify!($later), $later_level));
                    })+)?
                    $(if let Some(setting) = $op.$settings.given().find(|setting| level < setting.since) {
                        return Some((setting.name, setting.since));
                    })?
                    None
                })*}
            }

            /// Returns a parameter that is set and needs exactly `access`, which is more than the opcode itself needs.
            pub fn parameter_requiring(&self, access: Access) -> Option<&'static str> {
                match self {$(Self::$variant($op) => {
                    $($(if is_set(&$op.$guarded) && access == Access::$guarded_access {
                        return Some(stringify!($guarded));
                    })+)?
                    $(if let Some(setting) = $op.$settings.given().find(|it| it.needs_root && access == Access::Root) {
                        return Some(setting.name);
                    })?
                    None
                })*}
            }

            /// Returns what happens to it when a guest fails, now that it has come as far as `record`. That is never
            /// [`OnFailure::ControlsFrom`].
            pub fn on_failure(&self, record: &model::Op) -> OnFailure {
                match self { $(Self::$variant($op) => $on_failure,)* }.at(record)
            }

            /// Returns whether its purpose is to delete or overwrite a disk, snapshot, export or backup. Such an opcode
            /// needs a [preview](crate::preview), and does not guess that a domain is the cluster's.
            pub fn is_destructive(&self) -> bool {
                match self { $(Self::$variant($op) => $destroys,)* }
            }

            /// Returns what its [generated](Generated) command says before it asks whether to continue.
            pub fn warning(&self) -> Option<String> {
                match self { $(Self::$variant($op) => opcodes!(@optional $($($($asks)?)?)?),)* }
            }

            /// Returns the parameters to which the allowed paths apply.
            pub fn paths(&self) -> Paths<'_> {
                match self { $(Self::$variant($op) => Paths::$paths $(($($path),+))?,)* }
            }

            /// Calls `visitor` with each name of an object, and last with the name that the opcode gives.
            pub fn visit_names(&mut self, visitor: &mut Visitor<'_>) {
                match self {$(Self::$variant($op) => {
                    $($op.$($field).+.visit(Meaning::from($meaning), visitor);)*
                    $($op.$new.visit(Meaning::New($kind), visitor);)?
                })*}
            }
        }
    };
    (@type) => { () };
    (@type $reply:ty) => { $reply };
    (@optional) => { None };
    (@optional $value:expr) => { Some($value) };
    (@first $first:expr $(, $other:expr)?) => { $first };
    (@field $op:ident.$list:ident [*] $(.$member:ident)+) => {
        let _ = $op.$list.first().map(|element| &element$(.$member)+);
    };
    (@field $op:ident.$field:ident $([$key:ident])?) => { let _ = &$op.$field; };
    (@command $parameters:ty) => { None };
    (@command $parameters:ty, $words:literal) => { Some(Command { words: $words, options: None }) };
    (@command $parameters:ty, $words:literal, $about:literal) => {
        Some(Command { words: $words, options: Some(<$parameters as Args>::augment_args) })
    };
    (@generated $variant:ident($parameters:ty), $destroys:expr) => { None };
    (@generated $variant:ident($parameters:ty), $destroys:expr, $about:literal, $asks:expr) => {
        Some(opcodes!(@reading $variant($parameters), $about, true))
    };
    (@generated $variant:ident($parameters:ty), $destroys:expr, $about:literal) => {{
        assert!(matches!(stringify!($destroys).as_bytes(), b"false"), "a command that can destroy data needs `asks`");
        Some(opcodes!(@reading $variant($parameters), $about, false))
    }};
    (@reading $variant:ident($parameters:ty), $about:literal, $asks:literal) => {
        Generated {
            about: $about,
            asks: $asks,
            read: |matches| <$parameters as FromArgMatches>::from_arg_matches(matches).map(Opcode::$variant),
        }
    };
}

pub(super) use opcodes;
