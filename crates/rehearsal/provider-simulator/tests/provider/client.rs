//! A client that sends requests verbatim, and shared test helpers.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName as TlsName;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use twinsite_provider_simulator::{Config, ScheduledApiFault, SimulatedProvider, Simulator};

/// Upper bound for every wait in a test.
pub(crate) const SOON: Duration = Duration::from_secs(20);
/// An address, and the servers to which it can go.
pub(crate) const ADDRESS: &str = "198.51.100.7";
pub(crate) const GRA: &str = "ns1.ip-203-0-113.eu";
pub(crate) const SBG: &str = "ns2.ip-203-0-113.eu";
/// Published and revoked keys of OVH's own tests.
pub(crate) const KEYS: [&str; 3] = [
    "TDPKJdwZwAQPwKX2",
    "9ufkBmLaTQ9nz5yMUlg79taH0GNnzDjk",
    "5mBuy6SUQcRw2ZUxg0cG68BoDKpED4KY",
];

const CONFIG: &str = r#"
listen = "127.0.0.1:0"
time_scale = 1000

[[server]]
name = "ns1.ip-203-0-113.eu"
number = 1
ip = "203.0.113.1"
ipv6_net = "2001:db8:1::"

[[server]]
name = "ns2.ip-203-0-113.eu"
region = "eu-west-sbg"
number = 2
ip = "203.0.113.2"
ipv6_net = "2001:db8:2::"

[[server]]
name = "ns3.ip-203-0-113.ca"
region = "ca-east-bhs"
number = 3
ip = "203.0.113.3"

[[address]]
block = "198.51.100.7"
routed_to = "ns1.ip-203-0-113.eu"

[[address]]
block = "198.51.100.8/30"
routed_to = "ns1.ip-203-0-113.eu"

[[address]]
block = "2001:db8:f::/64"
routed_to = "ns1.ip-203-0-113.eu"

[tasks]
listed_after = "0s"

[ovh]
requests_per_minute = 0

[[ovh.key]]
application_key = "TDPKJdwZwAQPwKX2"
application_secret = "9ufkBmLaTQ9nz5yMUlg79taH0GNnzDjk"
consumer_key = "5mBuy6SUQcRw2ZUxg0cG68BoDKpED4KY"

[[ovh.key]]
application_key = "readonly"
application_secret = "secret"
consumer_key = "reads"
rules = ["GET /ip/*"]

[[ovh.key]]
application_key = "elsewhere"
application_secret = "secret"
consumer_key = "from elsewhere"
allowed_ips = ["192.0.2.0/24"]

[[ovh.key]]
application_key = "short"
application_secret = "secret"
consumer_key = "lived"
expires_after = "1ms"

[[ovh.account]]
client_id = "EU.mover"
client_secret = "secret"

[[ovh.account]]
client_id = "EU.reader"
client_secret = "secret"
actions = ["ip:apiovh:get"]

[robot]
user = "robot"
password = "secret"
"#;

/// Starts a simulator with the configuration above, after applying the given replacements.
pub(crate) async fn simulator(provider: SimulatedProvider, replaced: &[(&str, &str)]) -> Simulator {
    let mut text = CONFIG.to_owned();
    for (old, new) in replaced {
        assert!(text.contains(old), "{old} is not there to be replaced");
        text = text.replace(old, new);
    }
    let config: Config = text.parse().unwrap();
    Simulator::start(provider, config, None).await.unwrap()
}

pub(crate) fn fault(line: &str) -> ScheduledApiFault {
    let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
    ScheduledApiFault::from_words(&words[0], &words[1..]).unwrap()
}

/// A received response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

impl Answer {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {}", self.text))
    }
}

/// Sends each call on a new connection. An incomplete response is an error.
pub(crate) struct Client {
    address: SocketAddr,
    host: String,
    tls: TlsConnector,
    from: Option<SocketAddr>,
}

impl Client {
    pub(crate) fn new(simulator: &Simulator) -> Self {
        let mut roots = RootCertStore::empty();
        let authority =
            rustls::pki_types::CertificateDer::from_pem_slice(simulator.authority().as_bytes());
        roots.add(authority.unwrap()).unwrap();

        let config =
            ClientConfig::builder_with_provider(Arc::new(twinsite_connector::crypto_provider()))
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots)
                .with_no_client_auth();
        let address = simulator.address();
        Self {
            address,
            host: address.to_string(),
            tls: TlsConnector::from(Arc::new(config)),
            from: None,
        }
    }

    /// Creates a client with another local source address.
    pub(crate) fn from(simulator: &Simulator, ip: &str) -> Self {
        Self {
            from: Some(SocketAddr::new(ip.parse().unwrap(), 0)),
            ..Self::new(simulator)
        }
    }

    /// Creates a client that uses `host` as the provider's host name.
    pub(crate) fn calling(simulator: &Simulator, host: &str) -> Self {
        Self {
            host: host.to_owned(),
            ..Self::new(simulator)
        }
    }

    pub(crate) async fn send(
        &self,
        method: Method,
        target: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<Answer, String> {
        let describe = |error: &dyn std::error::Error| error.to_string();
        let stream = match self.from {
            Some(from) => {
                let socket = TcpSocket::new_v4().unwrap();
                socket.bind(from).unwrap();
                socket.connect(self.address).await
            }
            None => TcpStream::connect(self.address).await,
        };

        let stream = stream.map_err(|error| describe(&error))?;
        let name = TlsName::try_from("localhost").unwrap();
        let stream = self
            .tls
            .connect(name, stream)
            .await
            .map_err(|error| describe(&error))?;

        let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|error| describe(&error))?;
        let connection = tokio::spawn(connection);
        let mut request = Request::builder()
            .method(method)
            .uri(target)
            .header("host", &self.host);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }

        let request = request
            .body(Full::new(bytes::Bytes::from(body.to_owned())))
            .unwrap();
        let response = sender
            .send_request(request)
            .await
            .map_err(|error| describe(&error))?;
        let (head, body) = response.into_parts();
        let body = body
            .collect()
            .await
            .map_err(|error| describe(&error))?
            .to_bytes();
        connection.abort();

        let text = String::from_utf8(body.to_vec()).unwrap();
        Ok(Answer {
            status: head.status,
            headers: head.headers,
            text,
        })
    }

    /// Signs a call with the first key, and sends it.
    pub(crate) async fn signed(
        &self,
        method: Method,
        path: &str,
        body: &str,
    ) -> Result<Answer, String> {
        self.signed_by(KEYS, method, path, body).await
    }

    pub(crate) async fn signed_by(
        &self,
        keys: [&str; 3],
        method: Method,
        path: &str,
        body: &str,
    ) -> Result<Answer, String> {
        let time = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs()
            .to_string();

        let target = format!("/1.0{path}");
        let [application, secret, consumer] = keys;
        let url = format!("https://{}{target}", self.host);
        let signature = sign(&format!("{secret}+{consumer}+{method}+{url}+{body}+{time}"));
        let headers = [
            ("x-ovh-application", application),
            ("x-ovh-consumer", consumer),
            ("x-ovh-timestamp", &time),
            ("x-ovh-signature", &signature),
            ("content-type", "application/json"),
        ];
        self.send(method, &target, &headers, body).await
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.signed(Method::GET, path, "").await.unwrap()
    }

    pub(crate) async fn post(&self, path: &str, body: &str) -> Answer {
        self.signed(Method::POST, path, body).await.unwrap()
    }

    /// Starts a move of the address and returns the task number.
    pub(crate) async fn begin(&self, to: &str) -> u64 {
        let answer = self
            .post(
                &format!("/ip/{ADDRESS}/move"),
                &format!(r#"{{"to":"{to}"}}"#),
            )
            .await;
        assert_eq!(answer.status, 200, "{}", answer.text);
        answer.json()["taskId"].as_u64().unwrap()
    }

    pub(crate) async fn status(&self, task: u64) -> String {
        let answer = self.get(&format!("/ip/{ADDRESS}/task/{task}")).await;
        answer.json()["status"]
            .as_str()
            .unwrap_or_else(|| panic!("{}", answer.text))
            .to_owned()
    }

    /// Waits until a task is in a state.
    pub(crate) async fn until(&self, task: u64, status: &str) {
        let deadline = Instant::now() + SOON;
        loop {
            let seen = self.status(task).await;
            if seen == status {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "task {task} is {seen}, not {status}"
            );
            sleep(Duration::from_millis(5)).await;
        }
    }

    pub(crate) async fn routed_to(&self) -> String {
        let answer = self.get(&format!("/ip/{ADDRESS}")).await;
        answer.json()["routedTo"]["serviceName"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }
}

pub(crate) fn sign(text: &str) -> String {
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, text.as_bytes());
    digest
        .as_ref()
        .iter()
        .fold("$1$".to_owned(), |signature, byte| {
            format!("{signature}{byte:02x}")
        })
}

/// Whether the call stays pending for 300 ms.
pub(crate) async fn is_silent<T>(call: impl Future<Output = T>) -> bool {
    timeout(Duration::from_millis(300), call).await.is_err()
}
