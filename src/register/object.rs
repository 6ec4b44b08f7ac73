//! A register in an object of S3, Azure or Google Cloud.

mod client;
mod clouds;
mod errors;
#[cfg(feature = "cli")]
mod scratch;
mod settings;
mod store;
mod throttling;
mod trust;
mod version;

use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use arc_swap::ArcSwap;
use object_store::{Error, ObjectStoreExt, PutMode, PutPayload, UpdateVersion};
use tokio::time::{Instant, timeout};

use self::store::Store;
use super::source::Source;
use super::{Register, RegisterError, Versioned};

/// A register in an object of S3, Azure Blob Storage or Google Cloud Storage.
pub(super) struct Object {
    source: Arc<Source>,
    name: String,
    store: ArcSwap<Store>,
}

impl Object {
    /// A register in the object at this address, or with this name if the address names only a bucket.
    pub(super) fn new(source: Arc<Source>, name: &str) -> Result<Self, RegisterError> {
        Ok(Self {
            store: ArcSwap::from_pointee(Store::new(&source.first, name, None)?),
            name: name.to_owned(),
            source,
        })
    }

    /// `HOST:PORT` of the store.
    pub(super) fn server(&self) -> String {
        self.store.load().server.clone()
    }

    #[cfg(feature = "tcp")]
    pub(super) fn place(&self) -> String {
        self.store.load().place.clone()
    }

    /// `None` unless the store is known to limit the writes to an object.
    #[cfg(feature = "tcp")]
    pub(super) fn write_limit(&self) -> Option<super::WriteLimit> {
        let is_limited = self.store.load().client.throttling.is_limited();
        is_limited.then_some(throttling::LIMIT)
    }

    #[cfg(feature = "tcp")]
    pub(super) fn set_promise(&self, promise: std::time::Duration) {
        self.store.load().ids.promise.get_or_init(|| promise);
    }

    /// See [`Store::swap`].
    #[cfg(feature = "codec")]
    pub(super) async fn put(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, RegisterError> {
        self.store()?.swap(before, value).await
    }

    /// The store with the credentials and CAs of this moment. Each request is signed, so each one needs them.
    fn store(&self) -> Result<Arc<Store>, RegisterError> {
        let old = self.store.load_full();
        let address = self.source.reread().filter(|it| *it != old.address);
        if address.is_none() && !old.has_new_cas() {
            return Ok(old);
        }
        let new = Store::new(
            address.as_ref().unwrap_or(&old.address),
            &self.name,
            Some(&old),
        );
        let new = match (new, address) {
            (Ok(new), _) if new.differs_only_in_credentials(&old) => Arc::new(new),
            (_, None) => return Ok(old),
            (Ok(_), Some(_)) => return Err(self.source.moved()),
            (Err(error), Some(_)) => return Err(self.source.unusable(error)),
        };
        new.client.throttling.inherit(&old.client.throttling);
        self.store.store(Arc::clone(&new));
        Ok(new)
    }
}

impl Register for Store {
    type Error = RegisterError;

    async fn read(&self) -> Result<Option<Versioned>, RegisterError> {
        let explain = |error| self.explain(&error);
        let found = match self.send(self.objects.get(&self.path)).await {
            Err(error @ Error::NotFound { .. }) if !errors::is_obstacle(&error) => return Ok(None),
            found => found.map_err(explain)?,
        };
        let version = version::join(found.meta.version.clone(), found.meta.e_tag.clone());
        self.ids.on_read(&version);
        let value = found.bytes().await.map_err(explain)?.to_vec();
        Ok(Some(Versioned { version, value }))
    }

    /// A swap that is normally one request. In `MinIO`, it also writes if the object was deleted.
    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, RegisterError> {
        let began = Instant::now();
        let Some(written) = self.put(before.clone(), value).await? else {
            return Ok(None);
        };
        if let Some(version) = self.ids.predict(before.as_deref(), &written) {
            return Ok(Some(version));
        }
        let read = timeout(began.elapsed() + self.ids.read_back_grace(), self.read()).await;
        if read.is_err() {
            self.ids.skip_next_read_back();
        }
        let Ok(Ok(Some(found))) = read else {
            // The write has succeeded, and the store accepts its version as the condition of the next one.
            tracing::debug!(
                "a write to the register could not be read back, so a later one will be"
            );
            return Ok(Some(written));
        };
        Ok(Some(self.ids.on_read_back(written, found.version)))
    }
}

impl Store {
    /// A conditional PUT. Returns the version in its response.
    async fn put(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, RegisterError> {
        let mode = match &before {
            None => PutMode::Create,
            Some(before) => {
                let parts = before.split_once(' ');
                let Some((version, e_tag)) = parts.filter(|_| !before.contains(char::is_control))
                else {
                    // Not from this register, so it has another version.
                    return Ok(None);
                };
                PutMode::Update(UpdateVersion {
                    e_tag: Some(e_tag.to_owned()),
                    version: Some(version.to_owned()).filter(|version| !version.is_empty()),
                })
            }
        };
        let payload = PutPayload::from(value);
        let put = self.objects.put_opts(&self.path, payload, mode.into());
        match self.send(put).await {
            Ok(put) => Ok(Some(version::join(put.version, put.e_tag))),
            Err(error) if errors::is_obstacle(&error) => Err(self.explain(&error)),
            Err(Error::Precondition { .. }) => Ok(None),
            Err(error @ Error::AlreadyExists { .. })
                if before.is_none() && !is_undecided(&error) =>
            {
                Ok(None)
            }
            Err(error) => Err(self.explain(&error)),
        }
    }

    fn explain(&self, error: &Error) -> RegisterError {
        let text = errors::explain(error);
        RegisterError::about("the register ", format!("{}: {text}", self.place))
    }

    /// Runs a request. Before 0.14.3, `object_store` panics if a credential from a file or a server
    /// does not fit into a header, which no check at the start can rule out. That becomes an error.
    async fn send<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut request = pin!(request);
        let unfit = |_| {
            Poll::Ready(Err(Error::Generic {
                store: "request",
                source: errors::CHECK_CREDENTIALS.into(),
            }))
        };
        let answer = poll_fn(|cx| {
            catch_unwind(AssertUnwindSafe(|| request.as_mut().poll(cx))).unwrap_or_else(unfit)
        });
        answer.await.inspect(|_| self.client.rule_out_minio())
    }
}

/// Whether S3 could not decide because of other requests (409). Azure uses the same status for an object that exists.
fn is_undecided(error: &Error) -> bool {
    let text = errors::cause(error);
    text.contains("409 Conflict") && !text.contains("BlobAlreadyExists")
}

impl Register for Object {
    type Error = RegisterError;

    async fn read(&self) -> Result<Option<Versioned>, RegisterError> {
        self.store()?.read().await
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, RegisterError> {
        let store = self.store()?;
        // MinIO ignores the condition if there is no object. After a deletion, a replica with an old version would then lead beside
        // the leader. Looking first leaves only the moment between these two requests for that.
        if before.is_some() && store.client.may_be_minio() && store.read().await?.is_none() {
            return Ok(None);
        }
        store.swap(before, value).await
    }
}

impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Object")
            .field(&self.store.load().place)
            .finish()
    }
}
