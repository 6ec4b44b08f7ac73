//! [`Inspector`]: looks at a service from outside, without joining its election.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_core::Stream;
use futures_sink::Sink;
use tokio::time::timeout;

use super::JobState;
use crate::register::probe::BoxError;
use crate::register::{Finding, Opened, Others, Tested, read_shared};
use crate::register_election::progress::COMPLETED;
use crate::register_election::{Message, Overview, Record, ReplicaId, Settings};
use crate::replica::config::first_read::declare_new;
use crate::replica::config::invalid_setting;
use crate::replica::config::promise::promise_for_latency;
use crate::replica::register::TRIAL_LIFETIME;
use crate::replica::{RegisterMessage, RegisterNode, ReplicaConfig, ReplicaError};
use crate::runtime::clock::seed;
use crate::types::message::Contacts;
use crate::types::state::TOKENS_PER_SECOND;

/// How often the questions are repeated, because a mesh drops messages while it connects.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// A leader that took over later than this after a one-shot job had completed was running another job.
const LATE_TAKEOVER: Duration = Duration::from_secs(60);

/// The register of one service. Only [`init`](Self::init) writes to it.
#[derive(Debug)]
pub struct Inspector {
    config: ReplicaConfig,
    register: Opened,
    /// How long replicas with these settings wait if the value is missing.
    lifetime: Duration,
}

/// The contents of the register.
#[derive(Debug)]
#[expect(clippy::exhaustive_enums, reason = "the command explains each")]
pub enum Value {
    /// There is no value.
    Missing,
    /// The empty value, which says that nobody leads.
    Empty,
    /// A record whose checksum is wrong.
    Edited,
    /// Another program holds the Kubernetes Lease: its quoted name, and the duration of its lease.
    Held(String, Duration),
    /// A record that a replica has written.
    Record(Box<Snapshot>),
}

/// A record, and the contents of its private fields.
#[derive(Debug)]
#[non_exhaustive]
pub struct Snapshot {
    /// Includes the replicas' secrets in `more`, so never print that field.
    pub record: Record<ReplicaId>,
    /// The progress of each schedule.
    pub schedules: Vec<ScheduleState>,
    /// When the last job of `run_once` was completed, and its status.
    pub completed: Option<(SystemTime, u8)>,
    /// The command's job and its last result.
    pub job: JobState,
}

/// How far a schedule has come.
#[derive(Debug)]
#[non_exhaustive]
pub struct ScheduleState {
    /// The name of the schedule.
    pub name: String,
    /// No time up to this one needs a run any more.
    pub watermark: SystemTime,
    /// When the last successful run ended. Release 0.1.2 stores only the watermark, which then takes its place.
    pub last_success: Option<SystemTime>,
    /// `None`: the schedule is paused, the leader does not have it, or the leader's release does not store this.
    pub next_due: Option<SystemTime>,
    /// How many attempts at the current time have not succeeded.
    pub attempts: u32,
    /// The time of those attempts. An at-most-once run has raised the watermark to its time before it begins.
    pub attempted: Option<SystemTime>,
    /// The leader does not have this schedule, so nothing runs it.
    pub is_unknown_to_leader: bool,
}

/// The answers of the replicas that a record names.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Answers {
    /// The replicas that have proven their identity.
    pub connected: Vec<ReplicaId>,
    /// The token and the number of the record in the leader's last heartbeat.
    pub heartbeat: Option<(u64, u64)>,
    /// The leader's last operation on the register has failed.
    pub cannot_write: bool,
    /// A leader of 0.3.0 sends none.
    pub overview: Option<Overview<ReplicaId>>,
}

impl Inspector {
    /// Opens the register that the settings name.
    pub fn new(config: &ReplicaConfig) -> Result<Self, ReplicaError> {
        let config = config.clone().tidied();
        config.warn_if_unexpanded();
        let register = open(&config)?.for_inspection();
        let default = match register.is_trial() {
            true => TRIAL_LIFETIME,
            false => Settings::default().lifetime,
        };
        Ok(Self {
            lifetime: config.checked_lifetime()?.unwrap_or(default),
            config,
            register,
        })
    }

    /// The register's servers, without credentials. `None` for a file or a Unix socket.
    #[must_use]
    pub fn servers(&self) -> Option<String> {
        self.register.describe_servers()
    }

    /// How long replicas with these settings wait if the value is missing.
    #[must_use]
    pub const fn lifetime(&self) -> Duration {
        self.lifetime
    }

    /// The service that the stored record names, whatever the settings say.
    pub async fn stored_name(&self) -> Option<String> {
        let (found, _) = read_shared(&self.register).await.ok()??;
        let record: serde_json::Value = serde_json::from_slice(&found.value).ok()?;
        Some(record.get("service")?.as_str()?.to_owned())
    }

    /// Reads the value. The error is the one that a replica would log.
    pub async fn read(&self) -> Result<Value, BoxError> {
        let Some((found, others)) = read_shared(&self.register).await? else {
            return Ok(Value::Missing);
        };
        let record = Record::from_bytes(self.config.service_name(), self.lifetime, &found.value)?;
        Ok(match others.holder {
            Some((name, duration)) => Value::Held(Others::quote(&name), duration),
            None if found.value.trim_ascii().is_empty() => Value::Empty,
            None if Record::<ReplicaId>::decode(&found.value).is_none() => Value::Edited,
            None => Value::Record(Box::new(Snapshot::new(record))),
        })
    }

    /// Tests conditional writes without changing the value. Returns the method, the latency of a write, and a warning if there is one.
    pub async fn test_writes(&self) -> Result<(&'static str, Duration, Option<String>), BoxError> {
        let blank = Record::<ReplicaId>::first(false, self.lifetime).salted(seed());
        let blank = blank.to_bytes(self.config.service_name());
        let Tested {
            method,
            latency,
            warning,
        } = self.register.test_writes(&blank).await?;
        Ok((method, latency, warning))
    }

    /// Looks for risks in the setup of the server. Returns the name of each test, and its result or its warning.
    pub async fn survey(&self) -> Vec<Finding> {
        self.register.survey().await
    }

    /// The promise of replicas with these settings.
    #[must_use]
    pub fn promise(&self) -> Duration {
        let configured = self.config.promise_up_to(Duration::MAX, "a register");
        configured
            .ok()
            .flatten()
            .unwrap_or(Settings::default().promise)
    }

    /// The promise with which the job survives the crash of a standby at this latency. `None`: these settings allow no such promise.
    #[must_use]
    pub fn promise_for(&self, latency: Duration) -> Option<Duration> {
        let mut settings = Settings::default();
        settings.lifetime = settings.lifetime.min(self.lifetime);
        promise_for_latency(latency, settings.longest_promise())
    }

    /// Fails if a replica with these settings would be refused, because they are doubtful and would create a service.
    pub async fn check_doubt(&self) -> Result<(), ReplicaError> {
        let Some(doubt) = self.config.doubt() else {
            return Ok(());
        };
        // The caller's next operation reports a register that fails.
        let checked = doubt.check(&self.register, self.config.service_name());
        checked.await.unwrap_or(Ok(()))
    }

    /// Creates the empty value, unless the register knows the service or a setting is doubtful. Returns whether it has written, and
    /// what the register holds afterwards.
    pub async fn init(&self) -> Result<(bool, Value), BoxError> {
        let is_new = self.config.doubt().is_none()
            && declare_new(&open(&self.config)?, self.config.service_name()).await?;
        Ok((is_new, self.read().await?))
    }

    /// Connects to the leader and the standbys of a record, and asks the leader for heartbeats. Never answers one, so the leader
    /// does not count this process as a follower.
    pub async fn ask(
        &self,
        record: &Record<ReplicaId>,
        limit: Duration,
    ) -> Result<Answers, ReplicaError> {
        // The configured port may belong to a replica on this host.
        let mut config = ReplicaConfig::named(self.config.service_name());
        config.tls_dir.clone_from(&self.config.tls_dir);
        let config = config.id("status").listen("127.0.0.1:0").can_lead(false);
        // The node is never polled, so it does not use the register.
        let (node, mut mesh) = RegisterNode::with_mesh(&config, open(&self.config)?)?;
        let replicas = record.leader.iter().chain(&record.members);
        let contacts = Contacts {
            peers: replicas
                .map(|it| (it.clone(), it.address.clone()))
                .collect(),
            secrets: record.secrets().1,
        };
        let (count, mut mesh) = (contacts.peers.len(), Pin::new(&mut mesh));
        let contacts = (node.node_id().clone(), RegisterMessage::Contacts(contacts));
        let Ok(()) = mesh.as_mut().start_send(contacts);

        let (mut answers, mut heartbeats) = (Answers::default(), 0);
        let mut interval = tokio::time::interval(ASK_INTERVAL);
        let conversation = poll_fn(|cx| {
            while interval.poll_tick(cx).is_ready() {
                let questions = [Message::CheckRegister, Message::Hello];
                let questions = questions.map(RegisterMessage::Election);
                for question in record.leader.iter().cycle().cloned().zip(questions) {
                    let Ok(()) = mesh.as_mut().start_send(question);
                }
            }
            let _ = mesh.as_mut().poll_flush(cx);
            while let Poll::Ready(Some(received)) = mesh.as_mut().poll_next(cx) {
                match received {
                    Ok((from, _)) if record.leader.as_ref() != Some(&from) => {}
                    Ok((_, RegisterMessage::Election(Message::Heartbeat { entry, .. }))) => {
                        answers.heartbeat = Some(entry.record.rank());
                        heartbeats += 1;
                    }
                    Ok((_, RegisterMessage::Election(Message::RegisterChecked(None)))) => {
                        answers.cannot_write = true;
                    }
                    Ok((_, RegisterMessage::Election(Message::Overview(overview)))) => {
                        answers.overview = Some(Overview::clone(&overview));
                    }
                    Ok(_) => {}
                    Err(error) => tracing::debug!("{error}"),
                }
            }
            answers.connected = mesh.connected().cloned().collect();
            // The first heartbeat may overtake the answer to the other question.
            match heartbeats >= 2 && answers.connected.len() >= count {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        });
        let _ = timeout(limit, conversation).await;
        let _ = timeout(ASK_INTERVAL, poll_fn(|cx| mesh.as_mut().poll_close(cx))).await;
        Ok(answers)
    }
}

fn open(config: &ReplicaConfig) -> Result<Opened, ReplicaError> {
    config.open_register()?.ok_or_else(|| {
        let problem = "it is not set: give the address that the replicas use";
        invalid_setting(config.name("register"), problem.to_owned())
    })
}

impl Snapshot {
    /// The status of the one-shot job, if the last leader ran such a job and it has completed. `completed` alone outlasts later jobs
    /// of the same name.
    #[must_use]
    pub fn current_completion(&self) -> Option<u8> {
        let (at, status) = self.completed?;
        let is_current = match &self.job.job {
            Some(job) => job.mode == "once" && self.job.started_at <= Some(at),
            // The token is the time of the last takeover, and a standby can take over for a moment after the completion.
            None => {
                let since_1970 = at.duration_since(UNIX_EPOCH).unwrap_or_default();
                let takeover = Duration::from_secs(self.record.token / TOKENS_PER_SECOND);
                self.schedules.is_empty() && takeover <= since_1970 + LATE_TAKEOVER
            }
        };
        is_current.then_some(status)
    }

    fn new(record: Record<ReplicaId>) -> Self {
        let (mut schedules, mut completed) = (Vec::new(), None);
        let time = |millis| UNIX_EPOCH + Duration::from_millis(millis);
        for entry in record.watermarks() {
            let (mark, plan) = (entry.progress.mark, entry.progress.plan);
            if entry.name == COMPLETED {
                let millis = (mark >> 8).saturating_mul(1_000) / TOKENS_PER_SECOND;
                completed = Some((time(millis), mark as u8));
                continue;
            }
            let due = plan.and_then(|it| it.due);
            schedules.push(ScheduleState {
                name: entry.name.to_owned(),
                watermark: time(mark),
                last_success: plan.map_or(Some(mark), |it| it.succeeded_at).map(time),
                next_due: due.filter(|_| !entry.is_unknown_to_leader).map(time),
                is_unknown_to_leader: entry.is_unknown_to_leader,
                attempts: plan.and_then(|it| it.attempts).map_or(0, |it| it.count),
                attempted: plan.and_then(|it| it.attempts).map(|it| time(it.time)),
            });
        }
        Self {
            job: JobState::new(&record, None),
            record,
            schedules,
            completed,
        }
    }
}
