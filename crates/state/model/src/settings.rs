//! The cluster's plain settings, each declared by one row.
//!
//! A row gives the stored field, its change, the parameter of `OP_CLUSTER_SET_PARAMS`, the option of `cluster modify`,
//! the key in a configuration file, and the entries in `cluster info` and `/2/info`. The settings that Ganeti has too
//! are fields of [`Cluster`](crate::Cluster), because their stored form is released.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::level::Level;

/// What the table says of a setting.
#[derive(Debug)]
pub struct Setting {
    pub name: &'static str,
    /// Its doc comment, which users read.
    pub about: &'static str,
    /// Its key in `cluster info`.
    pub label: &'static str,
    /// What stands for its value in the help of its option.
    pub placeholder: &'static str,
    pub since: Level,
    /// Whether only root and owners may change it.
    pub needs_root: bool,
    /// Its type is also that of every other value.
    pub default: fn() -> Value,
    stored: fn(&Settings) -> Option<Value>,
}

impl Setting {
    /// Returns the value that is in effect.
    pub fn value(&self, settings: &Settings) -> Value {
        (self.stored)(settings).unwrap_or_else(self.default)
    }
}

macro_rules! settings {
    ($(
        $(#[doc = $doc:literal])+
        $name:ident: $type:ty = $default:expr,
            [$label:literal, $placeholder:literal, since: $since:expr, needs_root: $needs_root:literal
             $(, check: $check:path)?];
    )*) => {
        /// The values that were set: in the state, or by one change of it.
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
        pub struct Settings {$(
            $(#[doc = $doc])+
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub $name: Option<$type>,
        )*}

        pub const ALL: &[Setting] = &[$(Setting {
            name: stringify!($name),
            about: concat!($($doc),+).trim_ascii(),
            label: $label,
            placeholder: $placeholder,
            since: $since,
            needs_root: $needs_root,
            default: || serde_json::json!($default),
            stored: |settings| settings.$name.map(Value::from),
        }),*];

        impl Settings {
            $(
                $(#[doc = $doc])+
                pub fn $name(&self) -> $type {
                    self.$name.unwrap_or($default)
                }
            )*

            pub fn check(&self) -> Result<(), String> {
                $($(self.$name.map_or(Ok(()), $check)?;)?)*
                Ok(())
            }

            pub(crate) fn change(&mut self, change: &Self) {
                $(self.$name = change.$name.or(self.$name);)*
            }
        }
    };
}

settings! {
    /// Whether to refuse changes that end automatic failover, leave an instance with one copy, or use up the memory for
    /// takeovers.
    keep_protection: bool = false,
        ["keep protection", "YES/NO", since: Level::KEPT_PROTECTION, needs_root: true];
    /// For how many days the audit trail is kept, from 7 to 3660; by default 365.
    audit_days: u32 = AUDIT_DAYS,
        ["audit trail days", "DAYS", since: Level::AUDIT_TRAIL, needs_root: true, check: check_audit_days];
    /// Whether each server passes the audit trail to its syslog.
    audit_syslog: bool = false,
        ["audit trail to syslog", "YES/NO", since: Level::AUDIT_TRAIL, needs_root: true];
}

pub const AUDIT_DAYS: u32 = 365;

/// Checks a retention of the audit trail. With less than a week, a change could erase its own record unnoticed.
pub fn check_audit_days(days: u32) -> Result<(), String> {
    if (7..=3660).contains(&days) {
        return Ok(());
    }
    Err(format!("The audit trail is kept for 7 to 3660 days, not for {days}"))
}

impl Settings {
    /// Returns the settings that have a value here.
    pub fn given(&self) -> impl Iterator<Item = &'static Setting> {
        ALL.iter().filter(move |setting| (setting.stored)(self).is_some())
    }

    pub fn is_empty(&self) -> bool {
        self.given().next().is_none()
    }

    /// Returns an object with the value in effect of every setting.
    pub fn filled(&self) -> Value {
        Value::Object(ALL.iter().map(|setting| (setting.name.to_owned(), setting.value(self))).collect())
    }

    pub(crate) fn since(&self) -> Level {
        self.given().map(|setting| setting.since).fold(Level::MIN, Level::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_leaves_the_other_settings_as_they_are() {
        let mut settings = Settings { keep_protection: Some(true), audit_syslog: Some(true), ..Settings::default() };
        settings.change(&Settings { audit_syslog: Some(false), ..Settings::default() });
        assert_eq!((settings.keep_protection(), settings.audit_days(), settings.audit_syslog()), (true, 365, false));
        let filled = settings.filled();
        assert_eq!(filled["keep_protection"], true);
        assert_eq!(filled["audit_days"], 365);
    }

    #[test]
    fn each_default_passes_its_check() {
        let defaults: Settings = serde_json::from_value(Settings::default().filled()).unwrap();
        assert_eq!((defaults.given().count(), defaults.check()), (ALL.len(), Ok(())));
        Settings { audit_days: Some(6), ..defaults }.check().unwrap_err();
    }
}
