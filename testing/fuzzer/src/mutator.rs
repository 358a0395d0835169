//! Seeded random choices, and the mutation of bytes and text.

/// Byte patterns that tend to break lengths and offsets.
const EDGE_BYTES: [&[u8]; 8] = [&[0], &[0xff], &[0; 4], &[0; 8], &[0xff; 4], &[0xff; 8], &[0x7f], &[0x80]];

/// Numbers that tend to break conversions and arithmetic. Each is valid JSON.
pub(crate) const EDGE_NUMBERS: [&str; 20] = [
    "0",
    "1",
    "-1",
    "0.5",
    "1e-320",
    "1e308",
    "-1e308",
    "127",
    "255",
    "1023",
    "65535",
    "65536",
    "2147483647",
    "4294967295",
    "4294967296",
    "17592186044416",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "18446744073709551616",
];

/// Strings that are special to some parser, or that have multi-byte characters.
const EDGE_TEXTS: [&str; 26] = [
    "", " ", "\n", "\r\n", "\0", "\"", "'", "\\", ",", ":", "=", "-", "+", ".", "(", ")", "[", "{", "%", "*", "é", "İ",
    "𝄞", "\u{202e}", "NaN", "inf",
];

/// A source of choices and mutations that is determined by its seed.
#[derive(Debug)]
pub struct Mutator {
    rng: seeded::Rng,
    /// The approximate maximum of bytes that one mutation adds.
    pub growth: usize,
}

impl Mutator {
    /// Creates a mutator from a seed.
    pub fn new(seed: u64) -> Self {
        Self { rng: seeded::Rng::new(seed), growth: 128 << 10 }
    }

    /// Returns the next number (SplitMix64).
    pub fn number(&mut self) -> u64 {
        self.rng.next_u64()
    }

    /// Returns a number below `end`, which must not be 0.
    pub fn below(&mut self, end: usize) -> usize {
        (self.number() % end as u64) as usize
    }

    /// Returns true with a probability of one in `times`.
    pub fn once_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    /// Picks one element.
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> &'a T {
        &of[self.below(of.len())]
    }

    /// Returns how often to repeat `size` bytes. Each order of magnitude up to [`Self::growth`] is equally likely.
    pub fn repetitions(&mut self, size: usize) -> usize {
        (self.growth >> self.below(self.growth.ilog2() as usize)) / size.max(1) + 2
    }

    /// Returns a sample with a few ranges overwritten, some with a change of length.
    pub fn bytes(&mut self, samples: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = self.pick(samples).clone();
        for _ in 0..=self.below(3) {
            // Prefer non-zero bytes, to avoid wasting mutations on padding.
            let content: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
            let anywhere = self.once_in(5) || content.is_empty();
            let at = if anywhere { self.below(bytes.len() + 1) } else { *self.pick(&content) };
            let put = match self.below(2) {
                0 => self.pick(&EDGE_BYTES).to_vec(),
                _ => (0..self.below(9)).map(|_| self.below(256) as u8).collect(),
            };
            let take = if self.once_in(5) { self.below(9) } else { put.len() };
            bytes.splice(at..(at + take).min(bytes.len()), put);
        }
        bytes
    }

    /// Like [`Self::bytes`], but usually lets `seal` correct checksums and lengths afterwards.
    pub fn sealed(&mut self, samples: &[Vec<u8>], seal: fn(Vec<u8>) -> Vec<u8>) -> Vec<u8> {
        let bytes = self.bytes(samples);
        if self.once_in(5) { bytes } else { seal(bytes) }
    }

    /// Returns a sequence of messages. Most are intact, so that the parser gets past the earlier ones.
    pub fn messages(&mut self, samples: &[Vec<u8>], count: usize) -> Vec<u8> {
        (0..count)
            .flat_map(|_| if self.once_in(4) { self.bytes(samples) } else { self.pick(samples).clone() })
            .collect()
    }

    /// Returns a sample with a few tokens replaced, removed or repeated.
    pub fn text(&mut self, samples: &[impl AsRef<str>]) -> String {
        let mut parts = tokens(self.pick(samples).as_ref());
        for _ in 0..=self.below(3) {
            let at = self.below(parts.len());
            let end = (at + 1 + self.below(4)).min(parts.len());
            match self.below(8) {
                0 | 1 => {
                    let numbers: Vec<usize> = (0..parts.len()).filter(|at| parts[*at].parse::<u64>().is_ok()).collect();
                    let at = if numbers.is_empty() { at } else { *self.pick(&numbers) };
                    parts[at] = self.pick(&EDGE_NUMBERS).to_string();
                }
                2 => parts[at] = self.pick(&EDGE_TEXTS).to_string(),
                3 => parts[at].push_str(self.pick::<&str>(&EDGE_TEXTS)),
                4 => {
                    let others = tokens(self.pick(samples).as_ref());
                    parts[at] = self.pick(&others).clone();
                }
                5 => parts[at..end].fill(String::new()),
                6 => parts.truncate(at + 1),
                _ => {
                    let run = parts[at..end].concat();
                    parts.splice(at..end, [run.repeat(self.repetitions(run.len()))]);
                }
            }
        }
        parts.concat()
    }
}

/// Splits a text into runs of digits, runs of letters and single other characters. There is at least one token.
fn tokens(text: &str) -> Vec<String> {
    let chars: Vec<char> = text.chars().collect();
    let joins = |a: &char, b: &char| (a.is_numeric() && b.is_numeric()) || (a.is_alphabetic() && b.is_alphabetic());
    if text.is_empty() { vec![String::new()] } else { chars.chunk_by(joins).map(String::from_iter).collect() }
}
