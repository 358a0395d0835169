//! The script language of a disaster's `steps`: one step per line, for administrators to read and write.
//!
//! | line | meaning |
//! |---|---|
//! | `cluster 2 nodes and a witness, 2 instances` | the first line; `3 nodes` is also possible |
//! | `at 3 s …`, `at +3 s …` | performs an action at that time, or that long after the previous step ([`ACTIONS`]) |
//! | `until … within 5 s` | runs until the claim holds, which must take no longer ([`CLAIMS`]) |
//! | `holds …` | the claim must hold at all times from here on ([`CLAIMS`]) |
//! | `repeat 10 times` … `end` | repeats the lines in between |
//!
//! `#` starts a comment. Nodes are `node01`, `the witness`, `all`, or several joined by `and`. Instances are `vm1` or
//! `all instances`.

/// An action on a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Heal,
    Lead,
    PowerOff,
    PowerOn,
    Cut,
    Join,
    KillDaemon,
    StopDisks,
    FreeDisks,
    FillLog,
    EmptyLog,
    Starve,
    Feed,
    Freeze,
    Thaw,
}

/// The patterns of actions. Upper-case words are placeholders, and more specific patterns come first.
const ACTIONS: [(&str, Action); 15] = [
    ("everything is healed", Action::Heal),
    ("the daemon of NODE is killed", Action::KillDaemon),
    ("the disks of NODE stand still", Action::StopDisks),
    ("the disks of NODE go on", Action::FreeDisks),
    ("the log of NODE has no room", Action::FillLog),
    ("the log of NODE has room again", Action::EmptyLog),
    ("NODE is cut off from NODE", Action::Cut),
    ("NODE reaches NODE again", Action::Join),
    ("NODE is starved no more", Action::Feed),
    ("NODE is starved", Action::Starve),
    ("NODE loses power", Action::PowerOff),
    ("NODE is switched on", Action::PowerOn),
    ("NODE becomes master", Action::Lead),
    ("NODE hangs", Action::Freeze),
    ("NODE goes on", Action::Thaw),
];

/// A claim about a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// All nodes have joined, all disks are in sync, every instance runs once, and one node has the master IP.
    Healthy,
    InSync,
    /// No node was declared dead since this step began.
    NoneDied,
    OnlyDied,
    Died,
    Master,
    /// The guest's vCPUs are running, and its disk has responded within the last half second.
    RunsOn,
    Runs,
    /// The guest's process is on that node, even if it is paused.
    Stays,
    Once,
    /// The guest never waits longer than this for its disk.
    Waits,
}

const CLAIMS: [(&str, Claim); 11] = [
    ("everything is in order", Claim::Healthy),
    ("all disks are in sync", Claim::InSync),
    ("no node is declared dead", Claim::NoneDied),
    ("nobody but NODE is declared dead", Claim::OnlyDied),
    ("NODE is declared dead", Claim::Died),
    ("NODE is master", Claim::Master),
    ("VM runs on NODE", Claim::RunsOn),
    ("VM stays on NODE", Claim::Stays),
    ("VM never runs twice", Claim::Once),
    ("VM waits no longer than TIME", Claim::Waits),
    ("VM runs", Claim::Runs),
];

/// The arguments of a step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The zero-based nodes of each `NODE` placeholder.
    pub nodes: Vec<Vec<usize>>,
    /// The zero-based instances.
    pub instances: Vec<usize>,
    /// The time, in microseconds.
    pub time: u64,
}

/// One line of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The line number, from 1.
    pub line: usize,
    /// The text, with whitespace normalised.
    pub text: String,
    pub kind: StepKind,
}

/// The kind of a step. Times are in microseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// An action at a time since the start, or since the previous step.
    At { time: u64, since_step: bool, action: Action, names: Names },
    /// A claim that must become true within this time.
    Until { claim: Claim, names: Names, within: u64 },
    /// A claim that must hold from here on.
    Holds { claim: Claim, names: Names },
    /// A block that is repeated this many times.
    Repeat(usize, Vec<Step>),
}

/// A parsed script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Steps {
    /// As in [`crate::cluster::Plan::kinds`].
    pub kinds: &'static str,
    pub instances: usize,
    /// The steps after the first line.
    pub steps: Vec<Step>,
}

/// Parses a script. An error names the first invalid line and what was expected.
pub fn parse(text: &str) -> Result<Steps, String> {
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default());
    let lines = lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).enumerate();
    let mut lines = lines.filter(|(_, line)| !line.is_empty()).map(|(at, line)| (at + 1, line));
    let (number, first) = lines.next().ok_or("there are no steps")?;
    let mut steps = cluster(&first).map_err(|why| format!("line {number}: {why}"))?;
    steps.steps = block(&steps, &mut lines, None)?;
    Ok(steps)
}

fn cluster(line: &str) -> Result<Steps, String> {
    let usage = || format!("\"{line}\" is not like \"cluster 2 nodes and a witness, 2 instances\"");
    let (nodes, instances) = line.strip_prefix("cluster ").and_then(|rest| rest.split_once(", ")).ok_or_else(usage)?;
    let kinds = match nodes {
        "2 nodes and a witness" => "ccw",
        "3 nodes" => "ccc",
        _ => {
            return Err(format!(
                "a cluster of \"{nodes}\" can't be simulated, only \"2 nodes and a witness\" or \"3 nodes\""
            ));
        }
    };
    let count = instances.split(' ').next().and_then(|count| count.parse().ok()).ok_or_else(usage)?;
    if !(1..=9).contains(&count) {
        return Err(format!("{count} instances can't be simulated, only 1 to 9"));
    }
    Ok(Steps { kinds, instances: count, steps: Vec::new() })
}

/// Parses lines up to the `end` of the `repeat` in `repeat_line`, or to the end of the script.
fn block(
    of: &Steps,
    lines: &mut dyn Iterator<Item = (usize, String)>,
    repeat_line: Option<usize>,
) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    while let Some((line, text)) = lines.next() {
        let wrong = |why| format!("line {line}: {why}");
        let (word, rest) = text.split_once(' ').unwrap_or((&text, ""));
        let what = match word {
            "end" if repeat_line.is_some() => return Ok(steps),
            "repeat" => {
                let count = rest.strip_suffix(" times").and_then(|count| count.parse().ok());
                let count = count.ok_or_else(|| wrong(format!("\"{text}\" is not like \"repeat 10 times\"")))?;
                StepKind::Repeat(count, block(of, lines, Some(line))?)
            }
            _ => single(of, word, rest).map_err(wrong)?,
        };
        steps.push(Step { line, text, kind: what });
    }
    match repeat_line {
        Some(line) => Err(format!("line {line}: there is no \"end\" to this \"repeat\"")),
        None => Ok(steps),
    }
}

fn single(of: &Steps, word: &str, rest: &str) -> Result<StepKind, String> {
    match word {
        "at" => {
            let (since_step, rest) = rest.strip_prefix('+').map_or((false, rest), |rest| (true, rest));
            let words: Vec<&str> = rest.splitn(3, ' ').collect();
            let [count, unit, what] = words[..] else {
                return Err("after \"at\" comes a time, then what happens".into());
            };
            let (action, names) = find(of, &ACTIONS, what)?;
            Ok(StepKind::At { time: time(&format!("{count} {unit}"))?, since_step, action, names })
        }
        "until" => {
            let (what, within) =
                rest.rsplit_once(" within ").ok_or("\"until\" needs a \"within\", like \"within 5 s\"")?;
            let (claim, names) = find(of, &CLAIMS, what)?;
            Ok(StepKind::Until { claim, names, within: time(within)? })
        }
        "holds" => find(of, &CLAIMS, rest).map(|(claim, names)| StepKind::Holds { claim, names }),
        _ => Err(format!("a line begins with at, until, holds, repeat or end, not with \"{word}\"")),
    }
}

/// Matches a text against a list of patterns.
fn find<T: Copy>(of: &Steps, all: &[(&str, T)], text: &str) -> Result<(T, Names), String> {
    let words: Vec<&str> = text.split(' ').map(singular).collect();
    let Some((what, captures)) = all.iter().find_map(|(pattern, what)| Some((*what, match_pattern(pattern, &words)?)))
    else {
        let known: Vec<&str> = all.iter().map(|(pattern, _)| *pattern).collect();
        return Err(format!("\"{text}\" is not known; there is: {}", known.join("; ")));
    };
    let mut names = Names::default();
    for (kind, name) in captures {
        match kind {
            "NODE" => names.nodes.push(nodes(of, &name)?),
            "VM" => names.instances = instances(of, &name)?,
            _ => names.time = time(&name)?,
        }
    }
    Ok((what, names))
}

/// Converts a plural verb to the singular, so that a step can name several nodes.
fn singular(word: &str) -> &str {
    const MANY: [(&str, &str); 9] = [
        ("are", "is"),
        ("become", "becomes"),
        ("go", "goes"),
        ("hang", "hangs"),
        ("lose", "loses"),
        ("reach", "reaches"),
        ("run", "runs"),
        ("stay", "stays"),
        ("wait", "waits"),
    ];
    MANY.iter().find(|(many, _)| *many == word).map_or(word, |(_, one)| one)
}

/// Returns the text of each placeholder, if the words match the pattern.
fn match_pattern<'a>(pattern: &'a str, words: &[&str]) -> Option<Vec<(&'a str, String)>> {
    let mut pattern = pattern.split(' ').peekable();
    let (mut at, mut found) = (0, Vec::new());
    while let Some(part) = pattern.next() {
        if !part.chars().all(char::is_uppercase) {
            (words.get(at) == Some(&singular(part))).then_some(())?;
            at += 1;
            continue;
        }
        let end = match pattern.peek() {
            Some(next) => at + words[at..].iter().position(|word| *word == singular(next))?,
            None => words.len(),
        };
        (end > at).then_some(())?;
        found.push((part, words[at..end].join(" ")));
        at = end;
    }
    (at == words.len()).then_some(found)
}

fn nodes(of: &Steps, text: &str) -> Result<Vec<usize>, String> {
    let all = 0..of.kinds.len();
    if text == "all" || text == "all nodes" {
        return Ok(all.collect());
    }
    let known: Vec<String> = all.map(|node| super::name(of.kinds, node)).collect();
    let one = |name: &str| {
        let unknown = || format!("there is no \"{name}\"; the cluster has {}", known.join(", "));
        known.iter().position(|known| known == name).ok_or_else(unknown)
    };
    text.split(" and ").map(one).collect()
}

fn instances(of: &Steps, text: &str) -> Result<Vec<usize>, String> {
    if text == "all instances" {
        return Ok((0..of.instances).collect());
    }
    let one = |name: &str| {
        let number = name.strip_prefix("vm").and_then(|number| number.parse().ok());
        let known = number.filter(|number: &usize| (1..=of.instances).contains(number));
        known.map(|number| number - 1).ok_or(format!("there is no \"{name}\"; the last instance is vm{}", of.instances))
    };
    text.split(" and ").map(one).collect()
}

/// Parses a duration into microseconds.
fn time(text: &str) -> Result<u64, String> {
    let wrong = || format!("\"{text}\" is not a time like \"5 s\" or \"300 ms\"");
    let (count, unit) = text.split_once(' ').ok_or_else(wrong)?;
    let count: u64 = count.parse().map_err(|_| wrong())?;
    match unit {
        "ms" => Ok(count * 1_000),
        "s" => Ok(count * 1_000_000),
        "min" => Ok(count * 60_000_000),
        _ => Err(wrong()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "cluster  2 nodes and a witness, 2 instances\n";

    #[test]
    fn lines_are_understood() {
        let steps = parse(&format!(
            "# a remark\n\n{HEAD}at 3 s   node01 and the witness lose power\nrepeat 2 times\n  until vm1 runs on node02 within 500 ms\nend\nholds vm2 waits no longer than 2 s"
        ));
        let steps = steps.unwrap();
        assert_eq!((steps.kinds, steps.instances, steps.steps.len()), ("ccw", 2, 3));
        let names = Names { nodes: vec![vec![0, 2]], ..Names::default() };
        let at = StepKind::At { time: 3_000_000, since_step: false, action: Action::PowerOff, names };
        assert_eq!(steps.steps[0], Step { line: 4, text: "at 3 s node01 and the witness lose power".into(), kind: at });
        let StepKind::Repeat(2, inner) = &steps.steps[1].kind else { panic!("{:?}", steps.steps[1]) };
        let names = Names { nodes: vec![vec![1]], instances: vec![0], ..Names::default() };
        assert_eq!(inner[0].kind, StepKind::Until { claim: Claim::RunsOn, names, within: 500_000 });
        let names = Names { instances: vec![1], time: 2_000_000, ..Names::default() };
        assert_eq!(steps.steps[2].kind, StepKind::Holds { claim: Claim::Waits, names });
    }

    #[test]
    fn every_action_and_claim_can_be_written() {
        let fill = |pattern: &str| pattern.replace("NODE", "node01").replace("VM", "vm1").replace("TIME", "1 s");
        let of = parse(HEAD).unwrap();
        for (pattern, action) in ACTIONS {
            assert_eq!(find(&of, &ACTIONS, &fill(pattern)).unwrap().0, action, "{pattern}");
        }
        for (pattern, claim) in CLAIMS {
            assert_eq!(find(&of, &CLAIMS, &fill(pattern)).unwrap().0, claim, "{pattern}");
        }
    }

    /// An error names its line and what was expected.
    #[test]
    fn mistakes_are_explained() {
        for (text, error) in [
            ("", "there are no steps"),
            ("cluster 4 nodes, 2 instances", "line 1: a cluster of \"4 nodes\" can't be simulated"),
            ("at 3 s node01 hangs", "line 1: \"at 3 s node01 hangs\" is not like \"cluster"),
            ("cluster 3 nodes, 10 instances", "line 1: 10 instances can't be simulated"),
        ] {
            assert!(parse(text).unwrap_err().starts_with(error), "{text}: {:?}", parse(text));
        }
        for (text, error) in [
            ("at 3 s node07 hangs", "line 2: there is no \"node07\"; the cluster has node01, node02, the witness"),
            ("at 3 s node01 explodes", "line 2: \"node01 explodes\" is not known; there is: everything is healed; "),
            ("at 3 h node01 hangs", "line 2: \"3 h\" is not a time like \"5 s\""),
            ("at once", "line 2: after \"at\" comes a time"),
            ("until vm1 runs", "line 2: \"until\" needs a \"within\""),
            ("until vm3 runs within 1 s", "line 2: there is no \"vm3\"; the last instance is vm2"),
            ("then vm1 runs", "line 2: a line begins with at, until, holds, repeat or end, not with \"then\""),
            ("repeat often", "line 2: \"repeat often\" is not like \"repeat 10 times\""),
            ("repeat 2 times\nat +1 s node01 hangs", "line 2: there is no \"end\""),
            ("end", "line 2: a line begins with"),
        ] {
            let result = parse(&format!("{HEAD}{text}"));
            assert!(result.as_ref().is_err_and(|why| why.starts_with(error)), "{text}: {result:?}");
        }
    }
}
