//! The directories in which users of the remote API may name files and programs of the nodes.

use std::collections::BTreeSet;
use std::path::{Component, Path};

use serde::{Deserialize, Serialize};

use crate::command::{Applied, Rejection};
use crate::limits::{ALLOWED_PATHS, NAME_LENGTH};

const ROOT: &str = "/";

/// Absolute directory paths. The default, which upgraded clusters have, is `/`; a new cluster starts with none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AllowedPaths(BTreeSet<String>);

impl Default for AllowedPaths {
    fn default() -> Self {
        Self([ROOT.to_owned()].into())
    }
}

/// Removes `.` and repeated or trailing slashes. Returns `None` if the path is relative or contains `..`.
fn normalized(path: &str) -> Option<String> {
    let parts = Path::new(path.strip_prefix('/')?.trim_start_matches('/')).components();
    let names = parts.filter(|part| *part != Component::CurDir).map(|part| match part {
        Component::Normal(name) => name.to_str().filter(|name| !name.contains(char::is_control)),
        _ => None,
    });
    Some(format!("/{}", names.collect::<Option<Vec<_>>>()?.join("/")))
}

impl AllowedPaths {
    pub(crate) fn is_default(&self) -> bool {
        self.0.len() == 1 && self.is_unrestricted()
    }

    /// Returns whether `/` is listed, which makes the remote API as powerful as root.
    pub fn is_unrestricted(&self) -> bool {
        self.0.contains(ROOT)
    }

    /// Returns the directories, sorted.
    pub fn directories(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Returns whether `path` is in or below a listed directory, lexically: only a node can resolve symbolic links.
    pub fn contains(&self, path: &str) -> bool {
        normalized(path).is_some_and(|path| self.0.iter().any(|directory| Path::new(&path).starts_with(directory)))
    }

    pub(crate) fn change(&mut self, add: &[String], remove: &[String]) -> Result<Applied, Rejection> {
        let checked = |path: &String| {
            NAME_LENGTH.check(path.len()).map_err(|limit| Rejection::Invalid(format!("A path {limit}")))?;
            normalized(path).ok_or_else(|| {
                Rejection::Invalid(format!("{path:?} has to be an absolute path without '..'. Nothing was changed"))
            })
        };
        let mut next = self.0.clone();
        for path in remove {
            if !next.remove(&checked(path)?) {
                return Err(Rejection::Unknown { kind: "Allowed path".into(), name: path.clone() });
            }
        }
        for path in add {
            next.insert(checked(path)?);
        }
        ALLOWED_PATHS.check(next.len()).map_err(|limit| Rejection::Invalid(format!("The list {limit}")))?;
        self.0 = next;
        Ok(Applied::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_to_lie_below_a_listed_directory() {
        let mut allowed = AllowedPaths::default();
        assert!(allowed.is_unrestricted() && allowed.contains("/etc/shadow"));
        allowed.change(&["/srv//iso/".into()], &["/".into()]).unwrap();
        assert_eq!(allowed.directories().collect::<Vec<_>>(), ["/srv/iso"]);
        for path in ["/srv/iso", "/srv/iso/a.iso", "//srv/./iso/b/c"] {
            assert!(allowed.contains(path), "{path}");
        }
        for path in ["/srv", "/srv/iso2/a", "/srv/iso/../../etc/shadow", "srv/iso/a", "", "/srv/iso/a\n", "/"] {
            assert!(!allowed.contains(path), "{path}");
        }
    }

    #[test]
    fn a_refused_change_changes_nothing() {
        let mut allowed = AllowedPaths::default();
        let many: Vec<String> = (0..=ALLOWED_PATHS.value).map(|number| format!("/{number}")).collect();
        for add in [vec!["iso".into()], vec!["/srv/..".into()], vec!["/x".repeat(NAME_LENGTH.value)], many] {
            allowed.change(&add, &["/".into()]).unwrap_err();
        }
        allowed.change(&["/srv".into()], &["/boot".into()]).unwrap_err();
        assert!(allowed.is_default());
    }
}
