//! Small sets of nodes, blocks or writes, in one byte.

use std::fmt;

/// A set of numbers below eight.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Set(u8);

impl Set {
    pub const EMPTY: Set = Set(0);

    pub fn one(item: usize) -> Self {
        Set(1 << item)
    }

    pub fn below(end: usize) -> Self {
        Set((1 << end) - 1)
    }

    pub fn has(self, item: usize) -> bool {
        self.0 & 1 << item != 0
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn add(&mut self, item: usize) {
        self.0 |= 1 << item;
    }

    pub fn remove(&mut self, item: usize) {
        self.0 &= !(1 << item);
    }

    pub fn and(self, other: Set) -> Self {
        Set(self.0 & other.0)
    }

    pub fn or(self, other: Set) -> Self {
        Set(self.0 | other.0)
    }

    pub fn without(self, other: Set) -> Self {
        Set(self.0 & !other.0)
    }

    pub fn iter(self) -> impl Iterator<Item = usize> {
        (0..8).filter(move |item| self.has(*item))
    }
}

impl FromIterator<usize> for Set {
    fn from_iter<I: IntoIterator<Item = usize>>(items: I) -> Self {
        items.into_iter().fold(Set::EMPTY, |set, item| set.or(Set::one(item)))
    }
}

impl fmt::Debug for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}
