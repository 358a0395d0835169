//! Checks the manual: its links, the pages that the source names, and the commands that it shows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use clap::Command;

/// Its code spans that begin with `cardume` are the texts of signatures.
const PAGE_WITHOUT_COMMANDS: &str = "docs/internals/protocol.md";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// The repository's text files, by their path below the root. Build output and frozen samples are skipped.
pub fn text_files() -> BTreeMap<String, String> {
    let root = root();
    let (mut files, mut directories) = (BTreeMap::new(), vec![root.clone()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let path = entry.path().strip_prefix(&root).unwrap().to_string_lossy().into_owned();
            if entry.file_name() == "target" || path == ".git" || path.starts_with("frozen/level-") {
                continue;
            }
            if entry.file_type().unwrap().is_dir() {
                directories.push(entry.path());
            } else if let Ok(text) = fs::read_to_string(entry.path()) {
                files.insert(path, text);
            }
        }
    }
    files
}

fn pages() -> impl Iterator<Item = (String, Page)> {
    text_files().into_iter().filter(|(path, _)| path.ends_with(".md")).map(|(path, text)| (path, Page::parse(&text)))
}

/// What the checks need of a Markdown file.
#[derive(Default)]
struct Page {
    anchors: BTreeSet<String>,
    links: Vec<String>,
    /// Code spans, and the logical lines of code blocks.
    code: Vec<String>,
}

impl Page {
    fn parse(text: &str) -> Self {
        let (mut page, mut in_block) = (Self::default(), false);
        for line in text.replace("\\\n", " ").lines() {
            if line.trim_start().starts_with("```") {
                in_block = !in_block;
            } else if in_block {
                page.code.push(line.to_owned());
            } else if line.starts_with('#') {
                page.anchors.insert(anchor(line.trim_start_matches('#').trim()));
            } else {
                page.code.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
                let prose: String = line.split('`').step_by(2).collect();
                let targets = prose.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
                page.links.extend(targets.map(|(target, _)| target.to_owned()));
            }
        }
        page
    }
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

fn link_exists(from: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { from.to_owned() } else { from.with_file_name(file) };
    if anchor.is_empty() {
        return target.exists();
    }
    fs::read_to_string(target).is_ok_and(|text| Page::parse(&text).anchors.contains(anchor))
}

/// The simple commands of a shell line, as words. `--` also begins one, as it does after `cardume lab exec NODE`.
fn simple_commands(line: &str) -> Vec<Vec<String>> {
    let line = line.trim_start().trim_start_matches("$ ").replace("$(", " ; ").replace(')', " ; ");
    let words: Vec<String> = line.split_whitespace().take_while(|word| *word != "#").map(str::to_owned).collect();
    words.split(|word| ["|", "&&", ";", "--"].contains(&word.as_str())).map(<[String]>::to_vec).collect()
}

/// The first subcommand or option in `words` that `command` does not have.
fn unknown_word<'a>(mut command: &Command, words: &'a [String]) -> Option<&'a str> {
    let mut words = words.iter().map(|word| word.trim_matches(['[', ']']));
    while let Some(word) = words.next() {
        if let Some(option) = word.strip_prefix('-').filter(|option| !option.is_empty()) {
            let name = option.split('=').next().unwrap_or(option);
            let found = command.get_arguments().find(|arg| match name.strip_prefix('-') {
                Some(long) => arg.get_long_and_visible_aliases().is_some_and(|names| names.contains(&long)),
                None => arg.get_short().is_some_and(|short| short.to_string() == name),
            });
            let Some(arg) = found else { return Some(word) };
            if arg.get_action().takes_values() && name == option {
                words.next();
            }
        } else if command.has_subcommands() {
            // A placeholder, such as NOUN.
            if !word.starts_with(char::is_lowercase) {
                return None;
            }
            let Some(subcommand) = command.find_subcommand(word) else { return Some(word) };
            command = subcommand;
        }
    }
    None
}

#[test]
fn relative_links_and_anchors_exist() {
    let (mut checked, mut broken) = (0, Vec::new());
    for (path, page) in pages() {
        for link in page.links.iter().filter(|link| !link.contains("://")) {
            checked += 1;
            if !link_exists(&root().join(&path), link) {
                broken.push(format!("{path}: {link}"));
            }
        }
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
    assert!(checked > 100, "only {checked} links were found");
}

#[test]
fn every_benchmark_has_a_block_with_a_valid_command() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    let pages = read("docs/performance.md") + read("docs/internals/benchmarks.md").as_str();
    let (program, mut names, mut benchmarks) = (cardume_lab::definition(), BTreeSet::new(), BTreeSet::new());
    for block in pages.lines().filter_map(|line| line.strip_prefix("<!-- block ")) {
        let (name, command) = block.strip_suffix(" -->").and_then(|block| block.split_once(": ")).expect(block);
        assert!(names.insert(name), "two blocks are named {name}");
        // The parser wants a program that exists.
        let line = command.replace("\"$BASELINE\"", "/bin/sh");
        let matches =
            program.clone().try_get_matches_from(line.split(' ')).unwrap_or_else(|error| panic!("{name}: {error}"));
        benchmarks
            .extend(matches.subcommand_matches("bench").and_then(|bench| bench.subcommand_name()).map(str::to_owned));
    }
    let all = program.find_subcommand("bench").unwrap().get_subcommands().map(Command::get_name);
    let missing: Vec<&str> = all.filter(|name| *name != "help" && !benchmarks.contains(*name)).collect();
    assert!(missing.is_empty(), "the manual has no block for {missing:?}");
}

#[test]
fn pages_named_in_the_source_exist() {
    let (mut checked, mut missing) = (0, Vec::new());
    for (path, text) in text_files() {
        for (start, _) in text.match_indices("docs/") {
            let mut paths = text[start..].split(|c: char| !c.is_ascii_alphanumeric() && !"/-_.".contains(c));
            let named = paths.next().unwrap().trim_end_matches('.');
            if named.ends_with(".md") {
                checked += 1;
                if !root().join(named).exists() {
                    missing.push(format!("{path}: {named}"));
                }
            }
        }
    }
    assert!(missing.is_empty(), "missing pages: {missing:#?}");
    assert!(checked > 10, "only {checked} references were found");
}

#[test]
fn commands_and_options_in_the_manual_exist() {
    let mut programs = crate::commands::programs();
    // Adds `--help`, and copies global options to the subcommands.
    programs.iter_mut().for_each(Command::build);
    let (mut checked, mut unknown) = (0, Vec::new());
    for (path, page) in pages().filter(|(path, _)| path != PAGE_WITHOUT_COMMANDS) {
        for words in page.code.iter().flat_map(|line| simple_commands(line)) {
            let Some((name, arguments)) = words.split_first() else { continue };
            let word = match programs.iter().find(|program| program.get_name() == name) {
                Some(program) => unknown_word(program, arguments),
                None if name.starts_with("gnt-") && name != "gnt-*" => Some(name.as_str()),
                None => continue,
            };
            checked += 1;
            unknown.extend(word.map(|word| format!("{path}: '{word}' in '{}'", words.join(" "))));
        }
    }
    assert!(unknown.is_empty(), "unknown commands or options: {unknown:#?}");
    assert!(checked > 100, "only {checked} commands were found");
}
