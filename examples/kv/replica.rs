//! The state machine of this node: fed by the log, read and changed by the HTTP interface.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::StreamExt;
use streamraft::raft::{
    Applied, AppliedStream, Client, ClientError, Entry, Session, SessionError, SessionRequest,
    SnapshotPart,
};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, spawn_blocking};

use super::Failure;
use super::machine::{EncodeError, Machine, Ticket, once, plain};
use super::snapshots::{Growth, Snapshots};
use super::values::{Change, Outcome};

/// Other changes may overtake a value of at least this many bytes.
const LARGE: usize = 4 << 10;

/// The replicated keys and values, as this node sees them. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Replica {
    client: Client<u64>,
    bulk: Client<u64>,
    machine: watch::Receiver<Machine>,
    waiting: Arc<Waiting>,
}

impl Replica {
    /// Returns a replica, and a future that applies the log to it. The future ends with the stream, or with an entry that this
    /// program cannot apply.
    pub(crate) fn new(
        client: Client<u64>,
        applied: AppliedStream,
        snapshots: Snapshots,
        newest_snapshot: u64,
    ) -> (Self, impl Future<Output = Result<(), Failure>>) {
        let (sender, machine) = watch::channel(Machine::default());
        let waiting = Arc::new(Waiting::new());
        let applying = Applying {
            client: client.clone(),
            machine: sender,
            waiting: Arc::clone(&waiting),
            incoming: Incoming::default(),
            comparing: None,
            snapshots,
            newest_snapshot,
            bytes: 0,
            state_before: 0,
            compacting: None,
        };
        let replica = Self {
            bulk: client.bulk(),
            client,
            machine,
            waiting,
        };
        (replica, applying.run(applied))
    }

    fn client_for(&self, change: &Change) -> &Client<u64> {
        match &change.value {
            Some(value) if value.len() >= LARGE => &self.bulk,
            _ => &self.client,
        }
    }

    /// Proposes a change, and waits until it is committed and applied here. If this future is dropped early, the outcome is
    /// unknown.
    pub(crate) async fn change(&self, change: &Change) -> Result<Outcome, ChangeError> {
        let (ticket, outcome) = self.waiting.enter();
        let _leave = Leave(&self.waiting, ticket);
        self.client_for(change)
            .propose(plain(ticket, change)?)
            .await?;
        // Committed, but this node has ended before it was applied.
        Ok(outcome
            .await
            .map_err(|_| ClientError::Unknown { leader: None })?)
    }

    /// Makes a change in a session. If the change was proposed before, here or on another node, it is not made again. The outcome
    /// is then that of the first time. The numbers are the session, the serial number, and the last serial number whose answer
    /// the client has.
    pub(crate) async fn change_once(
        &self,
        [session, serial, settled]: [u64; 3],
        change: &Change,
    ) -> Result<Outcome, ChangeError> {
        let request = SessionRequest::new(session, serial, settled, once(change)?)?;
        self.client_for(change).propose(&request).await?;
        Ok(self.peek(|machine| machine.outcome(&request))?)
    }

    /// Opens a session, and returns its number.
    pub(crate) async fn open_session(&self) -> Result<u64, ClientError<u64>> {
        Ok(self.client.session().await?.id())
    }

    /// Closes a session, if it exists.
    pub(crate) async fn close_session(&self, session: u64) -> Result<(), ClientError<u64>> {
        let proposal = Session::new(session).close();
        self.client.propose(proposal).await.map(drop)
    }

    /// Reads the machine after it has applied everything that was committed before this call.
    pub(crate) async fn read<T>(
        &self,
        look: impl FnOnce(&Machine) -> T,
    ) -> Result<T, ClientError<u64>> {
        self.client.read().await?;
        Ok(self.peek(look))
    }

    /// Reads the current state of the machine, which can be outdated.
    pub(crate) fn peek<T>(&self, look: impl FnOnce(&Machine) -> T) -> T {
        look(&self.machine.borrow())
    }
}

/// Why there is no outcome.
#[derive(Debug)]
pub(crate) enum ChangeError {
    /// The change was not proposed, because it could not be encoded.
    Form(EncodeError),
    /// The log refused the change, or its outcome is unknown.
    Client(ClientError<u64>),
    /// The change is in the log, but it was not made, or its outcome is no longer stored.
    Session(SessionError),
}

impl From<EncodeError> for ChangeError {
    fn from(error: EncodeError) -> Self {
        Self::Form(error)
    }
}

impl From<ClientError<u64>> for ChangeError {
    fn from(error: ClientError<u64>) -> Self {
        Self::Client(error)
    }
}

impl From<SessionError> for ChangeError {
    fn from(error: SessionError) -> Self {
        Self::Session(error)
    }
}

/// The requests of this process that wait for their outcomes.
struct Waiting {
    process: u64,
    next: AtomicU64,
    /// `None` after the machine has ended.
    requests: Mutex<Option<Requests>>,
}

type Requests = HashMap<u64, oneshot::Sender<Outcome>>;

impl Waiting {
    fn new() -> Self {
        Self {
            process: rand::random(),
            next: AtomicU64::new(0),
            requests: Mutex::new(Some(HashMap::new())),
        }
    }

    fn requests(&self) -> MutexGuard<'_, Option<Requests>> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter(&self) -> (Ticket, oneshot::Receiver<Outcome>) {
        let (sender, outcome) = oneshot::channel();
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        if let Some(requests) = &mut *self.requests() {
            requests.insert(number, sender);
        }
        let process = self.process;
        (Ticket { process, number }, outcome)
    }

    fn tell(&self, ticket: Ticket, outcome: Outcome) {
        if ticket.process == self.process
            && let Some(request) = self.leave(ticket)
        {
            // The caller may no longer wait for the outcome.
            let _ = request.send(outcome);
        }
    }

    fn leave(&self, ticket: Ticket) -> Option<oneshot::Sender<Outcome>> {
        self.requests().as_mut()?.remove(&ticket.number)
    }

    /// Drops all waiting requests.
    fn close(&self) {
        *self.requests() = None;
    }
}

/// Removes the request from the waiting ones when it is dropped.
struct Leave<'a>(&'a Waiting, Ticket);

impl Drop for Leave<'_> {
    fn drop(&mut self) {
        self.0.leave(self.1);
    }
}

/// Applies the log to the machine.
struct Applying {
    client: Client<u64>,
    machine: watch::Sender<Machine>,
    waiting: Arc<Waiting>,
    /// The parts of a snapshot that have arrived so far.
    incoming: Incoming,
    comparing: Option<JoinHandle<()>>,
    snapshots: Snapshots,
    newest_snapshot: u64,
    /// How many bytes were applied since the newest snapshot.
    bytes: u64,
    /// The size of the values in that snapshot.
    state_before: u64,
    compacting: Option<JoinHandle<()>>,
}

impl Drop for Applying {
    fn drop(&mut self) {
        self.waiting.close();
    }
}

impl Applying {
    async fn run(mut self, mut applied: AppliedStream) -> Result<(), Failure> {
        while let Some(item) = applied.next().await {
            match item {
                Applied::Entry(entry) => self.apply(&entry)?,
                Applied::Snapshot(part) => self.take(&part).await?,
                Applied::Compare(index) => self.compare(index).await?,
                other => return Err(format!("cannot apply {other:?}").into()),
            }
            self.client.report_rules(&self.machine.borrow().sessions);
            self.snapshot_if_due();
        }
        Ok(())
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), Failure> {
        let mut told = Ok(None);
        let apply = |machine: &mut Machine| told = machine.apply(entry);
        if catch_unwind(AssertUnwindSafe(|| self.machine.send_modify(apply))).is_err() {
            let fix = "start all nodes with a release that answers it without a panic";
            return Err(format!("entry {} of the log has panicked: {fix}", entry.index).into());
        }
        let told = told.map_err(|error| format!("entry {} of the log: {error}", entry.index))?;
        if let Some((ticket, outcome)) = told {
            self.waiting.tell(ticket, outcome);
        }
        self.bytes += entry.data.len() as u64;
        Ok(())
    }

    /// Reports the values, so that the leader can compare them with those of the other nodes. The machine goes on meanwhile.
    async fn compare(&mut self, index: u64) -> Result<(), Failure> {
        // The leader pauses much longer than a report takes, so this rarely waits.
        if let Some(earlier) = self.comparing.take() {
            earlier.await?;
        }
        let (client, values) = (self.client.clone(), self.machine.borrow().values.clone());
        self.comparing = Some(spawn_blocking(move || client.report_state(index, &values)));
        Ok(())
    }

    /// Adds a part of a snapshot. After the last part, the snapshot replaces the state of the machine.
    async fn take(&mut self, part: &SnapshotPart) -> Result<(), Failure> {
        let Some(bytes) = self.incoming.take(part) else {
            return Ok(());
        };
        let index = part.snapshot.position.index;
        let len = bytes.len();
        // Decoding a large snapshot takes seconds.
        let machine = spawn_blocking(move || Machine::restore(&bytes)).await?;
        let machine = machine.map_err(|error| format!("the snapshot at {index}: {error}"))?;
        tracing::info!("restored from the snapshot at {index}: {len} bytes");
        self.state_before = machine.values.size();
        self.machine.send_replace(machine);
        (self.newest_snapshot, self.bytes) = (index, 0);
        Ok(())
    }

    /// Takes a snapshot if enough was applied since the last one. Then the log can drop its oldest entries.
    fn snapshot_if_due(&mut self) {
        let index = self.machine.borrow().applied;
        let growth = Growth {
            entries: index.saturating_sub(self.newest_snapshot),
            bytes: self.bytes,
            state_before: self.state_before,
            state: self.machine.borrow().values.size(),
        };
        let is_busy = self
            .compacting
            .as_ref()
            .is_some_and(|task| !task.is_finished());
        let is_due = self.snapshots.is_due(growth);
        if is_busy || !(is_due || self.client.wants_snapshot()) {
            return;
        }
        self.state_before = growth.state;
        let machine = self.machine.borrow().clone();
        (self.newest_snapshot, self.bytes) = (index, 0);
        let client = self.client.clone();
        // The machine goes on meanwhile.
        self.compacting = Some(tokio::spawn(async move {
            let snapshot = match spawn_blocking(move || machine.snapshot()).await {
                Ok(Ok(snapshot)) => snapshot,
                Ok(Err(error)) => return tracing::error!("no snapshot was made: {error}"),
                // This process ends.
                Err(_) => return,
            };
            let len = snapshot.len();
            match client.compact(index, snapshot).await {
                Ok(()) => tracing::debug!("kept a snapshot at {index}: {len} bytes"),
                Err(error) => tracing::debug!("no snapshot at {index}: {error}"),
            }
        }));
    }
}

/// The parts of a snapshot that have come so far.
#[derive(Default)]
struct Incoming(Vec<u8>);

impl Incoming {
    /// Adds a part. Returns the whole snapshot after its last part.
    fn take(&mut self, part: &SnapshotPart) -> Option<Vec<u8>> {
        if part.offset == 0 {
            // A new snapshot begins, so the parts of the previous one are useless.
            self.0.clear();
        }
        self.0.extend_from_slice(&part.data);
        (part.end() == part.snapshot.len).then(|| std::mem::take(&mut self.0))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use streamraft::raft::{LogLimits, MemoryLog, Raft, Snapshot};
    use streamraft::{Config, LogPosition};
    use tokio::time::sleep;

    use super::super::values::Condition;
    use super::*;

    const NEVER: Snapshots = Snapshots {
        entries: Some(u64::MAX),
        bytes: Some(u64::MAX),
    };

    /// A cluster of one node. Its log is applied only while the returned future is polled.
    async fn alone() -> (Replica, impl Future<Output = Result<(), Failure>>) {
        let config = Config::with_id(1_u64, [1]).unwrap();
        let mut raft = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
        let (client, applied) = (raft.client(), raft.applied(0));
        let leadership = raft.leadership();
        tokio::spawn(async move { while raft.next().await.is_some() {} });
        leadership.elected().await;
        Replica::new(client, applied, NEVER, 0)
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_waits_for_a_machine_which_ends_is_refused() {
        let (replica, applying) = alone().await;
        let reader = replica.clone();
        let read = tokio::spawn(async move { reader.read(|machine| machine.applied).await });
        sleep(Duration::from_secs(60)).await;
        assert!(!read.is_finished(), "nothing is applied");
        drop(applying);
        assert_eq!(read.await.unwrap(), Err(ClientError::NotApplied));
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_that_cannot_be_applied_ends_the_machine_and_all_that_wait_for_it() {
        let (replica, applying) = alone().await;
        let applying = tokio::spawn(applying);
        assert_eq!(replica.read(|machine| machine.applied).await, Ok(0));
        let change = Change {
            key: "key".to_owned(),
            condition: Condition::Always,
            value: None,
        };
        let proposed = replica.client.propose("garbage");
        let (_, changed) = tokio::join!(proposed, replica.change(&change));
        let error = applying.await.unwrap().unwrap_err().to_string();
        assert!(error.starts_with("entry 2 of the log: "), "{error}");
        let unknown = |error| matches!(error, ChangeError::Client(ClientError::Unknown { .. }));
        assert!(changed.is_err_and(unknown));
        assert_eq!(replica.read(|_| ()).await, Err(ClientError::NotApplied));
    }

    #[test]
    fn parts_are_put_together_and_those_of_an_older_snapshot_are_let_go() {
        let part = |index, text: &'static str, from: usize, to: usize| {
            let snapshot = Snapshot::new(LogPosition::new(1, index), text.len() as u64, 0);
            SnapshotPart::new(snapshot, from as u64, text[from..to].into())
        };
        let mut incoming = Incoming::default();
        assert_eq!(incoming.take(&part(7, "seven", 0, 2)), None);
        assert_eq!(incoming.take(&part(9, "later", 0, 2)), None);
        assert_eq!(incoming.take(&part(9, "later", 2, 4)), None);
        assert_eq!(
            incoming.take(&part(9, "later", 4, 5)),
            Some(b"later".to_vec())
        );
        assert_eq!(incoming.take(&part(11, "new", 0, 3)), Some(b"new".to_vec()));
    }
}
