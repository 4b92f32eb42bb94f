//! Transfers a host's files over the network before the host has a certificate.
//!
//! The operator with the cluster folder invites one host and waits for it. The token contains the
//! address, the hash of the inviter's certificate, and a single-use secret, so that each side
//! authenticates the other. The host generates its own private key and sends a certificate signing
//! request.

use super::error::{InvitationError, WRONG_MAX};
use super::folder::{HOST_CERTIFICATE, HOST_KEY, addresses};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ServerConfig};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use twinsite_model::Principal;
use twinsite_model::spec::NodeSpec;
use twinsite_pki::{CertificateAuthority, KeyRequest};

/// Timeout for the other side's part of an exchange.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Size limit of a request. A certificate signing request has about 500 bytes.
const REQUEST_BYTES_MAX: u64 = 16 * 1024;
/// Size limit of the reply. A specification may have two million bytes.
const FILES_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum number of connections whose requests are awaited.
const GUESTS_MAX: usize = 256;

type GuestStream = BufReader<tokio_rustls::server::TlsStream<TcpStream>>;
/// The name in the inviter's certificate.
const SERVER_NAME: &str = "invitation.twinsite.internal";

const SECRET_BYTES: usize = 16;
const HASH_BYTES: usize = 32;

/// The token for the invited host: `10.1.0.1:7109/` and 64 characters.
#[derive(Clone, PartialEq, Eq)]
pub struct InvitationToken {
    at: SocketAddr,
    secret: [u8; SECRET_BYTES],
    certificate: [u8; HASH_BYTES],
}

impl fmt::Display for InvitationToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let secret = [&self.secret[..], &self.certificate].concat();
        write!(f, "{}/{}", self.at, URL_SAFE_NO_PAD.encode(secret))
    }
}

/// Omits the secret.
impl fmt::Debug for InvitationToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({}/...)", self.at)
    }
}

/// The text is not a valid token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid or incomplete token; `twinsite invite` prints ADDRESS:PORT/ followed by 64 characters"
)]
pub struct InvalidInvitationToken;

impl FromStr for InvitationToken {
    type Err = InvalidInvitationToken;
    fn from_str(text: &str) -> Result<Self, InvalidInvitationToken> {
        let (at, rest) = text.trim().split_once('/').ok_or(InvalidInvitationToken)?;
        let rest = URL_SAFE_NO_PAD
            .decode(rest)
            .map_err(|_| InvalidInvitationToken)?;
        let (secret, certificate) = rest
            .split_at_checked(SECRET_BYTES)
            .ok_or(InvalidInvitationToken)?;
        Ok(Self {
            at: at.parse().map_err(|_| InvalidInvitationToken)?,
            secret: secret.try_into().map_err(|_| InvalidInvitationToken)?,
            certificate: certificate.try_into().map_err(|_| InvalidInvitationToken)?,
        })
    }
}

#[derive(Serialize, Deserialize)]
struct Request {
    secret: String,
    request: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Reply {
    Files(BTreeMap<String, String>),
    Refused(String),
}

/// An open invitation for one host.
pub(crate) struct Invitation {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    token: InvitationToken,
}

impl Invitation {
    /// Starts listening on the address.
    pub(crate) async fn new(
        authority: &CertificateAuthority,
        at: SocketAddr,
    ) -> Result<Self, InvitationError> {
        let tls = |error: &dyn fmt::Display| InvitationError::Tls(error.to_string());
        let shown = authority.server(SERVER_NAME)?;
        let certificate = CertificateDer::from_pem_slice(shown.certificate.as_bytes())
            .map_err(|error| tls(&error))?;
        let key =
            PrivateKeyDer::from_pem_slice(shown.key.as_bytes()).map_err(|error| tls(&error))?;
        let mut secret = [0; SECRET_BYTES];
        getrandom::fill(&mut secret).map_err(|error| tls(&error))?;

        let hash = hash(&certificate);
        let config =
            ServerConfig::builder_with_provider(Arc::new(twinsite_connector::crypto_provider()))
                .with_protocol_versions(&[&rustls::version::TLS13])
                .map_err(|error| tls(&error))?
                .with_no_client_auth()
                .with_single_cert(vec![certificate], key)
                .map_err(|error| tls(&error))?;

        let listen = |source| InvitationError::Listen { at, source };
        let listener = TcpListener::bind(at).await.map_err(listen)?;
        let at = listener.local_addr().map_err(listen)?;
        let token = InvitationToken {
            at,
            secret,
            certificate: hash,
        };
        Ok(Self {
            listener,
            acceptor: TlsAcceptor::from(Arc::new(config)),
            token,
        })
    }

    /// Returns the token for the invited host.
    pub(crate) const fn token(&self) -> &InvitationToken {
        &self.token
    }

    /// Waits for the host, and sends it these files and a certificate for its key. Returns the
    /// host's address and the certificate.
    pub(crate) async fn wait(
        self,
        authority: &CertificateAuthority,
        node: &NodeSpec,
        files: Vec<(String, String)>,
        timeout: Duration,
    ) -> Result<(SocketAddr, String), InvitationError> {
        let guests = async {
            let mut wrong = 0;
            let mut greetings = FuturesUnordered::new();

            while wrong < WRONG_MAX {
                // Requests are read side by side, and answered one at a time, so that the secret
                // works only once.
                let (from, stream, request) = tokio::select! {
                    accepted = self.listener.accept(), if greetings.len() < GUESTS_MAX => {
                        greetings.extend(accepted.map(|(stream, from)| self.read_request(stream, from)));
                        continue;
                    }
                    Some(greeting) = greetings.next() => match greeting {
                        Some(greeting) => greeting,
                        None => continue,
                    },
                };

                match tokio::time::timeout(
                    EXCHANGE_TIMEOUT,
                    self.serve(stream, request, authority, node, &files),
                )
                .await
                {
                    Ok(Ok(Some(certificate))) => return Ok((from, certificate)),
                    Ok(Ok(None)) => wrong += 1,
                    Ok(Err(error)) => {
                        tracing::debug!(%from, %error, "invitation connection failed");
                    }
                    Err(_) => tracing::debug!(%from, "invitation connection timed out"),
                }
            }
            Err(InvitationError::Guessed)
        };

        tokio::time::timeout(timeout, guests)
            .await
            .map_err(|_| InvitationError::Nobody(timeout))?
    }

    async fn read_request(
        &self,
        stream: TcpStream,
        from: SocketAddr,
    ) -> Option<(SocketAddr, GuestStream, Request)> {
        let reading = async {
            let mut stream = BufReader::new(self.acceptor.accept(stream).await?);
            let request = read_line(&mut stream, REQUEST_BYTES_MAX).await?;
            io::Result::Ok((from, stream, request))
        };
        let read = timeout(EXCHANGE_TIMEOUT, reading)
            .await
            .unwrap_or_else(|late| Err(late.into()));
        read.inspect_err(|error| tracing::debug!(%from, %error, "invitation connection failed"))
            .ok()
    }

    /// Answers one request. Returns the issued certificate, or `None` if the request was refused.
    async fn serve(
        &self,
        mut stream: GuestStream,
        request: Request,
        authority: &CertificateAuthority,
        node: &NodeSpec,
        files: &[(String, String)],
    ) -> io::Result<Option<String>> {
        let given = URL_SAFE_NO_PAD.decode(&request.secret).unwrap_or_default();
        // Compare hashes, so that the timing does not leak the secret.
        let is_right = hash(&given) == hash(&self.token.secret);
        let reply = if is_right {
            match authority.sign(
                &request.request,
                &Principal::Node(node.id),
                &addresses(node),
            ) {
                Ok(certificate) => {
                    let files = files.iter().cloned();
                    Reply::Files(
                        files
                            .chain([(HOST_CERTIFICATE.to_owned(), certificate)])
                            .collect(),
                    )
                }
                Err(error) => Reply::Refused(error.to_string()),
            }
        } else {
            Reply::Refused(
                "the token belongs to another invitation, or was already used".to_owned(),
            )
        };

        let mut line = serde_json::to_vec(&reply)?;
        line.push(b'\n');
        stream.write_all(&line).await?;
        stream.shutdown().await?;

        Ok(match reply {
            Reply::Files(mut files) => files.remove(HOST_CERTIFICATE),
            Reply::Refused(_) => None,
        })
    }
}

/// Accepts an invitation. Returns the host's files by name, including its private key.
pub(crate) async fn accept(
    token: &InvitationToken,
) -> Result<BTreeMap<String, String>, InvitationError> {
    let unreachable = |why: String| InvitationError::Unreachable { at: token.at, why };
    let late = |_| unreachable("no answer".to_owned());
    let made = KeyRequest::new()?;
    let connecting = with_timeout(TcpStream::connect(token.at));
    let stream = connecting
        .await
        .map_err(late)?
        .map_err(|error| unreachable(error.to_string()))?;

    let provider = Arc::new(twinsite_connector::crypto_provider());
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| InvitationError::Tls(error.to_string()))?
        .dangerous()
        // The server is authenticated below by its certificate's hash, before any data is sent.
        .with_custom_certificate_verifier(twinsite_connector::accept_any_certificate(provider))
        .with_no_client_auth();

    let name = ServerName::try_from(SERVER_NAME)
        .map_err(|error| InvitationError::Tls(error.to_string()))?;
    let shaking = with_timeout(TlsConnector::from(Arc::new(config)).connect(name, stream));
    let stream = shaking
        .await
        .map_err(late)?
        .map_err(|error| unreachable(error.to_string()))?;
    let shown = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first);
    if shown.is_none_or(|shown| hash(shown) != token.certificate) {
        return Err(InvitationError::ForeignServer(token.at));
    }

    let request = Request {
        secret: URL_SAFE_NO_PAD.encode(token.secret),
        request: made.request,
    };
    let talk = async {
        let mut stream = BufReader::new(stream);
        let mut line = serde_json::to_vec(&request)?;
        line.push(b'\n');
        stream.write_all(&line).await?;
        stream.flush().await?;
        read_line::<Reply>(&mut stream, FILES_BYTES_MAX).await
    };

    let reply = with_timeout(talk).await.map_err(late)?;
    match reply.map_err(|error| InvitationError::Unclear(error.to_string()))? {
        Reply::Files(mut files) => {
            files.insert(HOST_KEY.to_owned(), made.key);
            Ok(files)
        }
        Reply::Refused(why) => Err(InvitationError::Refused(why)),
    }
}

fn with_timeout<T>(
    what: impl Future<Output = T>,
) -> impl Future<Output = Result<T, tokio::time::error::Elapsed>> {
    timeout(EXCHANGE_TIMEOUT, what)
}

fn hash(bytes: &[u8]) -> [u8; HASH_BYTES] {
    let mut hash = [0; HASH_BYTES];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref()); // SHA-256 has 32 bytes
    hash
}

/// Reads one line of JSON of at most `bytes_max` bytes.
async fn read_line<T: for<'a> Deserialize<'a>>(
    stream: &mut BufReader<impl AsyncRead + Unpin>,
    bytes_max: u64,
) -> io::Result<T> {
    let mut line = Vec::new();
    stream.take(bytes_max).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::spec;

    const SPEC: &str = include_str!("../../../../../deploy/example/cluster.toml");
    const SOON: Duration = Duration::from_secs(20);

    async fn invited() -> (CertificateAuthority, NodeSpec, Invitation) {
        let spec = spec::from_toml(SPEC).unwrap();
        let authority = CertificateAuthority::new(&spec.cluster).unwrap();
        let invitation = Invitation::new(&authority, "127.0.0.1:0".parse().unwrap())
            .await
            .unwrap();
        (authority, spec.nodes[2].clone(), invitation)
    }

    #[tokio::test]
    async fn the_invited_host_gets_its_files_once() {
        let (authority, node, invitation) = invited().await;
        let token: InvitationToken = invitation.token().to_string().parse().unwrap();
        let files = vec![("node.toml".to_owned(), "node = \"sbg-1\"".to_owned())];
        let _idle = [(); 3].map(|()| std::net::TcpStream::connect(token.at).unwrap());
        let waiting = invitation.wait(&authority, &node, files, SOON);
        let (served, files) = tokio::join!(waiting, accept(&token));
        let files = files.unwrap();
        let (from, certificate) = served.unwrap();
        assert!(from.ip().is_loopback());

        let names: Vec<_> = files.keys().map(String::as_str).collect();
        assert_eq!(names, [HOST_KEY, HOST_CERTIFICATE, "node.toml"]);
        assert_eq!(files[HOST_CERTIFICATE], certificate);

        let certificate =
            CertificateDer::from_pem_slice(files[HOST_CERTIFICATE].as_bytes()).unwrap();
        assert_eq!(
            twinsite_node_config::identity::uri_names(&certificate),
            ["twinsite://meet/node/3"]
        );
        assert!(
            matches!(
                accept(&token).await,
                Err(InvitationError::Unreachable { .. })
            ),
            "once"
        );
    }

    #[tokio::test]
    async fn guessing_cancels_the_invitation_and_a_wrong_server_is_rejected() {
        let (authority, node, invitation) = invited().await;
        let right = invitation.token().clone();
        let guesses = async {
            for guess in 0..WRONG_MAX {
                let guessed = InvitationToken {
                    secret: [guess as u8; SECRET_BYTES],
                    ..right.clone()
                };
                assert!(matches!(
                    accept(&guessed).await,
                    Err(InvitationError::Refused(_))
                ));
            }
        };

        let foreign = InvitationToken {
            certificate: [0; HASH_BYTES],
            ..right.clone()
        };
        let waiting = invitation.wait(&authority, &node, Vec::new(), SOON);
        let visits = async {
            assert!(matches!(
                accept(&foreign).await,
                Err(InvitationError::ForeignServer(_))
            ));
            guesses.await;
        };
        let (served, ()) = tokio::join!(waiting, visits);
        assert!(matches!(served, Err(InvitationError::Guessed)));
    }

    #[tokio::test]
    async fn an_unused_invitation_times_out() {
        let (authority, node, invitation) = invited().await;
        let short = Duration::from_millis(20);
        let waited = invitation.wait(&authority, &node, Vec::new(), short).await;
        assert!(matches!(waited, Err(InvitationError::Nobody(_))));
    }

    #[test]
    fn a_token_parses_only_complete_and_debug_hides_it() {
        let token = InvitationToken {
            at: "[2001:db8::1]:7109".parse().unwrap(),
            secret: [7; SECRET_BYTES],
            certificate: [9; HASH_BYTES],
        };
        let text = token.to_string();
        assert_eq!(text.parse(), Ok(token.clone()));
        assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));

        for end in 0..text.len() {
            assert_eq!(
                text[..end].parse::<InvitationToken>(),
                Err(InvalidInvitationToken),
                "{end}"
            );
        }
        assert!(!format!("{token:?}").contains(&text[text.len() - 20..]));
    }
}
