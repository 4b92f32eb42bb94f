//! Long connections over TLS, whose receivers check every byte and measure every pause.

use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use twinsite_tests::in_namespace;

/// With the key from RFC 6455, section 1.3.
const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const UPGRADED: &str = "101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                        Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n";
const ENDLESS: &str = "Content-Length: 1000000000000\r\n";
/// Interval between the blocks of a stream.
const BLOCK_INTERVAL: Duration = Duration::from_millis(20);
/// Numbered frames in a block of a download or upload, which makes half a megabyte a second.
const BULK_FRAMES: u64 = 1_000;
/// More than the smallest receive window, and less than the proxy's kernel takes in one write.
pub(super) const PAGE_BYTES: usize = 8_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A WebSocket whose client sends a message each second, and waits for the echo.
    Talking,
    /// A WebSocket whose client never sends. Only a reset ends its wait.
    Listening,
    Events,
    Download,
    Upload,
}

/// The observations at the receiver of one client's data.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Record {
    pub(super) heard_at: Option<Instant>,
    pub(super) longest_pause: Duration,
    pub(super) last_pause: Duration,
    pub(super) closes: usize,
    /// The kind and the time of the last close, for the message of a failed test.
    last_close: Option<(io::ErrorKind, SystemTime)>,
}

#[derive(Clone, Default)]
pub(super) struct Records(Arc<Mutex<Vec<(Kind, Record)>>>);

impl Records {
    pub(super) fn all(&self) -> Vec<(Kind, Record)> {
        self.0.lock().clone()
    }

    pub(super) fn forget_pauses(&self) {
        self.0
            .lock()
            .iter_mut()
            .for_each(|(_, record)| record.longest_pause = Duration::ZERO);
    }

    fn heard(&self, client: usize, last_pause: Duration) {
        let record = &mut self.0.lock()[client].1;
        let longest_pause = record.longest_pause.max(last_pause);
        *record = Record {
            heard_at: Some(Instant::now()),
            longest_pause,
            last_pause,
            ..*record
        };
    }
}

/// Returns a runtime whose sockets are in this namespace.
pub(super) fn runtime(namespace: &str) -> Runtime {
    in_namespace(namespace, || {
        Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap()
    })
}

/// Serves until the result is dropped.
pub(super) fn start_upstream(namespace: &str, address: SocketAddr, records: Records) -> Runtime {
    let runtime = runtime(namespace);
    runtime.spawn(async move {
        let listener = TcpListener::bind(address).await.unwrap();
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            tokio::spawn(serve(BufReader::new(stream), records.clone()));
        }
    });
    runtime
}

async fn serve(mut stream: BufReader<TcpStream>, records: Records) -> io::Result<()> {
    loop {
        let head = read_head(&mut stream).await?;
        let mut path = head.split([' ', '/', '?']).skip(2);
        let kind = path.next().unwrap_or_default();
        let client = path.next().and_then(|it| it.parse().ok());
        let response = match kind {
            "Talking" | "Listening" => UPGRADED,
            "Events" => &format!("200 OK\r\nContent-Type: text/event-stream\r\n{ENDLESS}"),
            "Download" => &format!("200 OK\r\n{ENDLESS}"),
            "Upload" => {
                return receive_frames(&mut stream, BULK_FRAMES, client.unwrap(), &records).await;
            }
            "page" => &format!("200 OK\r\nContent-Length: {PAGE_BYTES}\r\n"),
            "health" => "200 OK\r\nContent-Length: 0\r\n",
            _ => "404 Not Found\r\nContent-Length: 0\r\n",
        };
        stream
            .write_all(format!("HTTP/1.1 {response}\r\n").as_bytes())
            .await?;

        match kind {
            "Talking" => loop {
                let mut frame = [0; 10];
                stream.read_exact(&mut frame).await?;
                stream.write_all(&frame).await?;
            },
            "Listening" | "Events" => return send_frames(&mut stream, 0, 1).await,
            "Download" => return send_frames(&mut stream, 0, BULK_FRAMES).await,
            "page" => stream.write_all(&vec![b'.'; PAGE_BYTES]).await?,
            _ => {}
        }
    }
}

/// Clients that reconnect after each close, until this is dropped.
pub(super) struct Clients {
    runtime: Runtime,
    pub(super) server: SocketAddr,
    tls: TlsConnector,
    pub(super) records: Records,
}

impl Clients {
    pub(super) fn new(
        namespace: &str,
        server: SocketAddr,
        authority: &Path,
        records: Records,
    ) -> Self {
        let mut roots = rustls::RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_file(authority).unwrap())
            .unwrap();

        let config = rustls::ClientConfig::builder_with_provider(Arc::new(
            twinsite_connector::crypto_provider(),
        ));
        let config = config
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        Self {
            runtime: runtime(namespace),
            server,
            tls: Arc::new(config.with_no_client_auth()).into(),
            records,
        }
    }

    /// Adds clients, which begin at random times within `spread`.
    pub(super) fn add(&self, kind: Kind, count: usize, spread: Duration) {
        for _ in 0..count {
            let server = self.server;
            let tls = self.tls.clone();
            let records = self.records.clone();
            let client = records.0.lock().len();
            records.0.lock().push((kind, Record::default()));

            self.runtime.spawn(async move {
                sleep(spread.mul_f64(fastrand::f64())).await;
                loop {
                    if let Ok(Ok(mut stream)) = timeout(
                        Duration::from_secs(2),
                        open(server, &tls, kind, client, &records),
                    )
                    .await
                    {
                        let ended = exchange(&mut stream, kind, client, &records)
                            .await
                            .unwrap_err();
                        assert_ne!(
                            ended.kind(),
                            io::ErrorKind::InvalidData,
                            "{kind:?}: {ended}"
                        );
                        let record = &mut records.0.lock()[client].1;
                        record.closes += 1;
                        record.last_close = Some((ended.kind(), SystemTime::now()));
                    }
                    sleep(Duration::from_millis(100)).await;
                }
            });
        }
    }
}

/// Returns a connection that has reached an upstream. A refusal is an error.
async fn open(
    server: SocketAddr,
    tls: &TlsConnector,
    kind: Kind,
    client: usize,
    records: &Records,
) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + use<>> {
    let stream = TcpStream::connect(server).await?;
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(
        tls.connect(ServerName::try_from("localhost").unwrap(), stream)
            .await?,
    );

    let (method, headers) = match kind {
        Kind::Talking | Kind::Listening => ("GET", UPGRADE),
        Kind::Events | Kind::Download => ("GET", ""),
        Kind::Upload => ("POST", ENDLESS),
    };
    let request = format!(
        "{method} /{kind:?}/{client}?roomId=r{} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n",
        client % 100
    );
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;

    if kind == Kind::Upload {
        // An accepted upload gets no response, so only the upstream's record shows it.
        let began = Instant::now();
        stream.write_all(&frames(0, BULK_FRAMES)).await?;
        stream.flush().await?;
        while records.0.lock()[client].1.heard_at < Some(began) {
            if let Ok(head) = timeout(BLOCK_INTERVAL, read_head(&mut stream)).await {
                return Err(io::Error::other(head?));
            }
        }
    } else {
        let head = read_head(&mut stream).await?;
        if !head.starts_with("HTTP/1.1 101") && !head.starts_with("HTTP/1.1 200") {
            return Err(io::Error::other(head));
        }
    }
    Ok(stream)
}

/// Ends only with an error.
async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    kind: Kind,
    client: usize,
    records: &Records,
) -> io::Result<()> {
    match kind {
        Kind::Upload => return send_frames(stream, 1, BULK_FRAMES).await,
        Kind::Download => return receive_frames(stream, BULK_FRAMES, client, records).await,
        Kind::Listening | Kind::Events => return receive_frames(stream, 1, client, records).await,
        Kind::Talking => {}
    }

    for number in 0.. {
        let sent = Instant::now();
        stream.write_all(&frames(number, 1)).await?;
        stream.flush().await?;
        expect_frames(stream, number, 1).await?;
        records.heard(client, sent.elapsed());
        sleep(Duration::from_secs(1).saturating_sub(sent.elapsed())).await;
    }

    Ok(())
}

/// Returns binary WebSocket frames that contain their own numbers.
fn frames(block: u64, count: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(10 * count as usize);
    for number in block * count..(block + 1) * count {
        bytes.extend_from_slice(&[0x82, 8]);
        bytes.extend_from_slice(&number.to_be_bytes());
    }
    bytes
}

async fn send_frames(
    stream: &mut (impl AsyncWrite + Unpin),
    first_block: u64,
    count: u64,
) -> io::Result<()> {
    for block in first_block.. {
        stream.write_all(&frames(block, count)).await?;
        stream.flush().await?;
        sleep(BLOCK_INTERVAL).await;
    }
    Ok(())
}

async fn receive_frames(
    stream: &mut (impl AsyncRead + Unpin),
    count: u64,
    client: usize,
    records: &Records,
) -> io::Result<()> {
    for block in 0.. {
        let began = Instant::now();
        expect_frames(stream, block, count).await?;
        records.heard(client, began.elapsed());
    }
    Ok(())
}

/// A close frame is shorter than a numbered one, so it ends in another error than wrong data does.
async fn expect_frames(
    stream: &mut (impl AsyncRead + Unpin),
    block: u64,
    count: u64,
) -> io::Result<()> {
    let expected = frames(block, count);
    let mut received = vec![0; expected.len()];
    stream.read_exact(&mut received).await?;
    if received == expected {
        Ok(())
    } else {
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("block {block} differs"),
        ))
    }
}

async fn read_head(stream: &mut BufReader<impl AsyncRead + Unpin>) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}
