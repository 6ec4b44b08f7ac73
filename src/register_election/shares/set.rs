//! A set of small numbers.

/// A set of shares. Each byte holds eight of them, so 1,000 shares take 125 bytes in a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct ShareSet(Vec<u8>);

impl ShareSet {
    pub(crate) fn contains(&self, number: u32) -> bool {
        let byte = self.0.get((number / 8) as usize);
        byte.is_some_and(|byte| byte >> (number % 8) & 1 == 1)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|byte| *byte == 0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u32> {
        let bytes = (0_u32..).zip(&self.0).filter(|(_, byte)| **byte != 0);
        bytes.flat_map(|(at, byte)| {
            (0..8)
                .filter(move |bit| byte >> bit & 1 == 1)
                .map(move |bit| at * 8 + bit)
        })
    }
}

impl FromIterator<u32> for ShareSet {
    fn from_iter<T: IntoIterator<Item = u32>>(numbers: T) -> Self {
        let mut bytes = Vec::new();
        for number in numbers {
            let at = (number / 8) as usize;
            if bytes.len() <= at {
                bytes.resize(at + 1, 0);
            }
            if let Some(byte) = bytes.get_mut(at) {
                *byte |= 1 << (number % 8);
            }
        }
        Self(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_holds_what_it_was_made_of() {
        for numbers in [vec![], vec![0], vec![7, 8], vec![3, 64, 9_999]] {
            let set: ShareSet = numbers.iter().copied().collect();
            assert_eq!(set.iter().collect::<Vec<_>>(), numbers);
            assert!((0..10_001).all(|number| set.contains(number) == numbers.contains(&number)));
            assert_eq!(set.is_empty(), numbers.is_empty());
        }
    }
}
