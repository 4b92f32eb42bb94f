//! A mock HTTPS API for tests: responds as the test directs, and records the requests.

use super::https::ProviderEndpoint;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rcgen::{CertifiedKey, generate_simple_self_signed};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::{CancellationToken, DropGuard};

#[derive(Debug, Clone)]
pub(super) struct RecordedRequest {
    pub(super) method: String,
    /// Includes the query string.
    pub(super) path: String,
    pub(super) headers: http::HeaderMap,
    pub(super) body: String,
}

impl RecordedRequest {
    /// `GET /1.0/ip`.
    pub(super) fn line(&self) -> String {
        format!("{} {}", self.method, self.path)
    }

    pub(super) fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .map_or("", |value| value.to_str().unwrap())
    }
}

/// The server's reaction to a request.
pub(super) enum MockResponse {
    /// This status and body, with these headers.
    Answer(u16, String, Vec<(&'static str, String)>),
    /// Closes the connection without a response.
    Nothing,
    /// Keeps the connection open without a response.
    Silence,
}

pub(super) fn json_response(status: u16, json: &serde_json::Value) -> MockResponse {
    MockResponse::Answer(
        status,
        json.to_string(),
        vec![("x-ovh-queryid", "EU.ext-3.test".to_owned())],
    )
}

type RequestHandler = Box<dyn FnMut(&RecordedRequest) -> MockResponse + Send>;

/// The mock server. It stops accepting connections when dropped.
pub(super) struct StrictServer {
    pub(super) port: u16,
    /// Directory of the certificate and the secret files that the client reads.
    folder: TempDir,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
    _stop: DropGuard,
}

impl StrictServer {
    /// Starts the server on a free loopback port, with a self-signed certificate for `localhost`.
    /// Clients must trust the file that `authorities` returns. `answers` chooses the response to
    /// each request; the server itself checks no path or credential.
    pub(super) async fn start(
        answers: impl FnMut(&RecordedRequest) -> MockResponse + Send + 'static,
    ) -> Self {
        let CertifiedKey { cert, signing_key } =
            generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("ca.pem"), cert.pem()).unwrap();

        let key = PrivateKeyDer::try_from(signing_key.serialize_der()).unwrap();
        let provider = Arc::new(twinsite_connector::crypto_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![cert.der().clone()], key)
            .unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let requests = Arc::<Mutex<Vec<RecordedRequest>>>::default();
        let stop = CancellationToken::new();
        let answers: Arc<Mutex<RequestHandler>> = Arc::new(Mutex::new(Box::new(answers)));
        let serving = serve(
            listener,
            TlsAcceptor::from(Arc::new(config)),
            answers,
            Arc::clone(&requests),
        );

        let stopped = stop.clone();
        tokio::spawn(async move { stopped.run_until_cancelled(serving).await });
        Self {
            port,
            folder,
            requests,
            _stop: stop.drop_guard(),
        }
    }

    pub(super) fn endpoint(&self, path: &str) -> ProviderEndpoint {
        format!("https://localhost:{}{path}", self.port)
            .parse()
            .unwrap()
    }

    pub(super) fn authorities(&self) -> PathBuf {
        self.folder.path().join("ca.pem")
    }

    pub(super) fn secret(&self, name: &str, secret: &str) -> super::SecretFile {
        let path = self.folder.path().join(name);
        std::fs::write(&path, secret).unwrap();
        super::SecretFile::in_file(path)
    }

    /// Returns all requests so far.
    pub(super) fn requests(&self) -> Vec<RecordedRequest> {
        self.requests.lock().clone()
    }

    pub(super) fn lines(&self) -> Vec<String> {
        self.requests().iter().map(RecordedRequest::line).collect()
    }
}

async fn serve(
    listener: TcpListener,
    tls: TlsAcceptor,
    answers: Arc<Mutex<RequestHandler>>,
    all: Arc<Mutex<Vec<RecordedRequest>>>,
) {
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let tls = tls.clone();
        let answers = Arc::clone(&answers);
        let all = Arc::clone(&all);
        tokio::spawn(async move {
            let Ok(stream) = tls.accept(stream).await else {
                return;
            };
            let service = service_fn(|request: Request<Incoming>| answer(request, &answers, &all));
            drop(
                http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .await,
            );
        });
    }
}

async fn answer(
    request: Request<Incoming>,
    answers: &Mutex<RequestHandler>,
    all: &Mutex<Vec<RecordedRequest>>,
) -> io::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
    let recorded = RecordedRequest {
        method: head.method.to_string(),
        path: head.uri.to_string(),
        headers: head.headers,
        body: String::from_utf8(body.to_vec()).unwrap(),
    };
    all.lock().push(recorded.clone());

    let mock_response = (answers.lock())(&recorded);
    match mock_response {
        MockResponse::Nothing => Err(io::ErrorKind::ConnectionAborted.into()),
        MockResponse::Silence => std::future::pending().await,
        MockResponse::Answer(status, body, headers) => {
            let mut response = Response::new(Full::new(Bytes::from(body)));
            *response.status_mut() = StatusCode::from_u16(status).unwrap();
            for (name, value) in headers {
                response.headers_mut().insert(name, value.parse().unwrap());
            }
            Ok(response)
        }
    }
}
