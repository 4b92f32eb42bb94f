//! A certificate authority: Pebble, behind a front server that adds renewal information, rate
//! limits, outages and breakpoints.

use super::super::hosts::{DESK, Hosts};
use parking_lot::{Mutex, MutexGuard};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
};
use serde_json::{Value, json};
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};
use twinsite_tests::{in_namespace, retry, wait_until};

/// The default authority. The hosts' `/etc/hosts` sends it to the front server.
pub(super) const PRIMARY: &str = "acme-v02.api.letsencrypt.org";
pub(super) const FALLBACK: &str = "fallback.example.org";
/// The external account that Pebble knows: key identifier and HMAC key.
pub(super) const EXTERNAL_ACCOUNT: (&str, &str) = (
    "kid-1",
    "dHdpbnNpdGUtdGVzdC1obWFjLWtleS0wMTIzNDU2Nzg5YWJjZGVm",
);
const PEBBLE_PORT: u16 = 14_000;
const MANAGEMENT_PORT: u16 = 15_000;
const TIMEOUT: Duration = Duration::from_mins(1);

/// A point in an order at which the front server can stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// The request for the order has not reached the authority.
    BeforeOrder,
    /// The order exists, and the client does not know its URL.
    AfterOrder,
    Authorization,
    /// The trigger of the validation has not reached the authority.
    BeforeValidation,
    AfterValidation,
    AfterFinalization,
    Download,
}

impl Step {
    pub(super) const ALL: [Self; 7] = [
        Self::AfterOrder,
        Self::BeforeValidation,
        Self::AfterFinalization,
        Self::BeforeOrder,
        Self::Authorization,
        Self::AfterValidation,
        Self::Download,
    ];
}

/// The front server's settings and observations.
#[derive(Default)]
pub(super) struct Front {
    /// Host names whose connections are closed without a response.
    pub(super) away: Vec<&'static str>,
    /// Time until which new orders get status 429.
    pub(super) limited_until: Option<Instant>,
    /// Whether the renewal window of the next certificate that is asked about lies in the past.
    pub(super) urges_renewal: bool,
    /// Times of the requests that were refused because of an outage or the rate limit.
    pub(super) refused: Vec<Instant>,
    /// The payload of each order that Pebble has created.
    pub(super) orders: Vec<Value>,
    /// The identifier of the certificate whose renewal was urged.
    pub(super) urged: Option<String>,
    pub(super) accounts: usize,
    pub(super) certificates: usize,
    /// The URLs of the orders that clients must not find.
    hidden: Vec<String>,
    breakpoint: Option<Step>,
    /// Whether a request waits at the breakpoint.
    is_stopped: bool,
    /// Whether the stopped request continues, once that is decided.
    verdict: Option<bool>,
}

#[derive(Clone)]
pub(super) struct Authority {
    front: Arc<Mutex<Front>>,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    /// Pebble's root certificate.
    pub(super) root: String,
}

struct Message {
    /// The first line and the headers, without `Content-Length`.
    head: String,
    body: Vec<u8>,
}

impl Message {
    fn read(stream: impl Read) -> io::Result<Self> {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        let mut length = None;
        loop {
            let mut line = String::new();
            if stream.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match line.to_ascii_lowercase().strip_prefix("content-length:") {
                Some(value) => length = value.trim().parse().ok(),
                None if line == "\r\n" => break,
                None => head += &line,
            }
        }

        let mut body = Vec::new();
        stream
            .take(length.unwrap_or(if head.starts_with("HTTP/") {
                u64::MAX
            } else {
                0
            }))
            .read_to_end(&mut body)
            .ok();
        Ok(Self { head, body })
    }

    fn json(status: &str, headers: &str, body: &Value) -> Self {
        Self {
            head: format!("HTTP/1.0 {status}\r\n{headers}"),
            body: body.to_string().into_bytes(),
        }
    }

    fn write(&self, mut stream: impl Write) -> io::Result<()> {
        let head = format!("{}Content-Length: {}\r\n\r\n", self.head, self.body.len());
        stream.write_all(&[head.as_bytes(), &self.body].concat())?;
        stream.flush()
    }

    fn value(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Decodes the payload of a signed request.
    fn payload(&self) -> Value {
        let alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        let text = self.value()["payload"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        let digits: Vec<_> = text
            .chars()
            .map(|digit| format!("{:06b}", alphabet.find(digit).unwrap()))
            .collect();
        let bits = digits.concat();
        let bytes: Vec<_> = (0..bits.len() / 8)
            .map(|at| u8::from_str_radix(&bits[8 * at..8 * at + 8], 2).unwrap())
            .collect();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }
}

/// Returns a TLS client that trusts these PEM certificates.
pub(super) fn trusting(pem: &str) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
    let builder =
        ClientConfig::builder_with_provider(Arc::new(twinsite_connector::crypto_provider()));
    builder
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth()
}

impl Authority {
    /// Starts the authority and its DNS server on the operator's machine. Every name resolves to
    /// `address`.
    pub(super) fn start(hosts: &Hosts, address: &str, lifetime: Duration) -> Self {
        let folder = hosts.folder.path();
        let own =
            rcgen::generate_simple_self_signed([PRIMARY, FALLBACK].map(str::to_owned)).unwrap();
        let config = json!({
            "pebble": {
                "listenAddress": format!("127.0.0.1:{PEBBLE_PORT}"),
                "managementListenAddress": format!("127.0.0.1:{MANAGEMENT_PORT}"),
                "certificate": "authority.pem",
                "privateKey": "authority.key",
                "httpPort": 80,
                "tlsPort": 443,
                "certificateValidityPeriod": lifetime.as_secs(),
                "externalAccountMACKeys": { EXTERNAL_ACCOUNT.0: EXTERNAL_ACCOUNT.1 },
            },
        });
        fs::write(folder.join("authority.pem"), own.cert.pem()).unwrap();
        fs::write(
            folder.join("authority.key"),
            own.signing_key.serialize_pem(),
        )
        .unwrap();

        fs::write(folder.join("pebble.json"), config.to_string()).unwrap();
        hosts.run(
            DESK,
            &format!(
                "setsid pebble-challtestsrv -defaultIPv4 {address} -defaultIPv6 '' -http01 '' \
                 -https01 '' -tlsalpn01 '' >dns.log 2>&1 &\n\
                 PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 PEBBLE_WFE_NONCEREJECT=0 \
                 PEBBLE_WFE_ORDERS_PER_PAGE=100 setsid pebble -config pebble.json -dnsserver \
                 127.0.0.1:8053 >pebble.log 2>&1 &"
            ),
        );

        let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
        let server =
            ServerConfig::builder_with_provider(Arc::new(twinsite_connector::crypto_provider()));
        let server = server
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();

        let server = Arc::new(
            server
                .with_single_cert(vec![own.cert.der().clone()], key)
                .unwrap(),
        );
        let mut this = Self {
            front: Arc::default(),
            server,
            client: Arc::new(trusting(&own.cert.pem())),
            root: String::new(),
        };

        let front = this.clone();
        this.root = in_namespace(&hosts.namespace(DESK), move || {
            let request = Message {
                head: "GET /roots/0 HTTP/1.0\r\n".to_owned(),
                body: Vec::new(),
            };
            let root = retry("Pebble's root", TIMEOUT, || {
                front.forward(&request, MANAGEMENT_PORT)
            });
            let listener = TcpListener::bind((DESK, 443)).unwrap();
            std::thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    let front = front.clone();
                    std::thread::spawn(move || front.serve(stream));
                }
            });
            String::from_utf8(root.body).unwrap()
        });
        this
    }

    pub(super) fn front(&self) -> MutexGuard<'_, Front> {
        self.front.lock()
    }

    /// Runs `begin`, and returns when the next order has stopped at a step.
    pub(super) fn stop_at(&self, step: Step, begin: impl FnOnce()) {
        self.front().breakpoint = Some(step);
        begin();
        wait_until(&format!("an order at {step:?}"), TIMEOUT, || {
            self.front().is_stopped
        });
    }

    /// Lets the stopped request continue, or closes its connection.
    pub(super) fn release(&self, continues: bool) {
        self.front().verdict = Some(continues);
        wait_until("the release", TIMEOUT, || !self.front().is_stopped);
    }

    fn pass(&self, step: Step) -> io::Result<()> {
        if self
            .front()
            .breakpoint
            .take_if(|wanted| *wanted == step)
            .is_none()
        {
            return Ok(());
        }

        self.front().is_stopped = true;
        let continues = retry("a verdict", TIMEOUT, || {
            self.front().verdict.take().ok_or("none")
        });
        self.front().is_stopped = false;
        if continues {
            Ok(())
        } else {
            Err(io::ErrorKind::ConnectionAborted.into())
        }
    }

    fn forward(&self, request: &Message, port: u16) -> io::Result<Message> {
        let connection = ClientConnection::new(
            Arc::clone(&self.client),
            ServerName::try_from(PRIMARY).unwrap(),
        )
        .unwrap();
        let mut stream = StreamOwned::new(connection, TcpStream::connect(("127.0.0.1", port))?);
        request.write(&mut stream)?;
        Message::read(stream)
    }

    fn serve(&self, stream: TcpStream) -> io::Result<()> {
        let mut stream = StreamOwned::new(
            ServerConnection::new(Arc::clone(&self.server)).unwrap(),
            stream,
        );
        let request = Message::read(&mut stream)?;
        let host = stream.conn.server_name().unwrap_or_default().to_owned();
        self.respond(&host, request)?.write(&mut stream)
    }

    fn respond(&self, host: &str, mut request: Message) -> io::Result<Message> {
        let path = request
            .head
            .split(' ')
            .nth(1)
            .unwrap_or_default()
            .to_owned();
        if let Some(response) = self.own_response(host, &path)? {
            return Ok(response);
        }

        match path.split('/').nth(1).unwrap_or_default() {
            "order-plz" => self.pass(Step::BeforeOrder)?,
            "authZ" => self.pass(Step::Authorization)?,
            "chalZ" => self.pass(Step::BeforeValidation)?,
            "certZ" => self.pass(Step::Download)?,
            _ => {}
        }

        // HTTP/1.0 keeps Pebble from sending chunks.
        request.head =
            request
                .head
                .replacen(" HTTP/1.1", " HTTP/1.0", 1)
                .replacen("/directory ", "/dir ", 1);

        let mut response = self.forward(&request, PEBBLE_PORT)?;
        let mut value = response.value();

        let is_created = response.head.contains(" 201 ");
        if path == "/directory" && host == PRIMARY {
            value["renewalInfo"] = format!("https://{host}/renewal").into();
            response.body = value.to_string().into_bytes();
        } else if path == "/sign-me-up" && is_created {
            self.front().accounts += 1;
        } else if path == "/order-plz" && value["status"] == "ready" {
            // Pebble reuses one authorization in a hundred, whatever its settings, and such an
            // order skips the breakpoints of the validation. This error makes the client send its
            // request again.
            let location = response
                .head
                .lines()
                .find_map(|line| line.strip_prefix("Location: "))
                .unwrap();
            self.front().hidden.push(location.to_owned());

            let nonce = response
                .head
                .lines()
                .find(|line| line.starts_with("Replay-Nonce:"))
                .unwrap();
            let problem = json!({ "type": "urn:ietf:params:acme:error:badNonce", "status": 400 });
            return Ok(Message::json(
                "400 Bad Request",
                &format!("{nonce}\r\n"),
                &problem,
            ));
        } else if path == "/order-plz" && is_created {
            self.front().orders.push(request.payload());
            value["replaces"] = request.payload()["replaces"].clone();
            response.body = value.to_string().into_bytes();
            self.pass(Step::AfterOrder)?;
        } else if let Some(orders) = value.get_mut("orders").and_then(Value::as_array_mut) {
            orders.retain(|url| !self.front().hidden.iter().any(|hidden| url == hidden));
            response.body = value.to_string().into_bytes();
        } else if path.starts_with("/finalize-order/") && response.head.contains(" 200 ") {
            self.front().certificates += 1;
            self.pass(Step::AfterFinalization)?;
        } else if path.starts_with("/my-order/") && value["status"] == "ready" {
            self.pass(Step::AfterValidation)?;
        }

        Ok(response)
    }

    /// Responds in place of Pebble during an outage, at the rate limit, and with renewal
    /// information.
    fn own_response(&self, host: &str, path: &str) -> io::Result<Option<Message>> {
        let mut front = self.front();
        let now = Instant::now();
        if front.away.contains(&host) {
            front.refused.push(now);
            return Err(io::ErrorKind::ConnectionAborted.into());
        }

        if let Some(until) = front
            .limited_until
            .filter(|until| now < *until && path == "/order-plz")
        {
            front.refused.push(now);
            let problem = json!({
                "type": "urn:ietf:params:acme:error:rateLimited",
                "detail": "too many new orders",
            });
            let headers = format!("Retry-After: {}\r\n", (until - now).as_secs() + 1);
            return Ok(Some(Message::json(
                "429 Too Many Requests",
                &headers,
                &problem,
            )));
        }

        let Some(id) = path.strip_prefix("/renewal/") else {
            return Ok(None);
        };

        if std::mem::take(&mut front.urges_renewal) {
            front.urged = Some(id.to_owned());
        }

        // A window after the expiry leaves the default schedule in force.
        let year = if front.urged.as_deref() == Some(id) {
            2020
        } else {
            2999
        };
        let window = json!({
            "start": format!("{year}-01-01T00:00:00Z"),
            "end": format!("{year}-01-02T00:00:00Z"),
        });
        Ok(Some(Message::json(
            "200 OK",
            "Retry-After: 2\r\n",
            &json!({ "suggestedWindow": window }),
        )))
    }
}
