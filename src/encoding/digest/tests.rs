use std::collections::{HashMap, HashSet};

use super::*;

#[test]
fn small_differences_change_the_digest() {
    let map = |a, b| digest(&HashMap::from([("a", a), ("b", b)]));
    assert_ne!(map(1, 2), map(2, 1));
    assert_ne!(digest(&(1, 2)), digest(&(2, 1)));
    assert_ne!(digest(&vec![1, 4]), digest(&vec![2, 3]));
    assert_ne!(digest(&vec![0]), digest(&vec![0, 0]));
    assert_ne!(digest(&Some(0)), digest(&None::<u8>));
    assert_ne!(digest("ab"), digest("ba"));
}

#[test]
fn the_fast_hash_sees_each_bit_and_the_length() {
    let mut seen = HashSet::new();
    for len in 0..70 {
        assert!(seen.insert(fast_hash(&vec![0; len])));
        for bit in 0..len * 8 {
            let mut bytes = vec![0; len];
            bytes[bit / 8] = 1 << (bit % 8);
            assert!(seen.insert(fast_hash(&bytes)), "bit {bit} of {len} bytes");
        }
    }
}

#[test]
fn no_mode_confuses_values_that_consist_of_small_numbers() {
    for mode in [Mode::Fast, Mode::Strict] {
        let mut seen = HashSet::new();
        for [a, b, c, d] in (0..4_096_u16).map(|it| [0, 3, 6, 9].map(|at| it >> at & 7)) {
            assert!(seen.insert(mode.digest(&(a, b, c, d))));
            assert!(seen.insert(mode.digest(&HashMap::from([(a, b), (8 + c, d)]))));
            assert!(seen.insert(mode.digest(&vec![(a, b), (8 + c, d)])));
        }
    }
}

#[test]
fn the_digest_is_that_of_earlier_releases() {
    let value = (
        HashMap::from([("a", vec![Some(-1), None])]),
        0.5,
        Ok::<_, ()>(7_u128),
    );
    assert_eq!(digest(&value), 0xa3aa_61f8_363d_7b70);
}
