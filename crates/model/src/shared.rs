//! A map whose copies share what neither has changed.
//!
//! Readers hold the state while the log goes on, and a batch of commands needs a state to go back to. So it is copied for most
//! entries of the log, with thousands of jobs and instances of which an entry changes one.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// As a [`BTreeMap`], also when it is written. A copy costs nothing; the first change to it a pointer for each value.
#[derive(Clone, Debug, PartialEq)]
pub struct SharedMap<K, V>(Arc<BTreeMap<K, Arc<V>>>);

#[allow(missing_docs, reason = "they are those of BTreeMap")]
impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key).map(Arc::as_ref)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        self.0.iter().map(|(key, value)| (key, value.as_ref()))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.0.keys()
    }

    pub fn values(&self) -> Values<'_, K, V> {
        Values(self.0.values())
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        Arc::make_mut(&mut self.0).get_mut(key).map(Arc::make_mut)
    }

    /// Copies each value that it comes past.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        Arc::make_mut(&mut self.0).values_mut().map(Arc::make_mut)
    }

    pub fn insert(&mut self, key: K, value: V) {
        Arc::make_mut(&mut self.0).insert(key, Arc::new(value));
    }

    pub fn remove(&mut self, key: &K) {
        Arc::make_mut(&mut self.0).remove(key);
    }
}

/// The values of a [`SharedMap`], in the order of their keys.
#[derive(Clone, Debug)]
pub struct Values<'a, K, V>(std::collections::btree_map::Values<'a, K, Arc<V>>);

impl<'a, K, V> Iterator for Values<'a, K, V> {
    type Item = &'a V;

    fn next(&mut self) -> Option<&'a V> {
        self.0.next().map(Arc::as_ref)
    }
}

impl<K, V> DoubleEndedIterator for Values<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(Arc::as_ref)
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord, V> std::ops::Index<&K> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        &self.0[key]
    }
}

impl<K: Ord + Clone + Serialize, V: Clone + Serialize> Serialize for SharedMap<K, V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.iter())
    }
}

impl<'de, K: Ord + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for SharedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let plain = BTreeMap::<K, V>::deserialize(from)?;
        Ok(Self(Arc::new(plain.into_iter().map(|(key, value)| (key, Arc::new(value))).collect())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_shares_only_what_was_not_changed() {
        let before: SharedMap<u8, String> = serde_json::from_str(r#"{"1":"a","2":"b"}"#).unwrap();
        let mut after = before.clone();
        after.get_mut(&2).unwrap().push('c');
        assert!(std::ptr::eq(&before[&1], &after[&1]));
        assert_eq!(before[&2], "b");
        assert_eq!(serde_json::to_string(&after).unwrap(), r#"{"1":"a","2":"bc"}"#);
    }
}
