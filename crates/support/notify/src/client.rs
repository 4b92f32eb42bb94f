//! Sends one HTTP request: follows redirects, and uses the proxy of the environment.
//!
//! No error contains the path or the query of a URL, because they are secrets.

use crate::error::DeliveryError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::request::Builder;
use http::{Method, Request, Response, Uri, header};
use http_body_util::Full;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use twinsite_connector::{Connector, Io, client_config, send_request, start_tls};
use url::{Position, Url};

/// Time limit of one delivery, with all its redirects.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Number of redirects that are followed.
const REDIRECTS_MAX: usize = 3;

static CONNECTOR: LazyLock<Connector> = LazyLock::new(Connector::persistent);

/// Parses an HTTP or HTTPS URL.
pub(crate) fn parse_url(url: &str) -> Result<Url, DeliveryError> {
    let url = Url::parse(url)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"));
    url.ok_or_else(|| {
        DeliveryError::Config("invalid URL: use the form https://HOST/PATH".to_owned())
    })
}

/// Sends a request, and classifies the final status.
pub(crate) async fn send(url: &str, request: Builder, body: Vec<u8>) -> Result<(), DeliveryError> {
    let request = request
        .header(
            header::USER_AGENT,
            concat!("twinsite/", env!("CARGO_PKG_VERSION")),
        )
        .header(header::ACCEPT, "*/*")
        .body(Full::from(body))
        .map_err(|error| DeliveryError::Config(error.to_string()))?;
    let result = tokio::time::timeout(
        TIMEOUT,
        follow_redirects(parse_url(url)?, request, &proxies()),
    )
    .await;

    result.unwrap_or_else(|_| {
        Err(DeliveryError::Later(format!(
            "no response within {TIMEOUT:?}"
        )))
    })
}

/// Reads the proxy settings. The first variable that is set applies to both schemes.
fn proxies() -> Matcher {
    let read = |name: &str| {
        std::env::var(name)
            .or_else(|_| std::env::var(name.to_lowercase()))
            .ok()
            .filter(|value| !value.is_empty())
    };
    let proxy = ["ALL_PROXY", "HTTPS_PROXY", "HTTP_PROXY"]
        .into_iter()
        .find_map(read);
    Matcher::builder()
        .all(proxy.unwrap_or_default())
        .no(read("NO_PROXY").unwrap_or_default())
        .build()
}

/// Returns the `host:port` of the URL's server, or of the proxy that leads there.
pub(crate) fn first_hop(url: &Url) -> Option<String> {
    let origin: Uri = url.origin().ascii_serialization().parse().ok()?;
    let hop = proxies()
        .intercept(&origin)
        .map_or(origin, |proxy| proxy.uri().clone());
    Some(format!("{}:{}", hop.host()?, port(&hop)))
}

async fn follow_redirects(
    mut url: Url,
    mut request: Request<Full<Bytes>>,
    proxies: &Matcher,
) -> Result<(), DeliveryError> {
    for _ in 0..=REDIRECTS_MAX {
        let response = send_once(&url, request.clone(), proxies)
            .await
            .map_err(|error| DeliveryError::Later(error.to_string()))?;
        let location = response
            .headers()
            .get(header::LOCATION)
            .and_then(|value| url.join(value.to_str().ok()?).ok());

        match (response.status().as_u16(), location) {
            (200..=299, _) => return Ok(()),
            (status @ (301..=303 | 307 | 308), Some(next)) => {
                // These statuses ask for a GET, which would lose the message.
                if status <= 303 && request.method() != Method::GET {
                    let origin = next.origin().ascii_serialization();
                    return Err(DeliveryError::Refused(format!(
                        "status {status} redirects to {origin} without the message; write the \
                         final URL into the file"
                    )));
                }

                if next.origin() != url.origin() {
                    request.headers_mut().remove(header::AUTHORIZATION);
                }
                url = parse_url(next.as_str())?;
            }
            (status @ (408 | 429 | 500..), _) => {
                return Err(DeliveryError::Later(status.to_string()));
            }
            (status, _) => return Err(DeliveryError::Refused(format!("status {status}"))),
        }
    }
    Err(DeliveryError::Later("too many redirects".to_owned()))
}

/// The cause of a failed attempt. Every cause leads to a retry.
type SendError = Box<dyn std::error::Error + Send + Sync>;

async fn send_once(
    url: &Url,
    mut request: Request<Full<Bytes>>,
    proxies: &Matcher,
) -> Result<Response<()>, SendError> {
    let authority = &url[Position::BeforeHost..Position::AfterPort];
    *request.uri_mut() = url[Position::BeforePath..Position::AfterQuery].parse()?;
    request
        .headers_mut()
        .insert(header::HOST, authority.parse()?);
    if let Some(credentials) = basic_credentials(url) {
        request
            .headers_mut()
            .entry(header::AUTHORIZATION)
            .or_insert(credentials.parse()?);
    }

    let origin: Uri = format!("{}://{authority}", url.scheme()).parse()?;
    let stream = match proxies.intercept(&origin) {
        None => connect(&origin).await?,
        Some(proxy) => {
            let target = format!("{}:{}", origin.host().unwrap_or_default(), port(&origin));
            let mut tunnel = Request::connect(&target).header(header::HOST, &target);
            if let Some(credentials) = proxy.basic_auth() {
                tunnel = tunnel.header(header::PROXY_AUTHORIZATION, credentials);
            }

            let tunnel = tunnel.body(Full::default())?;
            let stream = send_request(connect(proxy.uri()).await?, tunnel, |response| async {
                let status = response.status();
                Ok(hyper::upgrade::on(response)
                    .await
                    .map_err(|_| format!("the proxy answered {status}")))
            });
            secure(Box::new(TokioIo::new(stream.await??)), &origin).await?
        }
    };
    Ok(send_request(stream, request, |response| async { Ok(response.map(drop)) }).await?)
}

/// The `Authorization` header for a URL with `USER:PASSWORD@`.
fn basic_credentials(url: &Url) -> Option<String> {
    let pair = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    let decoded: Vec<u8> = percent_encoding::percent_decode_str(&pair).collect();
    (pair != ":").then(|| format!("Basic {}", STANDARD.encode(decoded)))
}

async fn connect(origin: &Uri) -> Result<Box<dyn Io>, SendError> {
    let stream = CONNECTOR
        .connect_tcp(host(origin), port(origin), TIMEOUT)
        .await?;
    secure(Box::new(stream), origin).await
}

async fn secure(stream: Box<dyn Io>, origin: &Uri) -> Result<Box<dyn Io>, SendError> {
    if origin.scheme_str() != Some("https") {
        return Ok(stream);
    }
    let config = tokio::task::spawn_blocking(|| client_config(None)).await??;
    Ok(start_tls(stream, host(origin), Arc::new(config)).await?)
}

fn host(origin: &Uri) -> &str {
    origin.host().unwrap_or_default().trim_matches(['[', ']'])
}

fn port(origin: &Uri) -> u16 {
    origin
        .port_u16()
        .unwrap_or(if origin.scheme_str() == Some("https") {
            443
        } else {
            80
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    /// Answers the requests of one connection with these statuses. Returns its address and the
    /// request heads.
    async fn server(statuses: &[&str]) -> (String, JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let responses: Vec<_> = statuses
            .iter()
            .map(|status| format!("HTTP/1.1 {status}\r\n\r\n"))
            .collect();

        let task = tokio::spawn(async move {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut heads = String::new();
            for response in responses {
                while stream.read_line(&mut heads).await.unwrap() > 2 {}
                stream.write_all(response.as_bytes()).await.unwrap();
            }
            heads
        });
        (address, task)
    }

    #[tokio::test]
    async fn a_redirect_to_another_origin_drops_the_token() {
        for (status, method) in [(302, "GET"), (308, "POST")] {
            let (second, received) = server(&["204 x"]).await;
            let (first, _) =
                server(&[&format!("{status} x\r\nLocation: http://{second}/next")]).await;
            let request = Request::builder()
                .method(method)
                .header("Authorization", "Bearer secret")
                .body(Full::default());
            let url = parse_url(&format!("http://{first}/")).unwrap();
            follow_redirects(url, request.unwrap(), &Matcher::builder().build())
                .await
                .unwrap();

            let head = received.await.unwrap();
            assert!(
                head.starts_with(&format!("{method} /next ")) && !head.contains("secret"),
                "{head}"
            );
        }
    }

    #[tokio::test]
    async fn a_redirect_that_drops_the_message_is_an_error() {
        for status in 301..=303 {
            let (second, _) = server(&["204 x"]).await;
            let (first, _) =
                server(&[&format!("{status} x\r\nLocation: http://{second}/secret")]).await;
            let request = Request::post("/").body(Full::default()).unwrap();
            let url = parse_url(&format!("http://{first}/")).unwrap();
            let error = follow_redirects(url, request, &Matcher::builder().build())
                .await
                .unwrap_err();
            let text = error.to_string();
            assert!(
                text.contains(&format!("to http://{second} ")) && !text.contains("secret"),
                "{text}"
            );
        }
    }

    #[tokio::test]
    async fn proxy_and_server_each_get_their_own_credentials() {
        let (proxy, received) = server(&["200 x", "204 x"]).await;
        let proxies = Matcher::builder()
            .all(format!("http://a:b@{proxy}"))
            .build();
        let url = parse_url("http://c:%40@hook.invalid/path?key").unwrap();
        follow_redirects(url, Request::default(), &proxies)
            .await
            .unwrap();

        let heads = received.await.unwrap();
        let (tunnel, request) = heads.split_once("\r\n\r\n").unwrap();
        assert!(
            tunnel.starts_with("CONNECT hook.invalid:80 ") && tunnel.contains("Basic YTpi"),
            "{tunnel}"
        );
        assert!(
            request.starts_with("GET /path?key ") && request.contains("Basic YzpA"),
            "{request}"
        );
        assert!(
            !tunnel.contains("YzpA") && !request.contains("YTpi"),
            "{heads}"
        );
    }
}
