use super::Standing::{Doubted, Outvoted, Trusted, Unchecked, Unconfirmed};
use super::*;
use crate::agreement::{Field, Mismatch};

const OTHER: u64 = 0x400;

fn digest() -> Arc<Digest> {
    Arc::new(Digest {
        fingerprint: Some(0x101),
        ..Digest::exact(9, 0x202)
    })
}

#[test]
fn a_verdict_decides_the_standing_and_the_checkpoint() {
    let (old, new) = (Some(5), Some(9));
    let hash = digest().complete;
    let (shared, pending) = (Verdict::Shared { hash }, Verdict::Pending);
    let outvoted = |binds| Verdict::Outvoted { hash, binds };
    let split = |binds| Verdict::Split { hash, binds };
    for (before, verdict, awaits_rules, after, checkpoint) in [
        (Trusted, shared, false, Trusted, new),
        (Doubted, shared, true, Trusted, new),
        (Outvoted, shared, false, Trusted, new),
        (Trusted, outvoted(true), false, Outvoted, None),
        (Trusted, outvoted(true), true, Doubted, old),
        (Trusted, outvoted(false), true, Doubted, old),
        (Trusted, outvoted(false), false, Trusted, old),
        (Trusted, split(true), false, Doubted, old),
        (Trusted, split(false), true, Doubted, old),
        (Trusted, split(false), false, Trusted, old),
        (Outvoted, split(true), false, Outvoted, old),
        (Unconfirmed, shared, true, Trusted, new),
        (Unconfirmed, outvoted(true), false, Outvoted, None),
        (Unconfirmed, outvoted(false), true, Unconfirmed, old),
        (Unconfirmed, split(true), false, Unconfirmed, old),
        (Unchecked, shared, false, Trusted, new),
        (Unchecked, outvoted(true), false, Outvoted, None),
        (Unchecked, outvoted(false), true, Unchecked, old),
        (Trusted, pending, false, Trusted, old),
        (Outvoted, pending, false, Outvoted, old),
    ] {
        let mut history = History {
            checkpoint: Some(Digest::exact(5, 1).into()),
            standing: before,
            executable: 0,
        };
        history.judge(&digest(), verdict, awaits_rules);
        assert_eq!(
            (history.standing, history.checkpoint.map(|it| it.index)),
            (after, checkpoint),
            "{before:?} {verdict:?} {awaits_rules}"
        );
    }
}

#[test]
fn an_older_comparison_and_a_pending_verdict_leave_the_checkpoint() {
    let checkpoint = Some(digest());
    for (digest, verdict) in [
        (Digest::exact(8, OTHER), Verdict::Shared { hash: OTHER }),
        (Digest::exact(10, OTHER), Verdict::Pending),
    ] {
        let mut history = History {
            checkpoint: checkpoint.clone(),
            standing: Trusted,
            executable: 0,
        };
        history.judge(&digest.into(), verdict, false);
        assert_eq!(
            (&history.checkpoint, history.standing),
            (&checkpoint, Trusted)
        );
    }
}

#[test]
fn an_empty_state_is_judged_like_any_other() {
    let (hash, binds) = (0, true);
    for (verdict, standing, checkpoint) in [
        (Verdict::Shared { hash }, Trusted, Some(10)),
        (Verdict::Outvoted { hash, binds }, Outvoted, None),
    ] {
        let mut history = History::default();
        history.judge(&Digest::exact(10, hash).into(), verdict, false);
        assert_eq!(
            (history.standing, history.checkpoint.map(|it| it.index)),
            (standing, checkpoint)
        );
    }
}

#[test]
fn a_digest_without_fields_agrees_with_one_that_shares_any_hash() {
    for (fingerprint, complete, is_reached) in [
        (0x101, OTHER, true),
        (OTHER, 0x202, true),
        (OTHER, OTHER, false),
        (0x100, 0x200, false),
    ] {
        let checkpoint = Digest {
            fingerprint: Some(fingerprint),
            ..Digest::exact(9, complete)
        };
        assert_eq!(
            digest().agrees_with(&checkpoint),
            is_reached,
            "{checkpoint:x?}"
        );
    }
}

#[test]
fn a_field_that_only_one_state_has_must_hold_its_default() {
    let field = |path, parent, hash, is_default| Field {
        path,
        parent,
        name: 100 + path,
        hash,
        is_default,
    };
    let state = |complete, fields: &[Field]| Digest {
        fields: [field(0, 0, 1, None)]
            .iter()
            .chain(fields)
            .copied()
            .collect(),
        ..Digest::exact(9, complete)
    };
    let (yes, no) = (Some(true), Some(false));
    let (old, skipped) = (field(1, 0, 7, no), field(103, 0, 0, yes));
    for (fields, agrees) in [
        (&[old, field(2, 0, 5, yes)][..], true),
        (&[old, field(2, 0, 5, None)], true),
        (&[old, field(2, 0, 5, no)], false),
        (&[old, field(2, 0, 5, yes), field(4, 2, 6, no)], true),
        (&[field(1, 0, 8, no), field(2, 0, 5, yes)], false),
        (&[field(2, 0, 5, yes)], false),
        (&[old, field(3, 0, 5, None)], false),
        (&[old, skipped], false),
    ] {
        let (a, b) = (state(1, &[old, skipped]), state(2, fields));
        assert_eq!(
            [a.agrees_with(&b), b.agrees_with(&a)],
            [agrees; 2],
            "{fields:?}"
        );
    }
}

#[test]
fn a_mismatch_is_read_as_it_is_shown() {
    let mismatch = Mismatch::from(&Digest::exact(17, 0xab));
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
