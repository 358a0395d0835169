//! Enforces the rules of `docs/internals/style.md` that a program can check.

use regex::Regex;

use crate::docs::text_files;

/// Words that stood for a term of the field, with that term.
const BANNED: [(&str, &str); 14] = [
    ("anew", "again"),
    ("condemn|condemned|pardon|pardoned", "expire"),
    ("desk", "lease server"),
    ("folders?", "directory"),
    ("hardware address", "MAC address"),
    ("keeper|minder", "replica manager"),
    ("carry out|carries out", "execute"),
    ("office", "master term"),
    ("patience", "timeout"),
    ("processors?", "CPU"),
    ("stands? still", "paused"),
    ("surely off", "fenced"),
    ("unless given", "default"),
    ("vigil", "monitor"),
];

fn sources(extensions: &[&str]) -> impl Iterator<Item = (String, String)> {
    let is_source = |path: &str| extensions.iter().any(|it| path.ends_with(it)) && !path.ends_with(file!());
    text_files().into_iter().filter(move |(path, _)| is_source(path))
}

#[test]
fn names_comments_and_the_manual_have_no_banned_words() {
    // Released names keep their spelling, in string literals and code spans.
    let quoted = Regex::new(r#""([^"\\]|\\.)*"|`[^`]*`"#).unwrap();
    let word_boundary = Regex::new("([a-z])([A-Z])|_").unwrap();
    let banned = BANNED.map(|(words, term)| (Regex::new(&format!(r"\b({words})\b")).unwrap(), term));
    let mut found = Vec::new();
    for (path, text) in sources(&[".rs", ".md"]) {
        let text: Vec<_> = text.lines().map(|line| quoted.replace_all(line, "")).collect();
        let text = word_boundary.replace_all(&text.join("\n"), "$1 $2").to_lowercase();
        for (words, term) in &banned {
            found.extend(words.find(&text).map(|word| format!("{path}: write '{term}' for '{}'", word.as_str())));
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn a_duration_constant_is_named_after_its_kind() {
    let constant = Regex::new(r"const ([A-Z_]+): Duration").unwrap();
    let kind = Regex::new("._(TIMEOUT|INTERVAL|DELAY|DURATION|MARGIN|WINDOW|TTL|THRESHOLD)$").unwrap();
    let mut found = Vec::new();
    for (path, text) in sources(&[".rs"]) {
        let unnamed = constant.captures_iter(&text).filter(|name| !kind.is_match(&name[1]));
        found.extend(unnamed.map(|name| format!("{path}: {}", &name[1])));
    }
    assert!(found.is_empty(), "{found:#?}");
}
