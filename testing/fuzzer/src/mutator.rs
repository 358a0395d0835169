//! Seeded choices, and the mutation of bytes and of text.

/// Bytes at which lengths and offsets go wrong.
const EDGE_BYTES: [&[u8]; 8] = [&[0], &[0xff], &[0; 4], &[0; 8], &[0xff; 4], &[0xff; 8], &[0x7f], &[0x80]];

/// Numbers at which conversions and arithmetic go wrong. Each is valid JSON.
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

/// Text that has a meaning to some parser, or whose bytes and characters differ in number.
const EDGE_TEXTS: [&str; 26] = [
    "", " ", "\n", "\r\n", "\0", "\"", "'", "\\", ",", ":", "=", "-", "+", ".", "(", ")", "[", "{", "%", "*", "é", "İ",
    "𝄞", "\u{202e}", "NaN", "inf",
];

/// Makes choices and mutations that are the same for the same seed.
#[derive(Debug)]
pub struct Mutator {
    rng: seeded::Rng,
    /// About the most bytes that one mutation adds.
    pub growth: usize,
}

impl Mutator {
    /// The choices of a seed.
    pub fn new(seed: u64) -> Self {
        Self { rng: seeded::Rng::new(seed), growth: 128 << 10 }
    }

    /// The next number (SplitMix64).
    pub fn number(&mut self) -> u64 {
        self.rng.next_u64()
    }

    /// A number below `end`, which is not 0.
    pub fn below(&mut self, end: usize) -> usize {
        (self.number() % end as u64) as usize
    }

    /// True once in so many times.
    pub fn once_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    /// One of several things.
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> &'a T {
        &of[self.below(of.len())]
    }

    /// How often to repeat something of `size` bytes: each order of magnitude up to [`Self::growth`] is as likely.
    pub fn repetitions(&mut self, size: usize) -> usize {
        (self.growth >> self.below(self.growth.ilog2() as usize)) / size.max(1) + 2
    }

    /// A sample with a few places overwritten, some of them with more or fewer bytes than were there.
    pub fn bytes(&mut self, samples: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = self.pick(samples).clone();
        for _ in 0..=self.below(3) {
            // Mostly not in zeroes, of which all padding is.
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

    /// As [`Self::bytes`], mostly after `seal` has corrected checksums and lengths.
    pub fn sealed(&mut self, samples: &[Vec<u8>], seal: fn(Vec<u8>) -> Vec<u8>) -> Vec<u8> {
        let bytes = self.bytes(samples);
        if self.once_in(5) { bytes } else { seal(bytes) }
    }

    /// Several messages, one after the other. Most are intact, so that what follows a mutated one is reached.
    pub fn messages(&mut self, samples: &[Vec<u8>], count: usize) -> Vec<u8> {
        (0..count)
            .flat_map(|_| if self.once_in(4) { self.bytes(samples) } else { self.pick(samples).clone() })
            .collect()
    }

    /// A sample with a few of its tokens replaced, removed or repeated.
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

/// Runs of digits, runs of letters, and each other character. There is at least one.
fn tokens(text: &str) -> Vec<String> {
    let chars: Vec<char> = text.chars().collect();
    let joins = |a: &char, b: &char| (a.is_numeric() && b.is_numeric()) || (a.is_alphabetic() && b.is_alphabetic());
    if text.is_empty() { vec![String::new()] } else { chars.chunk_by(joins).map(String::from_iter).collect() }
}
