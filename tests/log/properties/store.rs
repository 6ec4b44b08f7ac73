//! The file that stores a vote. Whatever the file contains, opening it never panics, and never returns a vote from
//! damaged data.
//!
//! This module implements the format of a record again, from its documentation. So `open` is not checked by its own
//! code.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use arbitrary::{Arbitrary, Unstructured};
use streamraft::store::{FileStore, FileStoreError};
use streamraft::{Config, HardState, Membership, NodeId};

const MAGIC: &[u8] = b"streamraft";
const CLUSTER: &str = "orders";
const ME: &str = "a";

/// The offsets of the length, the checksum and the body.
const LEN_AT: usize = 11;
const SUM_AT: usize = 15;
const BODY_AT: usize = 19;

#[derive(Arbitrary, Debug)]
enum Input {
    /// Arbitrary bytes.
    Raw(Vec<u8>),
    /// Any body and any version, with the right magic, length and checksum.
    Sealed { version: Option<u8>, body: Vec<u8> },
    /// Any state in a valid record, for this node or another one.
    Saved(Saved),
    /// Any state in a record with one fault, which a checksum always detects.
    Damaged(Saved, Damage),
    /// Any state in a record with many faults.
    Mauled(Saved, Vec<Damage>),
}

#[derive(Arbitrary, Debug)]
struct Saved {
    /// In rare cases, the record is for another cluster or node, or has a state that no node can have.
    oddity: u8,
    term: u64,
    /// Ids are one letter, so that they often coincide.
    voted_for: Option<u8>,
    membership_term: u64,
    version: u64,
    edition: u64,
    voters: Vec<u8>,
    learners: Vec<u8>,
    target: Vec<u8>,
}

#[derive(Arbitrary, Debug)]
enum Damage {
    /// Changes up to 32 adjacent bits, somewhere in the file.
    Burst { at: u16, bits: [u8; 4] },
    /// Removes the end of the file.
    Cut(u16),
    /// Adds bytes to the end of the file.
    Longer(Vec<u8>),
}

/// Makes a file of these bytes, and checks everything that this module promises.
pub(crate) fn check(data: &[u8]) {
    let Ok(input) = Input::arbitrary_take_rest(Unstructured::new(data)) else {
        return;
    };
    match input {
        Input::Raw(bytes) => {
            let _ = opened(&bytes);
        }
        Input::Sealed { version, body } => {
            let version = version.unwrap_or(1);
            let found = opened(&sealed(version, &body));
            if version != 1 {
                assert!(
                    matches!(found, Err(FileStoreError::Version { found, .. }) if found == version)
                );
            }
        }
        Input::Saved(saved) => check_saved(&saved),
        Input::Damaged(saved, damage) => {
            let good = saved.bytes();
            let mut bytes = good.clone();
            if damage.strike(&mut bytes) {
                assert!(opened(&bytes).is_err(), "{damage:?} was not seen");
            }
        }
        Input::Mauled(saved, damages) => {
            let mut bytes = saved.bytes();
            for damage in damages {
                damage.strike(&mut bytes);
            }
            let _ = opened(&bytes);
        }
    }
}

/// A saved state is read unchanged if it is for this node, and if a node can have such a membership.
fn check_saved(saved: &Saved) {
    let state = saved.state();
    match opened(&saved.bytes()) {
        Ok(found) => assert_eq!(found, state),
        Err(FileStoreError::ForeignCluster { .. }) => assert!(saved.is_foreign_cluster()),
        Err(FileStoreError::ForeignNode { .. }) => assert!(saved.is_foreign_node()),
        Err(FileStoreError::Corrupt { .. }) => assert!(!is_possible(&state)),
        Err(error) => panic!("it was saved like that: {error}"),
    }
}

/// Opens a file with these bytes. The returned state must be in the file.
fn opened(bytes: &[u8]) -> Result<HardState, FileStoreError> {
    let folder = folder();
    let path = folder.join("vote");
    fs::write(&path, bytes).expect("a folder for tests can be written");
    let me: NodeId = ME.parse().expect("a good name");
    let result = FileStore::open(&path, me.clone(), CLUSTER);
    let after = fs::read(&path).expect("it was just written");
    assert!(result.is_ok() || after == bytes, "an error changed it");
    let (_store, saved) = result?;
    let state = saved.expect("a file that is there is not taken for one that is not");

    checked_body(bytes).expect("it took a record for good that is none");
    // A record of an earlier release was replaced by one in today's format.
    let body = checked_body(&after).expect("it writes good records");
    let (cluster, node_id, held): (String, NodeId, HardState) =
        postcard::from_bytes(body).expect("it read what is not there");
    assert_eq!((cluster.as_str(), &node_id, &held), (CLUSTER, &me, &state));
    assert!(is_possible(&state), "no node saves this: {state:?}");
    let config = Config::new(ME, [ME])
        .expect("good names")
        .restore(state.clone());
    let restorable = config.check().is_ok();
    assert!(
        restorable || state.term() > u64::MAX - (1 << 40),
        "no node can be restored from {state:?}"
    );
    Ok(state)
}

/// The body of a record in the documented format, or `None` if anything before the body is wrong.
fn checked_body(bytes: &[u8]) -> Option<&[u8]> {
    let (head, body) = bytes.split_at_checked(BODY_AT)?;
    let number = |at: usize| Some(u32::from_be_bytes(head.get(at..at + 4)?.try_into().ok()?));
    let is_record = head.starts_with(MAGIC) && head.get(MAGIC.len()) == Some(&1);
    let is_whole = usize::try_from(number(LEN_AT)?).ok()? == body.len();
    let is_right = number(SUM_AT)? == checksum(head.get(MAGIC.len()..SUM_AT)?, body);
    (is_record && is_whole && is_right).then_some(body)
}

fn checksum(version_and_len: &[u8], body: &[u8]) -> u32 {
    crc32fast::hash(&[version_and_len, body].concat())
}

/// A record with this body and a correct header.
fn sealed(version: u8, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len())
        .expect("a small body")
        .to_be_bytes();
    let sum = checksum(&[&[version], &len[..]].concat(), body).to_be_bytes();
    [MAGIC, &[version], &len, &sum, body].concat()
}

/// Whether a node can have this state.
fn is_possible(state: &HardState) -> bool {
    let membership = state.membership();
    let ascends = |ids: &[NodeId]| ids.is_sorted_by(|a, b| a < b);
    let lists = [&membership.voters, &membership.learners, &membership.target];
    let belongs = membership.version.number > 0;
    lists.iter().all(|ids| ascends(ids))
        && !membership
            .learners
            .iter()
            .any(|id| membership.voters.contains(id))
        && (!belongs || !membership.voters.is_empty() && !membership.target.is_empty())
        && membership.version.number <= u64::MAX - (1 << 40)
        && membership.version.term <= state.term()
}

impl Saved {
    fn bytes(&self) -> Vec<u8> {
        let cluster = if self.is_foreign_cluster() {
            "bills"
        } else {
            CLUSTER
        };
        let node_id = if self.is_foreign_node() { "z" } else { ME };
        let body = (cluster, node_id, self.state());
        sealed(1, &postcard::to_vec(&body).expect("it serializes"))
    }

    fn is_foreign_cluster(&self) -> bool {
        self.oddity % 16 == 1
    }

    fn is_foreign_node(&self) -> bool {
        self.oddity % 16 == 2
    }

    fn state(&self) -> HardState {
        let mut membership = Membership::initial(names(&self.voters));
        membership.learners = names(&self.learners);
        membership.target = names(&self.target);
        membership.version.term = self.membership_term;
        membership.version.number = self.version;
        membership.edition = self.edition;
        if self.oddity % 16 != 3 {
            make_possible(&mut membership, self.term);
        }
        HardState::new(self.term, self.voted_for.map(name), membership)
    }
}

/// Changes the membership to one that a node can have in this term.
fn make_possible(membership: &mut Membership<NodeId>, term: u64) {
    membership.version.term = membership.version.term.min(term);
    membership.version.number = membership.version.number.clamp(1, u64::MAX - (1 << 40));
    let Membership {
        voters,
        learners,
        target,
        ..
    } = membership;
    for list in [&mut *voters, learners, target] {
        list.sort();
        list.dedup();
    }
    if voters.is_empty() {
        voters.push(name(0));
    }
    if target.is_empty() {
        target.clone_from(voters);
    }
    learners.retain(|id| !voters.contains(id));
}

fn names(letters: &[u8]) -> Vec<NodeId> {
    letters.iter().copied().map(name).collect()
}

fn name(letter: u8) -> NodeId {
    char::from(b'a' + letter % 26)
        .to_string()
        .parse()
        .expect("one letter")
}

impl Damage {
    /// Damages the bytes. Returns whether they have changed.
    fn strike(&self, bytes: &mut Vec<u8>) -> bool {
        match self {
            Self::Burst { at, bits } => {
                let at = usize::from(*at) % bytes.len().max(1);
                // The change stays within one part of the record. Bits in two parts are not adjacent for the checksum.
                let part = [MAGIC.len(), SUM_AT, BODY_AT, bytes.len()];
                let end = part
                    .into_iter()
                    .find(|end| at < *end)
                    .unwrap_or(bytes.len());
                let struck = bytes.iter_mut().take(end).skip(at).zip(bits);
                struck.fold(false, |changed, (byte, bits)| {
                    *byte ^= bits;
                    changed || *bits != 0
                })
            }
            Self::Cut(by) => {
                let left = bytes.len().saturating_sub(usize::from(*by));
                bytes.truncate(left);
                *by > 0
            }
            Self::Longer(more) => {
                bytes.extend_from_slice(more);
                !more.is_empty()
            }
        }
    }
}

/// Each thread has its own folder, so that parallel tests do not meet. The folder is removed with its thread.
fn folder() -> PathBuf {
    struct Folder(PathBuf);

    impl Drop for Folder {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    static FOLDERS: AtomicU64 = AtomicU64::new(0);
    thread_local! {
        static FOLDER: Folder = {
            let number = FOLDERS.fetch_add(1, Ordering::Relaxed);
            let name = format!("streamraft-properties-{}-{number}", std::process::id());
            let path = std::env::temp_dir().join(name);
            fs::create_dir_all(&path).expect("a folder for tests");
            Folder(path)
        };
    }
    FOLDER.with(|folder| folder.0.clone())
}
