//! The replicated state: registers, and the number of commands that were applied to them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};

use serde::{Deserialize, Serialize};
use stateright::semantics::SequentialSpec;
use streamraft::replicated::{Queryable, StateMachine};

use super::releases::copy_unless_failing;
use crate::linear::book::Key;
use crate::linear::history::{Op, Register, Value};

/// The commands that any node of a run has applied, in order. As a part of the state, they would slow down each snapshot.
pub(super) type Applied = Arc<Mutex<Vec<Value>>>;

/// Real nodes apply commands on threads of their own, which join the newest run. Their test has the process to itself.
static NEWEST: LazyLock<Mutex<Applied>> = LazyLock::new(Mutex::default);

thread_local! {
    static APPLIED: RefCell<Applied> = RefCell::new(Arc::clone(&NEWEST.lock().unwrap()));
}

/// Starts the list of this thread's run.
pub(super) fn record_commands() -> Applied {
    let applied = Applied::default();
    APPLIED.set(Arc::clone(&applied));
    *NEWEST.lock().unwrap() = Arc::clone(&applied);
    applied
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Registers {
    pub(super) values: BTreeMap<Key, Value>,
    pub(super) count: u64,
    /// The last number that a job has written, and that job's token.
    pub(super) invoice: u64,
    token: u64,
    /// Only a bad release changes it.
    pub(super) surcharge: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Write {
    Put(Key, Value),
    Cas(Key, Option<Value>, Value),
    /// The token of a job, the next number, and a value that identifies the write.
    Invoice(u64, u64, Value),
}

impl StateMachine for Registers {
    type Command = Write;
    /// The position of the command, and the previous value of its key.
    type Answer = (u64, Option<Value>);
    /// A second run of a command only compares it with the list of applied commands.
    const NO_SIDE_EFFECTS: bool = true;

    fn apply(&mut self, command: Write, _: u32) -> Self::Answer {
        let (key, op, value) = match command {
            Write::Put(key, value) => (key, Op::Put(value), value),
            Write::Cas(key, expected, value) => (key, Op::Cas(expected, value), value),
            Write::Invoice(token, number, value) => {
                let newest = self.token;
                assert!(
                    token >= newest,
                    "a write of term {token} follows one of term {newest}"
                );
                assert_eq!(number, self.invoice + 1, "a job has written a stale number");
                (self.token, self.invoice) = (token, number);
                (Key::MAX, Op::Put(value), value)
            }
        };
        APPLIED.with_borrow(|applied| {
            let mut applied = applied.lock().unwrap();
            match applied.get(self.count as usize) {
                Some(first) => assert_eq!(*first, value, "two nodes applied different commands"),
                None => applied.push(value),
            }
        });
        let previous = self.values.get(&key).copied();
        let mut register = Register(previous);
        register.invoke(&op);
        self.values.extend(register.0.map(|value| (key, value)));
        self.count += 1;
        (self.count, previous)
    }

    fn cheap_copy(&self) -> Option<Self> {
        copy_unless_failing()
    }
}

impl Queryable for Registers {
    type Query = ();
    /// The number of commands.
    type Reply = u64;

    fn query(&self, (): ()) -> u64 {
        self.count
    }
}
