//! Binds a form to the parameter type of its operation, so that the compiler notices when the type changes.

use serde::Serialize;
use serde_json::{Value, json};

use crate::client::text;

/// A place in the body of a request. [`parameter!`] makes one.
#[derive(Clone, Copy)]
pub struct Parameter {
    /// The object keys and list indexes that lead there.
    pub keys: fn() -> Vec<Value>,
    /// Adds the command-line options of the parameter type.
    pub options: fn(clap::Command) -> clap::Command,
    /// Overrides [`Self::option`].
    pub spelling: Option<&'static str>,
}

/// Ganeti's options that take `KEY=VALUE,…`, by the place of those keys.
const LIST_OPTIONS: &[(&str, &str)] = &[
    ("hvparams", "-H "),
    ("beparams", "-B "),
    ("disks/0", "--disk 0:"),
    ("disks/0/disk", "--disk "),
    ("nics/0", "--net 0:"),
    ("nics/0/nic", "--net "),
];

impl Parameter {
    /// That of a field whose value goes only into the URL, or through [`finish`](super::definition::Action::finish).
    pub const NONE: Self = Self { keys: Vec::new, options: |command| command, spelling: None };

    /// Names an option that does not derive from the type; empty for none.
    pub const fn spelt(self, option: &'static str) -> Self {
        Self { spelling: Some(option), ..self }
    }

    /// Returns its keys between slashes, as errors and grants name it.
    pub fn path(&self) -> String {
        Vec::from_iter((self.keys)().iter().map(text)).join("/")
    }

    /// Returns its option on the command line: `--size`, `--dhcp=` if the value must follow at once, or `-B vcpus` for
    /// a key in a list of settings; empty for none.
    pub fn option(&self) -> String {
        if let Some(option) = self.spelling {
            return option.into();
        }
        let derived = match self.path().rsplit_once('/') {
            Some((list, key)) if key != "0" => {
                LIST_OPTIONS.iter().find(|(place, _)| *place == list).map(|(_, option)| format!("{option}{key}"))
            }
            _ => self.argument().and_then(|argument| {
                Some(format!("--{}{}", argument.get_long()?, if argument.is_require_equals_set() { "=" } else { "" }))
            }),
        };
        derived.unwrap_or_default()
    }

    /// Returns what the command line takes without the option, as a form would hold it.
    pub fn default(&self) -> Option<String> {
        let argument = self.argument()?;
        match argument.get_action() {
            clap::ArgAction::SetFalse => Some("on".into()),
            _ => Some(argument.get_default_values().first()?.to_str()?.into()),
        }
    }

    /// The one element of a list has the option of the list.
    fn argument(&self) -> Option<clap::Arg> {
        let (command, path) = ((self.options)(clap::Command::new("")), self.path());
        command.get_arguments().find(|argument| argument.get_id() == path.trim_end_matches("/0")).cloned()
    }

    /// Returns its place in a body, and creates the objects and lists on the way.
    pub fn place<'a>(&self, body: &'a mut Value) -> &'a mut Value {
        (self.keys)().iter().fold(body, |place, key| {
            let Some(index) = key.as_u64().map(|index| index as usize) else { return &mut place[text(key)] };
            let mut list = place.as_array_mut().map(std::mem::take).unwrap_or_default();
            list.resize(list.len().max(index + 1), Value::Null);
            *place = list.into();
            &mut place[index]
        })
    }
}

/// A parameter that an action always sets to the same value. [`fixed!`] makes one.
#[derive(Clone, Copy)]
pub struct Fixed {
    pub parameter: Parameter,
    pub value: fn() -> Value,
}

/// Makes a [`Parameter`] from a type and the steps to one of its parts, such as `InstanceCreate.disks[0].size`.
///
/// | step | leads to |
/// |---|---|
/// | `.name` | a field. For one of a `#[serde(flatten)]` struct, start at that struct |
/// | `.kebab(name)` | a field that serde renames to kebab case |
/// | `?` | the content of an `Option` |
/// | `[key]` | an element of a list or a map |
/// | `.variant(Enum::Name)`, `.variant(Enum::Name { field })` | the content of a variant, or a field of it |
/// | `.inline(Enum::Name { field })` | the same for an enum with `#[serde(tag)]` |
macro_rules! parameter {
    ($root:ident $($steps:tt)+) => {
        const {
            #[allow(unused_imports, reason = "only a type without options needs it")]
            use $crate::forms::parameter::WithoutOptions as _;
            let _ = $crate::forms::parameter::accessor!($root $($steps)+);
            $crate::forms::parameter::Parameter {
                keys: || $crate::forms::parameter::keys!([] $($steps)+),
                options: $crate::forms::parameter::OptionsOf::<$root>::add,
                spelling: None,
            }
        }
    };
}

/// Makes a [`Fixed`] from `Type.steps = value`, where the value has the parameter's type.
macro_rules! fixed {
    (@[$($path:tt)+] = $value:expr) => {
        $crate::forms::parameter::Fixed {
            parameter: $crate::forms::parameter::parameter!($($path)+),
            value: || $crate::forms::parameter::to_json($crate::forms::parameter::accessor!($($path)+), $value),
        }
    };
    (@[$($path:tt)+] $step:tt $($rest:tt)+) => { $crate::forms::parameter::fixed!(@[$($path)+ $step] $($rest)+) };
    ($root:ident $($rest:tt)+) => { $crate::forms::parameter::fixed!(@[$root] $($rest)+) };
}

/// Makes an [`Accessor`]. Nothing calls it; it is there to be type-checked.
macro_rules! accessor {
    (@ $place:expr;) => { Some($place) };
    (@ $place:expr; ? $($rest:tt)*) => { $crate::forms::parameter::accessor!(@ $place.as_ref()?; $($rest)*) };
    (@ $place:expr; [$key:expr] $($rest:tt)*) => { $crate::forms::parameter::accessor!(@ &$place[$key]; $($rest)*) };
    (@ $place:expr; .kebab($field:ident) $($rest:tt)*) => {
        $crate::forms::parameter::accessor!(@ &$place.$field; $($rest)*)
    };
    (@ $place:expr; .$tagging:ident($enum:ident::$variant:ident $({ $field:ident })?) $($rest:tt)*) => {{
        let place: &$enum = $place;
        let $crate::forms::parameter::accessor!(@pattern content $enum::$variant $($field)?) = place else {
            return None;
        };
        $crate::forms::parameter::accessor!(@ content; $($rest)*)
    }};
    (@ $place:expr; .$field:ident $($rest:tt)*) => { $crate::forms::parameter::accessor!(@ &$place.$field; $($rest)*) };
    (@pattern $content:ident $enum:ident::$variant:ident) => { $enum::$variant($content) };
    (@pattern $content:ident $enum:ident::$variant:ident $field:ident) => { $enum::$variant { $field: $content, .. } };
    ($root:ident $($steps:tt)+) => {
        $crate::forms::parameter::typed(|root: &$root| $crate::forms::parameter::accessor!(@ root; $($steps)+))
    };
}

/// Lists the JSON keys of the steps, after those in the brackets.
macro_rules! keys {
    ([$($key:expr,)*]) => { vec![$(serde_json::json!($key)),*] };
    ([$($key:expr,)*] ? $($rest:tt)*) => { $crate::forms::parameter::keys!([$($key,)*] $($rest)*) };
    ([$($key:expr,)*] [$next:expr] $($rest:tt)*) => { $crate::forms::parameter::keys!([$($key,)* $next,] $($rest)*) };
    ([$($key:expr,)*] .kebab($field:ident) $($rest:tt)*) => {
        $crate::forms::parameter::keys!([$($key,)* stringify!($field).replace('_', "-"),] $($rest)*)
    };
    ([$($key:expr,)*] .variant($enum:ident::$variant:ident $({ $field:ident })?) $($rest:tt)*) => {
        $crate::forms::parameter::keys!(
            [$($key,)* $crate::forms::parameter::snake_case(stringify!($variant)),] $(.$field)? $($rest)*
        )
    };
    ([$($key:expr,)*] .inline($enum:ident::$variant:ident { $field:ident }) $($rest:tt)*) => {
        $crate::forms::parameter::keys!([$($key,)*] .$field $($rest)*)
    };
    ([$($key:expr,)*] .$field:ident $($rest:tt)*) => {
        $crate::forms::parameter::keys!([$($key,)* stringify!($field),] $($rest)*)
    };
}

pub(crate) use {accessor, fixed, keys, parameter};

/// Leads from a parameter type to one of its parts.
pub type Accessor<Root, Part> = fn(&Root) -> Option<&Part>;

/// Gives a closure the signature of an [`Accessor`], whose lifetimes the compiler would not infer.
pub const fn typed<Root, Part>(accessor: Accessor<Root, Part>) -> Accessor<Root, Part> {
    accessor
}

pub fn to_json<Root, Part: Serialize>(_: Accessor<Root, Part>, value: Part) -> Value {
    without_nulls(json!(value))
}

/// Leaves out the fields that are `None`, of a struct or of each in a list.
pub fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => fields.into_iter().filter(|(_, field)| !field.is_null()).collect(),
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        other => other,
    }
}

pub fn snake_case(variant: &str) -> String {
    let spaced = variant.chars().flat_map(|c| c.is_uppercase().then_some('_').into_iter().chain(c.to_lowercase()));
    spaced.skip(1).collect()
}

/// `OptionsOf::<T>::add` is the inherent function if `T` derives `Args`, and otherwise that of [`WithoutOptions`].
pub struct OptionsOf<T>(std::marker::PhantomData<T>);

impl<T: clap::Args> OptionsOf<T> {
    pub fn add(command: clap::Command) -> clap::Command {
        T::augment_args(command)
    }
}

pub trait WithoutOptions {
    fn add(command: clap::Command) -> clap::Command {
        command
    }
}

impl<T> WithoutOptions for OptionsOf<T> {}

#[cfg(test)]
mod tests {
    use model::backup::{Location, Login, Repository};
    use model::policy::Spec;
    use protocol::op::{ClusterSetParams, ImageAdd, ImageSource, InstanceCreate, InstanceShutdown, ServiceSettings};

    use super::*;

    #[test]
    fn the_path_and_the_option_follow_from_the_type() {
        for (parameter, path, option) in [
            (parameter!(ServiceSettings.instance_name), "instance_name", "--instance"),
            (parameter!(ServiceSettings.sticky), "sticky", "--sticky="),
            (parameter!(InstanceCreate.instance_name), "instance_name", ""),
            (parameter!(InstanceCreate.disks[0].size), "disks/0/size", "--disk 0:size"),
            (parameter!(InstanceCreate.cloud_init?.users).spelt("--user"), "cloud_init/users", "--user"),
            (parameter!(ClusterSetParams.ipolicy.kebab(disk_templates)), "ipolicy/disk-templates", ""),
            (
                parameter!(ClusterSetParams.ipolicy.minmax??[0].max[&Spec::CpuCount]),
                "ipolicy/minmax/0/max/cpu-count",
                "",
            ),
            (parameter!(ImageAdd.source.inline(ImageSource::Url { url })), "source/url", ""),
            (
                parameter!(Repository.location.variant(Location::Sftp).login.variant(Login::PrivateKey)),
                "location/sftp/login/private_key",
                "",
            ),
        ] {
            assert_eq!([parameter.path(), parameter.option()], [path, option]);
        }
    }

    #[test]
    fn the_default_is_that_of_the_command_line() {
        assert_eq!(parameter!(InstanceShutdown.timeout).default().as_deref(), Some("120"));
        assert_eq!(parameter!(InstanceCreate.start).default().as_deref(), Some("on"));
        assert_eq!(parameter!(InstanceCreate.no_install).default(), None);
    }

    #[test]
    fn lists_and_objects_come_into_being_as_needed() {
        let mut body = json!({});
        *parameter!(InstanceCreate.disks[0].size).place(&mut body) = json!(8);
        *parameter!(InstanceCreate.disks[0].pool).place(&mut body) = json!("ssd");
        assert_eq!(body, json!({"disks": [{"size": 8, "pool": "ssd"}]}));
    }
}
