//! The HTTP client of an object store. Unlike that of `object_store`, its TLS needs no setting of the whole process.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use http::Uri;
use http::header::{CONNECTION, HeaderMap, HeaderValue};
use humantime_serde::re::humantime::parse_duration;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use reqwest::{ClientBuilder, Method, NoProxy, Proxy};

use super::settings::{Settings, wrong};
use super::throttling::Throttling;
use super::{errors, trust};
use crate::register::RegisterError;
use crate::register::http::{Clients, Proxies, Resolver, authority, droppable, in_full, is_torn};
use crate::runtime::parse_bool;

#[derive(Clone, Debug)]
pub(super) struct Client {
    http: Clients,
    resolver: Arc<Resolver>,
    /// Empty until the store has answered.
    is_minio: Arc<OnceLock<bool>>,
    pub(super) throttling: Arc<Throttling>,
}

impl Client {
    pub(super) fn new(
        settings: &Settings,
        endpoint: &str,
        bundle: &[u8],
    ) -> Result<Self, RegisterError> {
        let is_plain = endpoint.starts_with("http:");
        warn_of_unsupported(settings, is_plain);
        let (tls, resolver) = (trust::config(settings, bundle, is_plain)?, Arc::default());
        let (proxy, proxies) = explicit_proxy(settings).unzip();
        let proxies = proxies.unwrap_or_else(Proxies::from_env);
        let http = Clients::new(&tls, &resolver, proxies, options(settings, proxy));
        Ok(Self {
            http: http.map_err(|error| wrong(in_full(&error)))?,
            resolver,
            is_minio: Arc::default(),
            throttling: Arc::new(Throttling::new(&authority(endpoint))),
        })
    }

    pub(super) fn may_be_minio(&self) -> bool {
        self.is_minio.get() != Some(&false)
    }

    /// Notes that the store is another one, unless an answer has already shown that it is `MinIO`.
    pub(super) fn rule_out_minio(&self) {
        self.is_minio.get_or_init(|| false);
    }
}

impl HttpConnector for Client {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // MinIO closes the connection after a refused write, without saying so. The next request on it would fail, and a write
        // cannot be repeated: if the first try took effect, the second one would report a conflict.
        if request.method() == Method::PUT && self.may_be_minio() {
            let close = HeaderValue::from_static("close");
            request.headers_mut().insert(CONNECTION, close);
        }
        remove_user_info(request.uri_mut());
        // This is the store, or a server that gives out credentials.
        let url = request.uri().to_string();
        let (http, server) = (self.http.for_url(&url), authority(&url));
        self.resolver.expect(&server);
        let server = server + self.http.proxies.suffix(&url);
        let unanswered = |error| errors::unanswered(&server, &error);
        let answer = self.throttling.retry(request, |it| http.call(it));
        let answer = droppable(answer).await.map_err(unanswered)?;
        if is_from_minio(answer.headers()) {
            self.is_minio.get_or_init(|| true);
        }
        if answer.status().is_success() {
            return Ok(answer);
        }
        let (head, body) = answer.into_parts();
        let body = body.bytes().await.map_err(unanswered)?;
        let summary = errors::summary(&server, &String::from_utf8_lossy(&body));
        Ok(HttpResponse::from_parts(head, summary.into()))
    }
}

/// A `user:password@` in an endpoint is never sent, but the HTTP client would trace it.
fn remove_user_info(uri: &mut Uri) {
    let host = uri.authority().and_then(|it| it.as_str().rsplit_once('@'));
    if let Some(Ok(host)) = host.map(|(_, host)| host.parse()) {
        let mut parts = uri.clone().into_parts();
        parts.authority = Some(host);
        *uri = Uri::from_parts(parts).unwrap_or_else(|_| uri.clone());
    }
}

/// A proxy may replace the header `server`. It keeps the id of the host, which Amazon writes in Base64 instead.
fn is_from_minio(headers: &HeaderMap) -> bool {
    let header = |name| headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
    let id = header("x-amz-id-2");
    header("server").starts_with(b"MinIO") || id.len() == 64 && id.iter().all(u8::is_ascii_hexdigit)
}

/// Parses the options once, so that a wrong one is reported once, and returns a function that applies them.
fn options(settings: &Settings, proxy: Option<Proxy>) -> impl Fn(ClientBuilder) -> ClientBuilder {
    type Set = fn(ClientBuilder, Duration) -> ClientBuilder;
    let limits: [(&str, Set); 4] = [
        ("timeout", ClientBuilder::timeout),
        ("connect_timeout", ClientBuilder::connect_timeout),
        ("read_timeout", ClientBuilder::read_timeout),
        ("pool_idle_timeout", ClientBuilder::pool_idle_timeout),
    ];
    let range = Duration::from_millis(1)..=Duration::from_secs(86_400);
    let duration = |text: &str| parse_duration(text).ok().filter(|it| range.contains(it));
    let limit = |key| settings.option(key, "use a duration from 1ms to 24h", duration);
    let limits = limits.map(|(key, set)| Some((set, limit(key)?)));
    let number = |text: &str| text.parse().ok();
    let max_idle = settings.option("pool_max_idle_per_host", "use a number", number);
    move |mut http| {
        for (set, limit) in limits.into_iter().flatten() {
            http = set(http, limit);
        }
        if let Some(count) = max_idle {
            http = http.pool_max_idle_per_host(count);
        }
        if let Some(agent) = settings.get("user_agent") {
            http = http.user_agent(&agent.value);
        }
        if let Some(proxy) = &proxy {
            http = http.proxy(proxy.clone());
        }
        http
    }
}

fn explicit_proxy(settings: &Settings) -> Option<(Proxy, Proxies)> {
    let parse = |url: &str| Proxy::all(url).ok().filter(|_| !is_torn(url));
    let proxy = settings.option("proxy_url", "write http://host:port", parse)?;
    let url = settings.get("proxy_url")?;
    let excluded = settings.get("proxy_excludes").map_or("", |it| &it.value);
    Some((
        proxy.no_proxy(NoProxy::from_string(excluded)),
        Proxies::explicit(&url.value, &url.name, excluded),
    ))
}

fn warn_of_unsupported(settings: &Settings, is_plain: bool) {
    const HTTP1: &str = "a register supports only HTTP/1.1";
    for (key, setting) in settings.iter() {
        let is_off = parse_bool(&setting.value) == Some(false);
        setting.ignore(match key {
            "allow_http" if is_off && is_plain => "use an https:// endpoint instead",
            "randomize_addresses" if !is_off => "a register prefers the address that last worked",
            "http1_only" if is_off => HTTP1,
            _ if key.starts_with("http2_") && !is_off => HTTP1,
            _ => continue,
        });
    }
}
