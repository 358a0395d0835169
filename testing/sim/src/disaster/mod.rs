//! Disasters that have happened to others, played against a whole simulated cluster. Each has a folder in `disasters`: what
//! happened to whom, and the steps ([`steps`]).

mod course;
mod play;
mod steps;
#[cfg(test)]
mod tests;

/// A folder of `disasters`.
#[derive(Clone, Copy, Debug)]
pub struct Disaster {
    /// Its name.
    pub name: &'static str,
    /// What happened to whom, and what Cardume does.
    pub readme: &'static str,
    /// What happens here.
    pub steps: &'static str,
}

macro_rules! disasters {
    ($($name:literal),* $(,)?) => {
        /// All of them.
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
    /// Its title.
    pub fn title(&self) -> &'static str {
        self.readme.lines().next().unwrap_or_default().trim_start_matches("# ")
    }

    /// Plays it; the seed decides what is left to chance: delays, clocks, what guests do. What happens goes to `tell`, a line each.
    ///
    /// # Errors
    /// What did not come to be as the steps say, or a broken promise of the protocol.
    pub fn play(&self, seed: u64, tell: &mut dyn FnMut(String)) -> Result<(), String> {
        play(self.steps, seed, tell)
    }
}

/// Plays the text of `steps`.
///
/// # Errors
/// As [`Disaster::play`], and a line that can't be understood.
pub fn play(steps: &str, seed: u64, tell: &mut dyn FnMut(String)) -> Result<(), String> {
    play::Stage::new(&steps::parse(steps)?, seed, tell)?.run()
}

/// What a node is called.
fn name(kinds: &str, node: usize) -> String {
    match kinds.as_bytes().get(node) {
        Some(b'w') => "the witness".to_owned(),
        _ => format!("node{:02}", node + 1),
    }
}
