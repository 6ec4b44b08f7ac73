//! The client of `object_store` for one address. It is built again when the credentials or the CAs change.

use std::sync::Arc;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{ObjectStore, RetryConfig};

use super::client::Client;
use super::settings::{is_url, wrong};
use super::trust::Bundle;
use super::version::VersionIds;
use super::{clouds, errors};
use crate::register::{RegisterError, http};

pub(super) struct Store {
    /// The text that this value comes from.
    pub(super) address: String,
    pub(super) objects: Arc<dyn ObjectStore>,
    pub(super) client: Client,
    pub(super) path: Path,
    pub(super) ids: Arc<VersionIds>,
    /// The address, without settings.
    pub(super) place: String,
    /// `HOST:PORT`
    pub(super) server: String,
    /// The settings that are not credentials.
    settings: Vec<(String, String)>,
    bundle: Option<Arc<Bundle>>,
    /// The content of the bundle that the client trusts.
    cas: Vec<u8>,
}

impl Store {
    /// For the object at this address, or with this name if the address names only a bucket.
    /// It inherits the last good CAs of the `previous` store, and what that store has learned about version ids.
    pub(super) fn new(
        address: &str,
        name: &str,
        previous: Option<&Self>,
    ) -> Result<Self, RegisterError> {
        let (url, query) = address.split_once('?').unwrap_or((address, ""));
        let Some((scheme, place)) = url.split_once("://") else {
            return Err(wrong("write s3://bucket/orders"));
        };
        let scheme = &*scheme.to_ascii_lowercase();
        let (bucket, path) = place.split_once('/').unwrap_or((place, ""));
        let bucket = without_user(scheme, bucket, address)?;
        if bucket.is_empty() {
            return Err(wrong(format!("write {scheme}://bucket/orders")));
        }
        if !is_url(&format!("http://host/{bucket}")) {
            return Err(wrong(
                "a bucket name may contain only letters, digits, `-`, `_` and `.`",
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
        let named = || {
            Some(Arc::new(Bundle::new(
                settings.get("ca_bundle")?.value.as_ref(),
            )))
        };
        let bundle = previous.map_or_else(named, |it| it.bundle.clone());
        let cas = bundle.as_deref().map(Bundle::current).unwrap_or_default();
        let client = Client::new(&settings, &endpoint, &cas)?;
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
            address: address.to_owned(),
            objects: store,
            client,
            path: Path::from(path),
            ids: previous.map(|it| Arc::clone(&it.ids)).unwrap_or_default(),
            place: format!("{scheme}://{bucket}/{path}"),
            server: http::authority(&endpoint),
            settings: settings.without_credentials(),
            bundle,
            cas,
        })
    }

    pub(super) fn differs_only_in_credentials(&self, other: &Self) -> bool {
        self.place == other.place && self.settings == other.settings
    }

    /// Whether the file with the CAs has other content by now.
    pub(super) fn has_new_cas(&self) -> bool {
        self.bundle
            .as_ref()
            .is_some_and(|it| it.current() != self.cas)
    }
}

/// The bucket without a `key:secret@` before it. `object_store` ignores that part, and quotes it in its errors.
fn without_user<'a>(
    scheme: &str,
    bucket: &'a str,
    address: &str,
) -> Result<&'a str, RegisterError> {
    let remedy = "credentials before the bucket name are not used: remove them, and set environment variables such as \
         AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
    let Some((_, after_colon)) = bucket.split_once(':') else {
        return Ok(bucket);
    };
    match after_colon.rsplit_once('@') {
        Some((_, bucket)) if matches!(scheme, "s3" | "s3a" | "gs") => {
            tracing::warn!("the address of the object: {remedy}");
            Ok(bucket)
        }
        None if after_colon.parse::<u16>().is_ok() && !address.contains('@') => Ok(bucket),
        _ => Err(wrong(remedy)),
    }
}
