//! Selection of objects by name or pattern.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use model::names::Names;
use protocol::Failure;
use protocol::format::natural_cmp;

/// Returns the named objects in the order of the names, without duplicates; without names, all objects in natural
/// order. A name with `*` (any text) or `?` (one character) is a pattern, which may match nothing. Any other name
/// must exist; `kind`, such as `Instance`, is used in that error.
pub fn select<T>(kind: &str, names: Option<&[String]>, objects: Vec<(String, T)>) -> Result<Vec<T>, Failure> {
    let order = positions(kind, names, objects.iter().map(|(name, _)| name.as_str()).enumerate().collect())?;
    let mut objects: Vec<Option<T>> = objects.into_iter().map(|(_, object)| Some(object)).collect();
    Ok(order.into_iter().filter_map(|index| objects[index].take()).collect())
}

/// Does the work of [`select`] on positions and names, so that it is not compiled for each type of object.
fn positions(kind: &str, names: Option<&[String]>, mut objects: Vec<(usize, &str)>) -> Result<Vec<usize>, Failure> {
    objects.sort_by(|(_, left), (_, right)| natural_cmp(left, right));
    let Some(names) = names else {
        return Ok(objects.into_iter().map(|(index, _)| index).collect());
    };
    let places: BTreeMap<&str, usize> = objects.iter().rev().map(|(index, name)| (*name, *index)).collect();
    let spellings = LazyCell::new(|| match kind {
        "Instance" | "Node" | "Export" => Names::of_hosts(kind, places.keys().copied()),
        _ => Names::new(kind, places.keys().copied()),
    });
    let mut order = Vec::new();
    let mut taken = BTreeSet::new();
    for name in names {
        if name.contains(['*', '?']) {
            let matching = objects.iter().filter(|(_, known)| matches(name, known));
            order.extend(matching.map(|(index, _)| *index).filter(|index| taken.insert(*index)));
        } else {
            let index = match places.get(name.as_str()) {
                Some(index) => *index,
                // A similar number is another job.
                None if kind == "Job" => return Err(Failure::unknown(kind, name)),
                None => places[spellings.find(name)?],
            };
            order.extend(taken.insert(index).then_some(index));
        }
    }
    Ok(order)
}

/// Returns whether a name matches a pattern, in time bounded by the product of their lengths.
fn matches(pattern: &str, name: &str) -> bool {
    let (pattern, name): (Vec<char>, Vec<char>) = (pattern.chars().collect(), name.chars().collect());
    let (mut p, mut n) = (0, 0);
    // The positions of the last star in the pattern and in the name: only the last star needs backtracking.
    let mut star: Option<(usize, usize)> = None;
    while n < name.len() {
        match pattern.get(p) {
            Some('*') => {
                star = Some((p, n));
                p += 1;
            }
            Some(wanted) if *wanted == '?' || wanted.eq_ignore_ascii_case(&name[n]) => {
                p += 1;
                n += 1;
            }
            _ => match star {
                Some((at, taken)) => {
                    star = Some((at, taken + 1));
                    p = at + 1;
                    n = taken + 1;
                }
                None => return false,
            },
        }
    }
    pattern[p..].iter().all(|rest| *rest == '*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names() {
        for (pattern, name, matching) in [
            ("*", "", true),
            ("*", "vm1", true),
            ("vm?", "vm1", true),
            ("VM*", "vm1", true),
            ("vm?", "vm10", false),
            ("vm?", "vm", false),
            ("*.example.com", "vm1.example.com", true),
            ("*.example.com", "vm1.example.com.org", false),
            ("a*b*c", "aXbYbZc", true),
            ("a*b*c", "acb", false),
            ("**", "x", true),
            ("?*", "", false),
        ] {
            assert_eq!(matches(pattern, name), matching, "{pattern} {name}");
        }
    }
}
