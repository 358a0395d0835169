//! The length and the character set of every text in a request, and so in every opcode.
//!
//! The check walks the request's JSON, so it needs no list of fields: a text is one line of `name-length` unless
//! [`EXCEPTIONS`] says otherwise, and so is each key of a map. Only what a client submits is checked. What the cluster
//! has stored, and what a job reads from a backup or an export, is taken as it is and escaped where it is shown.

use base::text::is_unprintable;
use model::limits::{
    DEVICE_NAME_LENGTH, Limit, NAME_LENGTH, NOTES_SIZE, PARAMETER_LENGTH, PATTERN_LENGTH, REASON_LENGTH,
    SNAPSHOT_NAME_LENGTH, SSH_KEYS_SIZE, TEXT_SIZE, URL_LENGTH,
};
use serde_json::{Value, json};

use crate::wire::Request;
use crate::{ErrorCode, Failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Characters {
    /// Only printable ones.
    Line,
    /// Also tabs and line ends.
    Lines,
    /// One line that may have credentials.
    Url,
    /// Any: others choose it, and it is never shown.
    Secret,
    /// Any: it only selects among what exists, which may be older than these rules.
    Selector,
}

use Characters::{Line, Lines, Secret, Selector, Url};

type Rule = (Characters, Limit);

const DEFAULT: Rule = (Line, NAME_LENGTH);

/// Each rule with its fields, as `FIELD` or `PARENT.FIELD`. The rule of a list or a map applies to all of its values.
pub(crate) const EXCEPTIONS: &[(Rule, &str)] = &[
    // Each snapshot stores a copy of these names.
    ((Line, DEVICE_NAME_LENGTH), "disk.name disks.name nic.name nics.name"),
    ((Line, SNAPSHOT_NAME_LENGTH), "snapshot_name"),
    ((Line, REASON_LENGTH), "reason"),
    // The client chooses the keys of these maps, and must not thereby choose another rule.
    (DEFAULT, "beparams diskparams ndparams nicparams network_map"),
    ((Line, PARAMETER_LENGTH), "hvparams os_hvp rules add_rules remove_rules"),
    ((Line, PATTERN_LENGTH), "pattern predicates"),
    // The chunks of an OVF file have one each.
    ((Line, TEXT_SIZE), "checksum"),
    ((Lines, NOTES_SIZE), "notes"),
    ((Lines, SSH_KEYS_SIZE), "ssh_keys"),
    ((Lines, TEXT_SIZE), "ca command host_key osparams"),
    ((Url, URL_LENGTH), "url"),
    (
        (Secret, TEXT_SIZE),
        "access_key ceph_guest_key ceph_key check_key.key fence.options osparams_private osparams_private_cluster
         osparams_secret password private_key repository.key secret_key secret_values session_token user_data",
    ),
    ((Secret, NAME_LENGTH), "join.token"),
    ((Secret, TEXT_SIZE), "authorization_code code_verifier"),
    // A malformed user name is a wrong login like any other.
    ((Selector, NAME_LENGTH), "claim"),
];

/// A key without a value removes a stored parameter.
const REMOVED_KEY: Rule = (Selector, TEXT_SIZE);

fn exception(parent: &str, field: &str) -> Option<Rule> {
    let matches = |listed: &str| listed.split_once('.').map_or(listed == field, |names| names == (parent, field));
    EXCEPTIONS.iter().find(|(_, fields)| fields.split_ascii_whitespace().any(matches)).map(|(rule, _)| *rule)
}

/// Receives a text, its rule, and the keys that lead to it.
type Visitor<'a, E> = dyn FnMut(&str, Rule, &[&str]) -> Result<(), E> + 'a;

fn visit<'a, E>(
    value: &'a Value,
    rule: Option<Rule>,
    place: &mut Vec<&'a str>,
    visitor: &mut Visitor<'_, E>,
) -> Result<(), E> {
    match value {
        Value::String(text) => visitor(text, rule.unwrap_or(DEFAULT), place),
        Value::Array(items) => items.iter().try_for_each(|item| visit(item, rule, place, visitor)),
        Value::Object(members) => members.iter().try_for_each(|(key, member)| {
            visitor(key, if member.is_null() { REMOVED_KEY } else { DEFAULT }, place)?;
            let parent = place.last().copied().or_else(|| value["call"].as_str()).unwrap_or_default();
            let rule = rule.or_else(|| exception(parent, key));
            place.push(key);
            visit(member, rule, place, visitor)?;
            place.pop();
            Ok(())
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
    }
}

/// Refuses the JSON of a request or an opcode if one of its texts breaks its rule. The message never quotes the text.
pub(crate) fn check(request: &Value) -> Result<(), Failure> {
    visit(request, None, &mut Vec::new(), &mut |text, rule, place| {
        let Some(fault) = fault(text, rule) else { return Ok(()) };
        // Clients name a parameter relative to its opcode.
        let parameter =
            Vec::from_iter(place.iter().copied().skip_while(|key| ["inner", "ops"].contains(key))).join("/");
        let text = format!("A text in '{parameter}' {fault}. Nothing was changed");
        Err(Failure::refused(ErrorCode::WrongInput, text).at(parameter))
    })
}

fn fault(text: &str, (characters, limit): Rule) -> Option<String> {
    // Browsers send each line end as two characters.
    let text = if characters == Lines { &text.replace("\r\n", "\n") } else { text };
    if let Err(exceeded) = limit.check(text.len()) {
        return Some(exceeded.to_string());
    }
    let is_refused = |character: &char| match characters {
        Line | Url => is_unprintable(*character),
        Lines => is_unprintable(*character) && !matches!(character, '\n' | '\t'),
        Secret | Selector => false,
    };
    text.chars().find(is_refused).map(|character| format!("has the control character {character:?}"))
}

impl Request {
    /// Returns whether a password, a key or a URL was given in it.
    pub fn may_have_credentials(&self) -> bool {
        let mut stop_at_one = |_: &str, (characters, _): Rule, _: &[&str]| match characters {
            Secret | Url => Err(()),
            Line | Lines | Selector => Ok(()),
        };
        visit(&json!(self), None, &mut Vec::new(), &mut stop_at_one).is_err()
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize as _;

    use super::*;

    fn submit(opcode: Value) -> Request {
        Request::deserialize(json!({"call": "submit", "ops": [opcode]})).unwrap()
    }

    fn modify(mut parameters: Value) -> Request {
        (parameters["OP_ID"], parameters["instance_name"]) = ("OP_INSTANCE_SET_PARAMS".into(), "web".into());
        submit(parameters)
    }

    #[test]
    fn a_text_is_refused_with_its_parameter_and_its_limit_or_character() {
        let disk = |name: &str| modify(json!({"disks": [{"action": "modify", "index": 0, "disk": {"name": name}}]}));
        let snapshot =
            |name| submit(json!({"OP_ID": "OP_SNAPSHOT_CREATE", "instance_name": "a", "snapshot_name": name}));
        let long = |length| "x".repeat(length);
        for (request, refusal) in [
            (disk(&long(255)), None),
            (disk("Zoë's données"), None),
            (disk(&long(256)), Some("'disks/disk/name' exceeds the limit 'device-name-length'")),
            (disk("x\u{1b}[2J"), Some(r"control character '\u{1b}'")),
            (disk("x\nNothing will be lost."), Some(r"control character '\n'")),
            (disk("\u{202e}x"), Some("control character")),
            (snapshot(long(65)), Some("'snapshot-name-length'")),
            (modify(json!({"notes": "x\r\n".repeat(NOTES_SIZE.value / 2)})), None),
            (modify(json!({"notes": "a\rb"})), Some(r"control character '\r'")),
            (modify(json!({"osparams": {"script": "a\n\tb"}, "osparams_private": {"key": "\u{1b}"}})), None),
            (modify(json!({"osparams": {long(1025): "a"}})), Some("'osparams' exceeds the limit 'name-length'")),
            (modify(json!({"osparams": {long(1025) + "\n": null}})), None),
            (modify(json!({"beparams": {"password": "\u{1b}"}})), Some("control character")),
        ] {
            match (request.check_limits(), refusal) {
                (Ok(()), None) => {}
                (Err(failure), Some(words)) if failure.text.contains(words) => {}
                (outcome, _) => panic!("{refusal:?}: {outcome:?}"),
            }
        }
    }

    /// Returns the JSON pointer of each string.
    fn strings(value: &Value, pointer: String) -> Vec<String> {
        let within = |(key, inner): (String, _)| strings(inner, format!("{pointer}/{key}"));
        match value {
            Value::String(_) => vec![pointer],
            Value::Array(items) => (0..).map(|index: usize| index.to_string()).zip(items).flat_map(within).collect(),
            Value::Object(members) => members.keys().cloned().zip(members.values()).flat_map(within).collect(),
            _ => Vec::new(),
        }
    }

    /// Another test requires a frozen sample of every request. `op::completeness` covers the opcodes.
    #[test]
    fn every_text_of_every_frozen_request_is_bounded_and_only_secrets_may_have_control_characters() {
        let mut unrestricted = std::collections::BTreeSet::new();
        let samples =
            String::from_iter(frozen::paths("messages/api-request.jsonl").iter().map(|path| frozen::text(path)));
        for sample in samples.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()) {
            for pointer in strings(&sample, String::new()) {
                let is_accepted = |text: String| {
                    let mut changed = sample.clone();
                    changed.pointer_mut(&pointer).is_some_and(|place| {
                        *place = text.into();
                        true
                    }) && Request::deserialize(&changed).is_ok_and(|request| request.check_limits().is_ok())
                };
                assert!(!is_accepted("x".repeat(TEXT_SIZE.value + 1)), "{pointer} of {sample}");
                if is_accepted("\u{1b}".into()) {
                    let request = Request::deserialize(&sample).unwrap();
                    assert!(request.may_have_credentials() || pointer.starts_with("/claim"), "{pointer} of {sample}");
                    unrestricted.insert(pointer.rsplit('/').next().unwrap().to_owned());
                }
            }
        }
        assert!(["key", "password", "private_key", "token"].iter().all(|field| unrestricted.contains(*field)));
    }
}
