//! Proxies and compression in the HTTP client, which object stores share with Kubernetes.

use support::closed_port::ClosedPort;
use support::http::{Response, serve};

use super::S3;
use super::settings::{expect, read};

/// Reaches a server on 127.0.0.1, but does not count as loopback.
const REMOTE: &str = "0.0.0.0";

/// An object and a Lease on a new server, which has neither of them and refuses to compress.
fn addresses(host: &str) -> [String; 2] {
    let url = serve(|request| Response {
        status: request.headers.get("accept-encoding").map_or(404, |_| 406),
        ..Response::default()
    });
    let url = url.replace("127.0.0.1", host);
    [
        format!("s3://b?{S3}&endpoint={url}"),
        url.replace("http", "kubernetes"),
    ]
}

/// `HOST:PORT` of a proxy that requires a login, and reaches nothing.
fn proxy() -> String {
    let url = serve(|request| Response {
        status: request
            .headers
            .get("proxy-authorization")
            .map_or(407, |_| 503),
        ..Response::default()
    });
    url.replace("http://", "")
}

/// This package enables reqwest's decompression, as an application might.
#[test]
fn no_request_asks_for_compression() {
    for address in addresses("127.0.0.1") {
        expect(&address, "", "read from");
    }
}

#[test]
fn loopback_and_excluded_hosts_bypass_the_proxy() {
    let proxy = proxy();
    for (host, excluded) in [
        ("127.0.0.1", ""),
        ("LocalHost", ""),
        (REMOTE, "*"),
        (REMOTE, "shop, \"*\" "),
        (REMOTE, "0.0.0.0/8"),
    ] {
        for address in addresses(host) {
            let variables = format!("HTTP_PROXY={proxy}|NO_PROXY={excluded}");
            expect(&address, &variables, "read from");
            // The server does not speak TLS, which is not the fault of a proxy.
            let said = read(
                &address.replace("http:", "https:"),
                &format!("{variables}|AWS_TIMEOUT=50ms"),
            );
            assert!(!said.contains("the proxy"), "{said}");
        }
    }
}

#[test]
fn an_error_names_the_proxy_without_its_credentials() {
    let (proxy, closed) = (proxy(), ClosedPort::take());
    let closed = closed.address().to_string();
    for (proxy, cause) in [(&proxy, "503 Service"), (&closed, "refused")] {
        let url = format!("http://hidden:hidden@{proxy}");
        let named = |setting| format!("the proxy {proxy} (set by {setting};");
        for address in addresses(REMOTE) {
            for name in ["HTTP_PROXY", "http_proxy", "ALL_PROXY"] {
                expect(&address, &format!("{name}={url}"), cause);
                expect(&address, &format!("{name}={url}"), &named(name));
            }
        }
        let [object, _] = addresses(REMOTE);
        let secure = object.replace("http:", "https:");
        expect(
            &secure,
            &format!("HTTPS_PROXY={url}"),
            &named("HTTPS_PROXY"),
        );

        let [object, _] = addresses("127.0.0.1");
        let explicit = format!("{object}&proxy_url={url}");
        expect(&explicit, "NO_PROXY=*", cause);
        expect(&explicit, "NO_PROXY=*", &named("proxy_url"));
        expect(&explicit, "AWS_PROXY_EXCLUDES=*", "read from");
    }
    // A slash in the password turns the credentials into the proxy's address.
    for address in addresses(REMOTE) {
        let said = read(
            &address,
            &format!("HTTP_PROXY=http://{closed}/hidden@{proxy}"),
        );
        let is_clean = !said.contains("hidden") && !said.contains(&closed);
        assert!(is_clean && said.contains("HTTP_PROXY"), "{said}");
    }
}
