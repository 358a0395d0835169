//! Replays published outages of other systems against a simulated cluster. Each has a directory in `disasters`, with an
//! account of the incident and its [`steps`].

mod narrator;
mod play;
mod steps;
#[cfg(test)]
mod tests;

/// One directory of `disasters`.
#[derive(Clone, Copy, Debug)]
pub struct Disaster {
    /// The directory's name.
    pub name: &'static str,
    /// The account of the incident, and of how Cardume handles it.
    pub readme: &'static str,
    /// The script that is replayed.
    pub steps: &'static str,
}

macro_rules! disasters {
    ($($name:literal),* $(,)?) => {
        /// All disasters.
        pub const ALL: &[Disaster] = &[$(Disaster {
            name: $name,
            readme: include_str!(concat!("../../disasters/", $name, "/README.md")),
            steps: include_str!(concat!("../../disasters/", $name, "/steps")),
        }),*];
    };
}

disasters! {
    "runs-twice",
    "one-fences-all",
    "power-loss",
    "fence-loop",
    "storage-hiccup",
    "flapping-links",
    "full-disk",
}

impl Disaster {
    /// Returns the title of the README.
    pub fn title(&self) -> &'static str {
        self.readme.lines().next().unwrap_or_default().trim_start_matches("# ")
    }

    /// Replays the disaster. The seed determines delays, clocks and guest I/O. Each line of the narrative is passed to
    /// `print`. The error is a step whose claim did not hold, or a violated invariant.
    pub fn play(&self, seed: u64, print: &mut dyn FnMut(String)) -> Result<(), String> {
        play(self.steps, seed, print)
    }
}

/// Replays a script. Fails as [`Disaster::play`] does, or on a syntax error.
pub fn play(steps: &str, seed: u64, print: &mut dyn FnMut(String)) -> Result<(), String> {
    play::Player::new(&steps::parse(steps)?, seed, print)?.run()
}

/// Returns a node's name in a script.
fn name(kinds: &str, node: usize) -> String {
    match kinds.as_bytes().get(node) {
        Some(b'w') => "the witness".to_owned(),
        _ => format!("node{:02}", node + 1),
    }
}
