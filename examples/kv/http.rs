//! The HTTP interface of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::rejection::PathRejection;
use axum::extract::{DefaultBodyLimit, FromRequest, Path, Request, State};
use axum::http::header::{CONTENT_LENGTH, ETAG, IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use serde_json::json;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;

use super::admin::{self, Order};
use super::answer::{Refusal, json_response};
use super::machine::Machine;
use super::replica::{ChangeError, Replica};
use super::values::{Change, Condition, Outcome};

/// The longest key, in bytes.
pub(crate) const MOST_KEY: usize = 512;

/// How many bytes of long bodies are read at a time. Other bodies wait, so that slow clients cannot take all memory.
const MOST_AT_ONCE: usize = 64 << 20;

/// A body up to this length does not wait.
const SHORT: u64 = 64 << 10;

/// How much of the log is in the answer: the newest entry that was applied.
pub(crate) const INDEX: HeaderName = HeaderName::from_static("kv-index");

/// How often the key was written since it was created.
pub(crate) const VERSION: HeaderName = HeaderName::from_static("kv-version");

/// The headers of a change in a session: its session, its serial number, and the last serial number whose answer the client has.
/// Without `Settled`, that is the number before `Serial`.
pub(crate) const SESSION: HeaderName = HeaderName::from_static("session");
pub(crate) const SERIAL: HeaderName = HeaderName::from_static("serial");
const SETTLED: HeaderName = HeaderName::from_static("settled");

/// The parts that all requests share.
pub(crate) struct Service {
    pub(crate) replica: Replica,
    /// The addresses of the other nodes for clients, from the command line.
    pub(crate) others: BTreeMap<u64, String>,
    /// The leader, and the address for clients that it has announced.
    pub(crate) leader: watch::Receiver<Option<(u64, String)>>,
    /// The task that polls the node.
    pub(crate) node: mpsc::Sender<Order>,
    pub(crate) max_value: usize,
    /// One permit for each byte of the long bodies that may be read now.
    pub(crate) room: Semaphore,
    pub(crate) request_timeout: Duration,
}

type Shared = State<Arc<Service>>;
type Key = Result<Path<String>, PathRejection>;

pub(crate) fn router(service: Service) -> Router {
    let limit = DefaultBodyLimit::max(service.max_value);
    Router::new()
        .route("/kv/{key}", get(read).put(write).delete(remove))
        .route("/session", post(open))
        .route("/session/{session}", delete(close))
        .route("/status", get(status))
        .route("/members", put(admin::change_members))
        .route("/recover", post(admin::recover))
        .route("/backup", get(admin::backup))
        .fallback(async || Refusal::NoSuchPath)
        .method_not_allowed_fallback(async || Refusal::BadMethod)
        .layer(limit)
        .with_state(Arc::new(service))
}

async fn read(State(service): Shared, key: Key, uri: Uri) -> Result<Response, Refusal> {
    let key = checked(key)?;
    let look = |machine: &Machine| (machine.applied, machine.values.get(&key).cloned());
    let (applied, value) = if uri.query() == Some("stale") {
        service.replica.peek(look)
    } else {
        service.read(path(&uri), look).await?
    };
    let value = value.ok_or(Refusal::NotFound { applied })?;
    let headers = [
        (ETAG, etag(value.index)),
        (VERSION, value.version.into()),
        (INDEX, applied.into()),
    ];
    Ok((headers, value.bytes).into_response())
}

async fn write(
    State(service): Shared,
    key: Key,
    uri: Uri,
    request: Request,
) -> Result<Response, Refusal> {
    let numbers = numbers(request.headers())?;
    let change = Change {
        key: checked(key)?,
        condition: condition(request.headers())?,
        value: Some(service.body(request).await?),
    };
    service.change(numbers, &change, &uri).await
}

async fn remove(
    State(service): Shared,
    key: Key,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Refusal> {
    let change = Change {
        key: checked(key)?,
        condition: condition(&headers)?,
        value: None,
    };
    service.change(numbers(&headers)?, &change, &uri).await
}

async fn open(State(service): Shared, uri: Uri) -> Result<Response, Refusal> {
    let opened = service.replica.open_session();
    let session = service.in_time(opened, &uri).await?;
    Ok(json_response(
        StatusCode::OK,
        &json!({ "session": session }),
    ))
}

async fn close(
    State(service): Shared,
    session: Result<Path<u64>, PathRejection>,
    uri: Uri,
) -> Result<Response, Refusal> {
    let Path(session) = session.map_err(|_| Refusal::NoSuchPath)?;
    let closed = service.replica.close_session(session);
    service.in_time(closed, &uri).await?;
    Ok(json_response(
        StatusCode::OK,
        &json!({ "session": session }),
    ))
}

async fn status(State(service): Shared) -> Result<Response, Refusal> {
    let (reply, answer) = oneshot::channel();
    let asked = service.node.send(Order::Status(reply)).await;
    asked.map_err(|_| Refusal::Stopping)?;
    let mut status = answer.await.map_err(|_| Refusal::Stopping)?;
    let (applied, keys) = service
        .replica
        .peek(|machine| (machine.applied, machine.values.len()));
    status["applied"] = applied.into();
    status["keys"] = keys.into();
    status["peers"] = service.others.values().cloned().collect();
    status["rules"] = service.replica.peek(|it| it.sessions.rules()).into();
    Ok(json_response(StatusCode::OK, &status))
}

fn path(uri: &Uri) -> &str {
    uri.path_and_query().map_or("/", |path| path.as_str())
}

/// The permits of [`Service::room`]: enough for at least one body of the maximum size.
pub(crate) fn room(max_value: usize) -> Semaphore {
    Semaphore::new(max_value.max(MOST_AT_ONCE))
}

impl Service {
    /// Reads the state after it includes everything that was acknowledged before. `path` is the path of the request, for a
    /// redirect to the leader.
    pub(crate) async fn read<T>(
        &self,
        path: &str,
        look: impl FnOnce(&Machine) -> T,
    ) -> Result<T, Refusal> {
        let read = timeout(self.request_timeout, self.replica.read(look)).await;
        let read = read.map_err(|_| Refusal::TimedOut)?;
        read.map_err(|error| Refusal::of_read(&error, |leader| self.locate(leader, path)))
    }

    async fn change(
        &self,
        numbers: Option<[u64; 3]>,
        change: &Change,
        uri: &Uri,
    ) -> Result<Response, Refusal> {
        let changing = async {
            match numbers {
                Some(numbers) => self.replica.change_once(numbers, change).await,
                None => self.replica.change(change).await,
            }
        };
        let (index, body) = match self.in_time(changing, uri).await? {
            Outcome::Refused(index) => return Err(Refusal::Precondition { index }),
            Outcome::Written(index) => (index, json!({ "index": index })),
            Outcome::Removed(index, existed) => {
                (index, json!({ "index": index, "existed": existed }))
            }
        };
        let mut response = json_response(StatusCode::OK, &body);
        response.headers_mut().insert(ETAG, etag(index));
        // Under rules 1, `index` does not tell whether a stale read includes this change.
        if let Some(applied) = self
            .replica
            .peek(|it| (it.sessions.rules() > 0).then_some(it.applied))
        {
            response.headers_mut().insert(INDEX, applied.into());
        }
        Ok(response)
    }

    /// The outcome of a change, or a timeout.
    async fn in_time<T, E: Into<ChangeError>>(
        &self,
        changing: impl Future<Output = Result<T, E>>,
        uri: &Uri,
    ) -> Result<T, Refusal> {
        let changed = timeout(self.request_timeout, changing).await;
        let locate = |leader| self.locate(leader, path(uri));
        let changed = changed.map_err(|_| Refusal::Unknown)?;
        changed.map_err(|error| Refusal::of_change(&error.into(), locate))
    }

    /// The URL of the same request at another node.
    fn locate(&self, leader: u64, path: &str) -> Option<String> {
        let known = self.leader.borrow();
        let known = known.as_ref().filter(|(id, _)| *id == leader);
        let at = known.map(|(_, at)| at).or(self.others.get(&leader))?;
        Some(format!("http://{at}{path}"))
    }

    /// The whole body, if it is not too long and does not take too long.
    async fn body(&self, request: Request) -> Result<Bytes, Refusal> {
        let limit = self.max_value;
        let size = number(request.headers(), &CONTENT_LENGTH)?;
        if size.is_some_and(|size| size > limit as u64) {
            return Err(Refusal::TooLarge { size, limit });
        }
        let size_at_most = size.unwrap_or(limit as u64);
        let read = async {
            let _room = if size_at_most > SHORT {
                let bytes = u32::try_from(size_at_most).unwrap_or(u32::MAX);
                Some(self.room.acquire_many(bytes).await)
            } else {
                None
            };
            Bytes::from_request(request, &()).await
        };
        let bytes = timeout(self.request_timeout, read).await;
        bytes.map_err(|_| Refusal::SlowBody)?.map_err(|error| {
            if error.status() == StatusCode::PAYLOAD_TOO_LARGE {
                return Refusal::TooLarge { size, limit };
            }
            Refusal::BadBody(error.body_text())
        })
    }
}

fn checked(key: Key) -> Result<String, Refusal> {
    let Path(key) = key.map_err(|error| Refusal::BadKey(error.body_text()))?;
    if key.is_empty() || key.len() > MOST_KEY {
        let why = format!("a key of {} bytes: 1 to {MOST_KEY} are allowed", key.len());
        return Err(Refusal::BadKey(why));
    }
    Ok(key)
}

/// The condition of a change, from the headers `If-Match` and `If-None-Match`.
fn condition(headers: &HeaderMap) -> Result<Condition, Refusal> {
    let any = |name| {
        let mut values = headers.get_all(name).iter();
        Ok(match (values.next(), values.next()) {
            (value, None) => value,
            _ => return Err(bad(name, "it is given more than once")),
        })
    };
    match (any(&IF_MATCH)?, any(&IF_NONE_MATCH)?) {
        (None, None) => Ok(Condition::Always),
        (Some(_), Some(_)) => Err(bad(&IF_MATCH, "it cannot be combined with If-None-Match")),
        (Some(value), None) if value == "*" => Ok(Condition::Exists),
        (Some(value), None) => match unquoted(value).and_then(|index| index.parse().ok()) {
            Some(index) => Ok(Condition::Index(index)),
            None => Err(bad(&IF_MATCH, "it is neither the index of an entry nor *")),
        },
        (None, Some(value)) if value == "*" => Ok(Condition::Missing),
        (None, Some(_)) => Err(bad(&IF_NONE_MATCH, "only * is understood")),
    }
}

/// The numbers from the headers `Session`, `Serial` and `Settled`, if the client has sent them.
fn numbers(headers: &HeaderMap) -> Result<Option<[u64; 3]>, Refusal> {
    let settled = number(headers, &SETTLED)?;
    match (number(headers, &SESSION)?, number(headers, &SERIAL)?) {
        (None, None) if settled.is_some() => Err(bad(&SETTLED, "it needs Session and Serial")),
        (None, None) => Ok(None),
        (Some(_), None) => Err(bad(&SESSION, "it needs Serial")),
        (None, Some(_)) => Err(bad(&SERIAL, "it needs Session")),
        (Some(session), Some(serial)) => {
            let settled = settled.unwrap_or(serial.saturating_sub(1));
            if session == 0 || serial <= settled {
                let why = "Session and Serial must be above 0, and Serial must be above Settled";
                return Err(bad(&SERIAL, why));
            }
            Ok(Some([session, serial, settled]))
        }
    }
}

fn bad(name: &HeaderName, why: &'static str) -> Refusal {
    let name = name.clone();
    Refusal::BadHeader { name, why }
}

/// A header that holds a number, if it is there.
fn number(headers: &HeaderMap, name: &HeaderName) -> Result<Option<u64>, Refusal> {
    let Some(value) = headers.get(name) else {
        return Ok(None);
    };
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    number.map(Some).ok_or_else(|| bad(name, "not a number"))
}

/// The text of a value, without the quotes that tags have.
fn unquoted(value: &HeaderValue) -> Option<&str> {
    let text = value.to_str().ok()?;
    let inner = text
        .strip_prefix('"')
        .and_then(|text| text.strip_suffix('"'));
    Some(inner.unwrap_or(text))
}

fn etag(index: u64) -> HeaderValue {
    let tag = format!("\"{index}\"");
    HeaderValue::try_from(tag).unwrap_or(HeaderValue::from_static("\"\""))
}
