//! The load generator: clients that stay connected to one proxy, and work in its slices.

use crate::cases::{ClientProtocol, Workload};
use crate::deadline::MARGIN;
use crate::frames;
use crate::proxies::{HOST, ListenAddresses};
use crate::sockets::{Connection, KeyExchange, Target, check_length, client_config};
use crate::upstream::Page;
use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, mem};
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout};

/// Number of WebSockets that open concurrently, limited so that no accept queue overflows.
const OPENING_CLIENTS: usize = 64;
const HANDSHAKE_CLIENTS: usize = 8;
/// Number of concurrent requests on a connection with HTTP/2.
const STREAMS: usize = 10;
const USER_AGENT: &str = "twinsite-bench";

/// The clients of one proxy.
#[derive(Default)]
pub(crate) struct Clients {
    active: Vec<Client>,
    idle: Vec<Connection>,
}

impl Clients {
    pub(crate) async fn connect(workload: Workload, places: &ListenAddresses) -> io::Result<Self> {
        let target = target(workload, places)?;
        let mut this = Self::default();
        timeout(4 * MARGIN, this.add(workload, &target)).await??;
        Ok(this)
    }

    async fn add(&mut self, workload: Workload, target: &Target) -> io::Result<()> {
        match workload {
            Workload::Requests(requests) | Workload::Half(requests) => {
                for _ in 0..requests.connections {
                    if requests.speaks == ClientProtocol::Http2 {
                        self.add_http2(target, requests.page).await?;
                    } else {
                        self.add_http1(target, requests.page).await?;
                    }
                }
            }
            Workload::Handshakes(_) => {
                let client = || Client::Handshakes(target.clone());
                self.active.resize_with(HANDSHAKE_CLIENTS, client);
            }
            Workload::Messages {
                bytes, connections, ..
            } => {
                for _ in 0..connections {
                    self.active.push(Client::Messages {
                        connection: Connection::open_websocket(target, bytes.into()).await?,
                        frame: frames::message(bytes),
                    });
                }
            }
            Workload::Open { beside } => {
                self.add_idle(target, beside).await?;
                let client = || Client::Opening {
                    target: target.clone(),
                    opened: Vec::new(),
                };
                self.active.resize_with(OPENING_CLIENTS, client);
            }
            Workload::Idle { connections, .. } => self.add_idle(target, connections).await?,
        }
        Ok(())
    }

    async fn add_http1(&mut self, target: &Target, page: Page) -> io::Result<()> {
        let Page { path, bytes } = page;
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\nUser-Agent: {USER_AGENT}\r\n\r\n");
        self.active.push(Client::Http1 {
            connection: Connection::open(target, bytes).await?,
            request: request.into_bytes(),
            bytes,
        });
        Ok(())
    }

    async fn add_http2(&mut self, target: &Target, page: Page) -> io::Result<()> {
        let stream = TokioIo::new(target.connect().await?);
        let handshake = http2::handshake(TokioExecutor::new(), stream).await;
        let (sender, connection) = handshake.map_err(io::Error::other)?;
        tokio::spawn(connection);

        let request = Request::get(format!("https://{HOST}{}", page.path))
            .header(header::USER_AGENT, USER_AGENT)
            .body(Empty::new())
            .map_err(io::Error::other)?;
        self.active.extend((0..STREAMS).map(|_| Client::Http2 {
            sender: sender.clone(),
            request: Box::new(request.clone()),
            bytes: page.bytes,
        }));
        Ok(())
    }

    async fn add_idle(&mut self, target: &Target, count: usize) -> io::Result<()> {
        while self.idle.len() < count {
            let mut tasks = JoinSet::new();
            for _ in 0..OPENING_CLIENTS.min(count - self.idle.len()) {
                let target = target.clone();
                tasks.spawn(async move { Connection::open_websocket(&target, 0).await });
            }
            self.idle.extend(join(tasks).await?);
        }
        Ok(())
    }

    /// Works for this long, and completes the operations that have begun. Returns their latencies.
    ///
    /// `spacing` is the time between any two operations. Without it, the rate is the maximum.
    pub(crate) async fn run(
        &mut self,
        lasts: Duration,
        spacing: Option<Duration>,
    ) -> io::Result<Vec<Duration>> {
        let began = Instant::now();
        let count = self.active.len() as u32;
        let mut tasks = JoinSet::new();
        for (number, client) in (0..).zip(self.active.drain(..)) {
            let pace = spacing.map(|spacing| Pace {
                next: began + spacing * number,
                interval: spacing * count,
            });
            tasks.spawn(client.run(began + lasts, pace));
        }

        let mut all = Vec::new();
        for (client, latencies) in join(tasks).await? {
            self.active.push(client);
            all.extend(latencies);
        }
        Ok(all)
    }

    /// Closes the WebSockets that the last run has opened.
    pub(crate) async fn close_opened(&mut self) -> io::Result<()> {
        let mut tasks = JoinSet::new();
        for client in &mut self.active {
            if let Client::Opening { opened, .. } = client {
                tasks.extend(
                    mem::take(opened)
                        .into_iter()
                        .map(Connection::close_websocket),
                );
            }
        }
        join(tasks).await.map(drop)
    }
}

fn target(workload: Workload, places: &ListenAddresses) -> io::Result<Target> {
    let (key_exchange, protocol) = match workload {
        Workload::Requests(requests) | Workload::Half(requests) => {
            (KeyExchange::Browser, requests.speaks)
        }
        Workload::Handshakes(key_exchange) => (key_exchange, ClientProtocol::Tls),
        Workload::Messages { tls: true, .. } | Workload::Idle { tls: true, .. } => {
            (KeyExchange::Browser, ClientProtocol::Tls)
        }
        _ => (KeyExchange::Browser, ClientProtocol::Http1),
    };
    if protocol == ClientProtocol::Http1 {
        return Ok(Target {
            address: places.proxy,
            tls: None,
        });
    }

    let mut config = client_config(key_exchange)?;
    if protocol == ClientProtocol::Http2 {
        config.alpn_protocols = vec![b"h2".to_vec()];
    }
    Ok(Target {
        address: places.tls(),
        tls: Some(Arc::new(config).into()),
    })
}

/// Returns the results of all tasks, or the first error. The timer is here, so that an operation
/// needs none.
async fn join<T: 'static>(mut tasks: JoinSet<io::Result<T>>) -> io::Result<Vec<T>> {
    let mut results = Vec::new();
    while let Some(ended) = timeout(MARGIN, tasks.join_next()).await? {
        results.push(ended??);
    }
    Ok(results)
}

/// The schedule of a client with a fixed rate.
struct Pace {
    next: Instant,
    interval: Duration,
}

/// A client that repeats one operation. `bytes` is the size of the expected body.
enum Client {
    Http1 {
        connection: Connection,
        request: Vec<u8>,
        bytes: usize,
    },
    Http2 {
        sender: http2::SendRequest<Empty<Bytes>>,
        request: Box<Request<Empty<Bytes>>>,
        bytes: usize,
    },
    Handshakes(Target),
    Messages {
        connection: Connection,
        frame: Vec<u8>,
    },
    Opening {
        target: Target,
        opened: Vec<Connection>,
    },
}

impl Client {
    /// Completes at least one operation, so that no slice is empty on a stalled machine.
    async fn run(
        mut self,
        until: Instant,
        mut pace: Option<Pace>,
    ) -> io::Result<(Self, Vec<Duration>)> {
        let mut latencies = Vec::new();
        let mut began = Instant::now();
        loop {
            if let Some(pace) = &mut pace {
                sleep_until(pace.next.into()).await;
                pace.next += pace.interval;
                began = Instant::now();
            }

            self.operate().await?;
            let ended = Instant::now();
            latencies.push(ended - began);
            if ended >= until {
                return Ok((self, latencies));
            }
            began = ended;
        }
    }

    async fn operate(&mut self) -> io::Result<()> {
        match self {
            Self::Http1 {
                connection,
                request,
                bytes,
            } => connection.request(request, b"HTTP/1.1 200", *bytes).await,
            Self::Http2 {
                sender,
                request,
                bytes,
            } => {
                let response = sender.send_request(Request::clone(request)).await;
                let response = response.map_err(io::Error::other)?;
                let status = response.status();
                if status != StatusCode::OK {
                    return Err(io::Error::other(format!("the response is `{status}`")));
                }

                let body = response.collect().await.map_err(io::Error::other)?;
                check_length(body.to_bytes().len(), *bytes)
            }
            Self::Handshakes(target) => target.connect().await.map(drop),
            Self::Messages { connection, frame } => connection.echo(frame).await,
            Self::Opening { target, opened } => {
                opened.push(Connection::open_websocket(target, 0).await?);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::requests;
    use tokio::net::TcpListener;

    /// Runs two of the shortest slices against an upstream. Returns the number of operations.
    async fn operations(workload: Workload) -> io::Result<usize> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        tokio::spawn(crate::upstream::accept(listener));
        let places = ListenAddresses {
            proxy: address,
            upstreams: [address; 3],
            is_tcp: false,
            is_far: false,
        };

        let mut clients = Clients::connect(workload, &places).await?;
        let mut count = 0;
        for _ in 0..2 {
            count += clients.run(Duration::ZERO, None).await?.len();
            clients.close_opened().await?;
        }
        Ok(count)
    }

    fn get(page: Page) -> Workload {
        Workload::Requests(requests(page, 2, ClientProtocol::Http1))
    }

    #[tokio::test]
    async fn each_client_works_in_each_slice() {
        let messages = Workload::Messages {
            bytes: 16 << 10,
            connections: 3,
            tls: false,
        };
        let opening = Workload::Open { beside: 1 };

        assert_eq!(operations(get(Page::LARGE)).await.unwrap(), 4);
        assert_eq!(operations(messages).await.unwrap(), 6);
        assert_eq!(operations(opening).await.unwrap(), 2 * OPENING_CLIENTS);
    }

    #[tokio::test]
    async fn a_wrong_status_or_length_fails_the_slice() {
        for (path, expected) in [("/missing", "404"), ("/small", "bytes instead of")] {
            let error = operations(get(Page::new(path, 0))).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_without_a_response_fails_the_slice() {
        let mut tasks = JoinSet::new();
        tasks.spawn(async { Ok(()) });
        tasks.spawn(std::future::pending());
        let error = join(tasks).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
