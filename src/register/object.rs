//! A register in an object of S3, Azure or Google Cloud.

mod client;
mod clouds;
mod errors;
mod settings;
mod trust;

use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{
    Error, ObjectStore, ObjectStoreExt, PutMode, PutPayload, RetryConfig, UpdateVersion,
};

use self::client::Client;
use self::settings::{is_url, wrong};
use super::{Register, RegisterError, Versioned, http};

/// A register in an object of S3, Azure Blob Storage or Google Cloud Storage.
pub(super) struct Object {
    store: Arc<dyn ObjectStore>,
    client: Client,
    path: Path,
    /// The address, without settings.
    place: String,
    server: String,
}

impl Object {
    /// A register in the object at this address, or with this name if the address names only a bucket.
    pub(super) fn new(address: &str, name: &str) -> Result<Self, RegisterError> {
        let (url, query) = address.split_once('?').unwrap_or((address, ""));
        let Some((scheme, place)) = url.split_once("://") else {
            return Err(wrong("write s3://bucket/orders"));
        };
        let (bucket, path) = place.split_once('/').unwrap_or((place, ""));
        if bucket.is_empty() {
            return Err(wrong(format!("write {scheme}://bucket/orders")));
        }
        if !is_url(&format!("http://host/{bucket}")) {
            return Err(wrong(
                "the name of a bucket has only letters, digits, `-`, `_` and `.`",
            ));
        }
        let path = match path.trim_matches('/') {
            "" => name,
            path => path,
        };
        let (settings, endpoint) = match scheme {
            "s3" | "s3a" => clouds::s3(query)?,
            "gs" => clouds::google(query)?,
            _ => clouds::azure(bucket, query)?,
        };
        settings.check_lines()?;
        let client = Client::new(&settings, &endpoint)?;
        // The user of a register repeats what has failed.
        let retry = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        // The three builders have the same methods, but no trait.
        macro_rules! build {
            ($builder:ty) => {{
                let mut builder = <$builder>::new().with_url(format!("{scheme}://{bucket}"));
                for (key, setting) in settings.iter() {
                    if let Ok(key) = key.parse() {
                        builder = builder.with_config(key, &setting.value);
                    }
                }
                let builder = builder.with_http_connector(client.clone());
                let store = builder.with_retry(retry).build();
                Arc::new(store.map_err(|error| wrong(errors::cause(&error)))?)
            }};
        }
        let store: Arc<dyn ObjectStore> = match scheme {
            "s3" | "s3a" => build!(AmazonS3Builder),
            "gs" => build!(GoogleCloudStorageBuilder),
            _ => build!(MicrosoftAzureBuilder),
        };
        Ok(Self {
            store,
            client,
            path: Path::from(path),
            place: format!("{scheme}://{bucket}/{path}"),
            server: http::authority(&endpoint),
        })
    }

    /// `HOST:PORT` of the store.
    pub(super) fn server(&self) -> &str {
        &self.server
    }

    /// A swap in one request. In `MinIO`, it also writes if the object was deleted.
    pub(super) async fn put(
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
        let put = self.store.put_opts(&self.path, payload, mode.into());
        match self.send(put).await {
            Ok(put) => Ok(Some(version(put.e_tag, put.version))),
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
        RegisterError::new(format!("the register {}: {text}", self.place))
    }

    /// Runs a request. `object_store` panics if a credential from a file or a server does not fit into a header, which no check at
    /// the start can rule out. That becomes an error.
    async fn send<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut request = pin!(request);
        let unfit = |_| {
            let source = "check the credentials and their files for spaces and line breaks".into();
            Poll::Ready(Err(Error::Generic {
                store: "request",
                source,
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

/// The tag of the object, and the version that Google Cloud compares instead. The tag is enough for the others.
fn version(e_tag: Option<String>, version: Option<String>) -> String {
    format!(
        "{} {}",
        version.unwrap_or_default(),
        e_tag.unwrap_or_default()
    )
}

impl Register for Object {
    type Error = RegisterError;

    async fn read(&self) -> Result<Option<Versioned>, RegisterError> {
        let explain = |error| self.explain(&error);
        let found = match self.send(self.store.get(&self.path)).await {
            Err(error @ Error::NotFound { .. }) if !errors::is_obstacle(&error) => return Ok(None),
            found => found.map_err(explain)?,
        };
        let version = version(found.meta.e_tag.clone(), found.meta.version.clone());
        let value = found.bytes().await.map_err(explain)?.to_vec();
        Ok(Some(Versioned { version, value }))
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, RegisterError> {
        // MinIO ignores the condition if there is no object. After a deletion, a replica with an old version would then lead beside
        // the leader. Looking first leaves only the moment between these two requests for that.
        if before.is_some() && self.client.may_be_minio() && self.read().await?.is_none() {
            return Ok(None);
        }
        self.put(before, value).await
    }
}

impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Object").field(&self.place).finish()
    }
}
