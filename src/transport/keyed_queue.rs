//! A queue in which each key occurs once.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

/// Up to this many keys are searched one by one. A node's messages for one peer have two keys, and hashing them would
/// cost more than sending them.
const FEW: usize = 8;

/// An empty queue keeps memory for at most this many values. The memory of a larger burst is freed.
const KEPT: usize = 1_024;

/// Values by key, in the order in which the keys came. A new value for a key replaces the old one and keeps its
/// position, so there are never more values than keys.
#[derive(Debug)]
pub(crate) struct KeyedQueue<K, V> {
    entries: VecDeque<(K, V)>,
    /// How many entries have left the front.
    popped: u64,
    /// The number of each key's entry, counted from the first entry ever. Subtract `popped` to get its index in
    /// `entries`. Empty while there are few keys.
    numbers: HashMap<K, u64>,
}

impl<K, V> KeyedQueue<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

impl<K: Clone + Eq + Hash, V> KeyedQueue<K, V> {
    /// Sets the value of a key. A new key goes to the end of the queue.
    pub(crate) fn put(&mut self, key: K, value: V) {
        if let Some(present) = self.get_mut(&key) {
            *present = value;
        } else {
            self.push(key, value);
        }
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let index = if self.numbers.is_empty() {
            self.entries.iter().position(|(other, _)| other == key)?
        } else {
            usize::try_from(self.numbers.get(key)? - self.popped).ok()?
        };
        self.entries.get_mut(index).map(|(_, value)| value)
    }

    fn push(&mut self, key: K, value: V) {
        if !self.numbers.is_empty() {
            let number = self.popped + self.entries.len() as u64;
            self.numbers.insert(key.clone(), number);
        }
        self.entries.push_back((key, value));
        if self.numbers.is_empty() && self.entries.len() > FEW {
            let keys = self.entries.iter().map(|(key, _)| key.clone());
            self.numbers.extend(keys.zip(self.popped..));
        }
    }

    /// Removes the first key and its value.
    pub(crate) fn pop(&mut self) -> Option<(K, V)> {
        let (key, value) = self.entries.pop_front()?;
        self.popped += 1;
        // Even an empty map would hash the key, which is a twelfth of the instructions of a heartbeat round.
        if !self.numbers.is_empty() {
            self.numbers.remove(&key);
        }
        if self.entries.is_empty() && self.entries.capacity() > KEPT {
            *self = Self::default();
        }
        Some((key, value))
    }
}

impl<K, V> Default for KeyedQueue<K, V> {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            popped: 0,
            numbers: HashMap::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_leaves_no_memory_behind() {
        let mut queue = KeyedQueue::default();
        for burst in [10, 100_000_u32] {
            for key in 0..burst {
                queue.put(key, key);
            }
            while queue.pop().is_some() {}
            assert!(queue.entries.capacity() <= KEPT && queue.numbers.capacity() <= 2 * KEPT);
        }
    }

    #[test]
    fn each_key_keeps_its_position_and_newest_value() {
        for keys in [2, FEW, FEW + 1, 100] {
            let mut queue = KeyedQueue::default();
            for round in 0..3 {
                for key in 0..keys {
                    queue.put(key, (key, round));
                }
            }
            assert_eq!(queue.len(), keys);
            let (first, value) = queue.pop().unwrap();
            assert_eq!((first, value), (0, (0, 2)));
            queue.put(0, (0, 7));
            for key in 1..keys {
                assert_eq!(queue.pop(), Some((key, (key, 2))), "{keys} keys");
            }
            assert_eq!(queue.get_mut(&1), None);
            assert_eq!((queue.pop(), queue.pop()), (Some((0, (0, 7))), None));
        }
    }
}
