//! A mock authority for the responses that Pebble never gives. It verifies no signature, and issues
//! no certificate.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// Returns the status and the body of an error.
pub(super) fn problem(status: u16, kind: &str, detail: &str) -> (u16, Value) {
    (
        status,
        json!({
            "type": format!("urn:ietf:params:acme:error:{kind}"),
            "detail": detail,
            "status": status,
        }),
    )
}

/// The mock's settings and observations.
#[derive(Default)]
pub(super) struct MockState {
    /// Status and body that replace the normal response at a path.
    pub(super) overrides: Vec<(&'static str, (u16, Value))>,
    /// The error of each triggered challenge, which stays `processing`.
    pub(super) challenge_error: Option<Value>,
    /// The paths of all requests.
    pub(super) paths: Vec<String>,
    /// Number of deactivated authorisations.
    pub(super) deactivations: usize,
    is_triggered: bool,
}

impl MockState {
    pub(super) fn count(&self, path: &str) -> usize {
        self.paths.iter().filter(|it| *it == path).count()
    }

    fn respond(&mut self, origin: &str, path: &str, payload: &Value) -> (u16, Value) {
        // The search for a key's account has its own path here, because it creates no account.
        let path = &*if payload["onlyReturnExisting"] == true {
            path.replace("new-account", "find-account")
        } else {
            path.to_owned()
        };

        self.paths.push(path.to_owned());
        if let Some((_, response)) = self.overrides.iter().find(|(at, _)| *at == path) {
            return response.clone();
        }

        self.is_triggered =
            path.ends_with("/challenge") || (self.is_triggered && !path.ends_with("/new-order"));
        let (base, resource) = path.rsplit_once('/').unwrap();
        let url = |resource| format!("{origin}{base}/{resource}");
        let error = if self.is_triggered {
            self.challenge_error.as_ref()
        } else {
            None
        };
        let challenge = json!({
            "type": "http-01", "url": url("challenge"), "token": "token",
            "status": if self.is_triggered { "processing" } else { "pending" },
            "error": error,
        });

        let body = match resource {
            "directory" => {
                json!({
                    "newNonce": url("nonce"),
                    "newAccount": url("new-account"),
                    "newOrder": url("new-order"),
                    "keyChange": url("key-change"),
                })
            }
            "nonce" | "new-account" | "find-account" | "account" | "key-change" => {
                json!({ "status": "valid" })
            }
            "new-order" | "order" => {
                json!({
                    "status": "pending",
                    "authorizations": [url("authorization")],
                    "finalize": url("finalize"),
                })
            }
            "authorization" => {
                self.deactivations += usize::from(payload["status"] == "deactivated");
                let status = payload["status"].as_str().unwrap_or("pending");
                let identifier = json!({ "type": "dns", "value": super::HOST });
                json!({ "identifier": identifier, "status": status, "challenges": [challenge] })
            }
            "challenge" => challenge,
            _ => return problem(404, "malformed", "no such resource"),
        };

        (
            if resource.starts_with("new-") {
                201
            } else {
                200
            },
            body,
        )
    }
}

/// Any number of authorities, each with its directory at `ORIGIN/NAME/directory`.
pub(super) struct MockAuthority {
    pub(super) origin: String,
    /// The server's certificate, in PEM.
    pub(super) pem: String,
    state: Arc<Mutex<MockState>>,
}

impl MockAuthority {
    pub(super) async fn start() -> Self {
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
        let config =
            ServerConfig::builder_with_provider(Arc::new(twinsite_connector::crypto_provider()));
        let config = config
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let tls = TlsAcceptor::from(Arc::new(
            config
                .with_single_cert(vec![own.cert.der().clone()], key)
                .unwrap(),
        ));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let origin = format!("https://{}", listener.local_addr().unwrap());
        let this = Self {
            origin: origin.clone(),
            pem: own.cert.pem(),
            state: Arc::default(),
        };
        let state = Arc::clone(&this.state);
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                stream.set_nodelay(true).unwrap();
                let stream = TokioIo::new(tls.accept(stream).await.unwrap());
                let service = hyper::service::service_fn(|request| serve(request, &origin, &state));
                let mut server = hyper::server::conn::http1::Builder::new();
                drop(
                    server
                        .keep_alive(false)
                        .serve_connection(stream, service)
                        .await,
                );
            }
        });
        this
    }

    pub(super) fn state(&self) -> MutexGuard<'_, MockState> {
        self.state.lock()
    }
}

async fn serve(
    request: Request<Incoming>,
    origin: &str,
    state: &Mutex<MockState>,
) -> Result<Response<Full<Bytes>>, http::Error> {
    let path = request.uri().path().to_owned();
    let signed: Value =
        serde_json::from_slice(&request.collect().await.unwrap().to_bytes()).unwrap_or_default();
    let payload = BASE64_URL_SAFE_NO_PAD
        .decode(signed["payload"].as_str().unwrap_or_default())
        .unwrap();
    let payload = serde_json::from_slice(&payload).unwrap_or_default();
    let (status, body) = state.lock().respond(origin, &path, &payload);
    let response = Response::builder()
        .status(status)
        .header("replay-nonce", "nonce");
    let response = response.header(
        "location",
        format!("{origin}{}", path.replace("/new-", "/")),
    );

    // ZeroSSL sends this with successful responses.
    let response = if status == 200 {
        response.header("retry-after", "86400")
    } else {
        response
    };
    response.body(Full::new(body.to_string().into()))
}
