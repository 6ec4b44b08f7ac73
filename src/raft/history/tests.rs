use super::Finding::{Majority, Pending, Split};
use super::Standing::{Doubted, Outvoted, Trusted};
use super::*;

const OTHER: u64 = 0x400;

fn digest() -> Digest {
    Digest {
        index: 9,
        fingerprint: 0x101,
        complete: 0x202,
        variants: vec![0x303],
    }
}

#[test]
fn a_verdict_decides_the_standing_and_the_checkpoint() {
    let (old, new) = (Some(5), Some(9));
    for (before, finding, hash, binds, awaits_rules, after, checkpoint) in [
        (Trusted, Majority, 0x101, true, false, Trusted, new),
        (Doubted, Majority, 0x202, false, true, Trusted, new),
        (Outvoted, Majority, 0x303, true, false, Trusted, new),
        (Trusted, Majority, OTHER, true, false, Outvoted, None),
        (Trusted, Majority, OTHER, true, true, Doubted, old),
        (Trusted, Majority, OTHER, false, true, Doubted, old),
        (Trusted, Majority, OTHER, false, false, Trusted, old),
        (Trusted, Split, 0x202, true, false, Doubted, old),
        (Trusted, Split, OTHER, false, true, Doubted, old),
        (Trusted, Split, OTHER, false, false, Trusted, old),
        (Outvoted, Split, OTHER, true, false, Outvoted, old),
        (Trusted, Pending, OTHER, true, false, Trusted, old),
        (Outvoted, Pending, 0x202, true, false, Outvoted, old),
    ] {
        let mut history = History {
            checkpoint: Some(Digest::exact(5, 1).checkpoint()),
            standing: before,
        };
        history.judge(&digest(), Verdict::new(finding, hash, binds), awaits_rules);
        assert_eq!(
            (history.standing, history.checkpoint.map(|it| it.index)),
            (after, checkpoint),
            "{before:?} {finding:?} {hash:x} {binds} {awaits_rules}"
        );
    }
}

#[test]
fn an_older_comparison_a_majority_of_failed_digests_and_an_older_leader_leave_the_checkpoint() {
    let checkpoint = Some(digest().checkpoint());
    for (digest, verdict) in [
        (Digest::exact(8, OTHER), Verdict::new(Majority, OTHER, true)),
        (Digest::exact(10, 0), Verdict::new(Majority, 0, true)),
        (Digest::exact(10, OTHER), Verdict::new(Majority, 0, true)),
        (Digest::exact(10, OTHER), Verdict::new(Split, 0, true)),
        (Digest::exact(10, OTHER), Verdict::default()),
    ] {
        let standing = Trusted;
        let mut history = History {
            checkpoint,
            standing,
        };
        history.judge(&digest, verdict, false);
        assert_eq!(
            history,
            History {
                checkpoint,
                standing
            }
        );
    }
}

#[cfg(feature = "replicated")]
#[test]
fn a_replay_reaches_a_checkpoint_with_which_it_shares_any_hash() {
    for (fingerprint, complete, is_reached) in [
        (0x101, OTHER, true),
        (OTHER, 0x202, true),
        (0x303, OTHER, true),
        (OTHER, 0x303, true),
        (OTHER, OTHER, false),
        (0x100, 0x200, false),
    ] {
        let checkpoint = Checkpoint {
            index: 9,
            fingerprint,
            complete,
        };
        assert_eq!(digest().reaches(checkpoint), is_reached, "{checkpoint:x?}");
    }
}

#[test]
fn a_mismatch_is_read_as_it_is_shown() {
    let mismatch = Mismatch::from(Digest::exact(17, 0xab).checkpoint());
    assert_eq!(mismatch.to_string(), "17-00000000000000ab");
    assert_eq!("17-00000000000000AB".parse(), Ok(mismatch));
    for wrong in [
        "17",
        "17-ab",
        "-00000000000000ab",
        "17-00000000000000ag",
        "true",
    ] {
        assert_eq!(wrong.parse::<Mismatch>(), Err(()), "{wrong}");
    }
}
