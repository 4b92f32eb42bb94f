//! The benchmark cases that every proxy runs.

use crate::accounting::{cpu_time, memory};
use crate::deadline::MARGIN;
use crate::error::BenchError;
use crate::load::{ClientProtocol, LoadResult, Requests, as_fast_as_possible, at_a_rate};
use crate::programs::Programs;
use crate::proxies::{ListenAddresses, OTHER_PROCESSOR, ProxyKind, ProxyProcess};
use crate::sockets::{EchoResult, KeyExchange};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;
use std::fmt;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// One benchmark case.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    /// Description for the report.
    pub(crate) says: &'static str,
    pub(crate) what: Workload,
}

impl Case {
    /// Whether the proxy passes the bytes on without reading HTTP.
    fn is_tcp(self) -> bool {
        self.name.starts_with("tcp-")
    }

    pub(crate) fn runs_with(self, proxy: ProxyKind) -> bool {
        match proxy {
            ProxyKind::Twinsite | ProxyKind::Haproxy => true,
            ProxyKind::Nginx | ProxyKind::Caddy => !self.is_tcp(),
            ProxyKind::Floor => self.has_floor(),
        }
    }

    /// The floor cannot translate HTTP/2. Its memory cannot be told apart from the clients', which
    /// run the same program.
    const fn has_floor(self) -> bool {
        !matches!(
            self.what,
            Workload::Requests(Requests {
                speaks: ClientProtocol::Http2,
                ..
            }) | Workload::Idle { .. }
        )
    }
}

/// The workload of a case.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Workload {
    Requests(Requests),
    /// Requests at half of the proxy's maximum rate.
    Half(Requests),
    /// TLS 1.3 handshakes, none of them resumed.
    Handshakes(KeyExchange),
    Messages {
        bytes: usize,
        connections: usize,
        tls: bool,
    },
    /// Opens this many WebSockets.
    Open(usize),
    Idle {
        connections: usize,
        tls: bool,
    },
}

/// All cases.
pub(crate) const CASES: [Case; 19] = [
    Case {
        name: "small",
        says: "small request",
        what: Workload::Requests(requests("/small", 32, ClientProtocol::Http1)),
    },
    Case {
        name: "small-half",
        says: "p99 latency at half the maximum rate",
        what: Workload::Half(requests("/small", 32, ClientProtocol::Http1)),
    },
    Case {
        name: "64k",
        says: "response of 64 KiB",
        what: Workload::Requests(requests("/64k", 16, ClientProtocol::Http1)),
    },
    Case {
        name: "10m",
        says: "response of 10 MiB",
        what: Workload::Requests(requests("/10m", 4, ClientProtocol::Http1)),
    },
    Case {
        name: "small-tls",
        says: "small request, TLS 1.3",
        what: Workload::Requests(requests("/small", 32, ClientProtocol::Tls)),
    },
    Case {
        name: "64k-tls",
        says: "response of 64 KiB, TLS 1.3",
        what: Workload::Requests(requests("/64k", 16, ClientProtocol::Tls)),
    },
    Case {
        name: "small-h2",
        says: "small request, HTTP/2",
        what: Workload::Requests(requests("/small", 8, ClientProtocol::Http2)),
    },
    Case {
        name: "handshakes",
        says: "TLS 1.3 handshake, X25519",
        what: Workload::Handshakes(KeyExchange::X25519),
    },
    Case {
        name: "handshakes-browser",
        says: "TLS 1.3 handshake, post-quantum if supported",
        what: Workload::Handshakes(KeyExchange::Browser),
    },
    Case {
        name: "ws-64",
        says: "WebSocket message of 64 bytes",
        what: Workload::Messages {
            bytes: 64,
            connections: 64,
            tls: false,
        },
    },
    Case {
        name: "ws-16k",
        says: "WebSocket message of 16 KiB",
        what: Workload::Messages {
            bytes: 16 * 1024,
            connections: 16,
            tls: false,
        },
    },
    Case {
        name: "ws-64-tls",
        says: "WebSocket message of 64 bytes, TLS 1.3",
        what: Workload::Messages {
            bytes: 64,
            connections: 64,
            tls: true,
        },
    },
    Case {
        name: "ws-open",
        says: "opening a WebSocket",
        what: Workload::Open(5_000),
    },
    Case {
        name: "ws-idle-5000",
        says: "memory of an idle WebSocket, of 5,000",
        what: Workload::Idle {
            connections: 5_000,
            tls: false,
        },
    },
    Case {
        name: "ws-idle-9000",
        says: "memory of an idle WebSocket, of 9,000",
        what: Workload::Idle {
            connections: 9_000,
            tls: false,
        },
    },
    Case {
        name: "ws-idle-5000-tls",
        says: "memory of an idle WebSocket, of 5,000, TLS 1.3",
        what: Workload::Idle {
            connections: 5_000,
            tls: true,
        },
    },
    Case {
        name: "tcp-64",
        says: "TCP route: message of 64 bytes",
        what: Workload::Messages {
            bytes: 64,
            connections: 64,
            tls: false,
        },
    },
    Case {
        name: "tcp-10m",
        says: "TCP route: transfer of 10 MiB",
        what: Workload::Requests(requests("/10m", 4, ClientProtocol::Http1)),
    },
    Case {
        name: "tcp-idle-5000",
        says: "TCP route: memory of an idle connection, of 5,000",
        what: Workload::Idle {
            connections: 5_000,
            tls: false,
        },
    },
];

const fn requests(path: &'static str, connections: u32, speaks: ClientProtocol) -> Requests {
    Requests {
        path,
        connections,
        speaks,
    }
}

/// One measurement.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct ProxyMeasurement {
    /// CPU time per response, message or (for idle connections) handshake, in microseconds.
    pub(crate) cpu_us: f64,
    /// Responses or messages per second.
    pub(crate) per_second: f64,
    /// Median latency, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) p50_us: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) p99_us: Option<u64>,
    /// Memory per connection, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) memory: Option<u64>,
}

impl fmt::Display for ProxyMeasurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} us of processor time", self.cpu_us)?;
        match self.memory {
            Some(bytes) => write!(f, ", {bytes} bytes for a connection")?,
            None => write!(f, ", {:.0} a second", self.per_second)?,
        }
        self.p99_us
            .map_or(Ok(()), |p99| write!(f, ", p99 {p99} us"))
    }
}

/// Starts a proxy and measures one case.
pub(crate) fn measure(
    case: Case,
    peer: ProxyKind,
    programs: &Programs,
    folder: &Path,
    places: &ListenAddresses,
    lasts: Duration,
) -> Result<ProxyMeasurement, BenchError> {
    let places = &ListenAddresses {
        is_tcp: case.is_tcp(),
        ..places.clone()
    };
    let running = ProxyProcess::start(peer, programs, places, folder)?;
    let processes = running.processes()?;
    let before = cpu_time(&processes);
    let per = |count: u64| {
        let used = cpu_time(&processes).saturating_sub(before);
        used.as_secs_f64() * 1e6 / count.max(1) as f64
    };

    let check = |failed: u64, of: u64| {
        if failed == 0 && of > 0 {
            return Ok(());
        }
        Err(BenchError::Failures {
            proxy: peer.to_string(),
            case: case.name.to_owned(),
            failed,
            of,
        })
    };

    match case.what {
        Workload::Requests(requests) => {
            let answered = as_fast_as_possible(requests, places, lasts)?;
            let cpu_us = per(answered.good);
            check(answered.bad, answered.good + answered.bad)?;
            Ok(ProxyMeasurement {
                cpu_us,
                per_second: answered.per_second,
                p50_us: None,
                p99_us: None,
                memory: None,
            })
        }
        Workload::Half(requests) => {
            let most = as_fast_as_possible(requests, places, lasts)?;
            let before = cpu_time(&processes);
            let answered = at_a_rate(requests, places, lasts, most.per_second / 2.0, folder)?;
            let used = cpu_time(&processes).saturating_sub(before);
            let cpu_us = used.as_secs_f64() * 1e6 / answered.good.max(1) as f64;
            check(answered.bad, answered.good + answered.bad)?;

            let LoadResult {
                per_second,
                p50_us,
                p99_us,
                ..
            } = answered;
            Ok(ProxyMeasurement {
                cpu_us,
                per_second,
                p50_us,
                p99_us,
                memory: None,
            })
        }
        Workload::Handshakes(key_exchange) => {
            let mut arguments = vec![lasts.as_secs().to_string()];
            arguments.extend((key_exchange == KeyExchange::X25519).then(|| "--x25519".to_owned()));
            let mut generator = Generator::start("handshakes", places, &arguments)?;
            let shaken: EchoResult = generator.line(lasts)?;
            let cpu_us = per(shaken.good);
            check(shaken.lost, shaken.good)?;

            let per_second = shaken.good as f64 / shaken.seconds;
            let p50_us = Some(shaken.p50_us);
            let p99_us = Some(shaken.p99_us);
            Ok(ProxyMeasurement {
                cpu_us,
                per_second,
                p50_us,
                p99_us,
                memory: None,
            })
        }
        Workload::Messages {
            bytes,
            connections,
            tls,
        } => {
            let mut arguments = [connections, bytes, lasts.as_secs() as usize]
                .map(|number| number.to_string())
                .to_vec();
            arguments.extend(tls.then(|| "--tls".to_owned()));

            let mut generator = Generator::start("echo", places, &arguments)?;
            let echoed: EchoResult = generator.line(lasts)?;
            let cpu_us = per(echoed.good);
            check(echoed.lost, echoed.good)?;

            let per_second = echoed.good as f64 / echoed.seconds;
            let p50_us = Some(echoed.p50_us);
            let p99_us = Some(echoed.p99_us);
            Ok(ProxyMeasurement {
                cpu_us,
                per_second,
                p50_us,
                p99_us,
                memory: None,
            })
        }
        Workload::Open(connections) => {
            let began = Instant::now();
            let mut generator = Generator::start("idle", places, &[connections.to_string()])?;
            let open: u64 = generator.line(lasts)?;
            let per_second = open as f64 / began.elapsed().as_secs_f64();
            Ok(ProxyMeasurement {
                cpu_us: per(open),
                per_second,
                p50_us: None,
                p99_us: None,
                memory: None,
            })
        }
        Workload::Idle { connections, tls } => {
            let empty = memory(&processes);
            let mut arguments = vec![connections.to_string()];
            arguments.extend(tls.then(|| "--tls".to_owned()));
            let mut generator = Generator::start("idle", places, &arguments)?;
            let open: usize = generator.line(lasts)?;
            let cpu_us = per(open as u64);

            // Let the proxy free the memory that only the handshakes needed.
            std::thread::sleep(Duration::from_secs(1));
            let memory = memory(&processes).saturating_sub(empty) / open.max(1) as u64;
            Ok(ProxyMeasurement {
                cpu_us,
                per_second: 0.0,
                p50_us: None,
                p99_us: None,
                memory: Some(memory),
            })
        }
    }
}

/// A child process of this program that acts as load generator or upstream, on the other processor.
pub(crate) struct Generator(Child);

impl Generator {
    pub(crate) fn start(
        role: &str,
        places: &ListenAddresses,
        arguments: &[String],
    ) -> Result<Self, BenchError> {
        let start = |source| BenchError::Start {
            program: role.to_owned(),
            source,
        };
        let mut command = Command::new("taskset");
        command
            .args(["--cpu-list", OTHER_PROCESSOR])
            .arg(std::env::current_exe().map_err(start)?)
            .arg(role);

        if role == "upstream" {
            command.args(places.upstreams.map(|one| one.to_string()));
        } else {
            let by_tls =
                role == "handshakes" || arguments.iter().any(|argument| argument == "--tls");
            command.arg(if by_tls { places.tls() } else { places.proxy }.to_string());
        }

        command
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Ok(Self(command.spawn().map_err(start)?))
    }

    /// Reads one line of JSON from a child that works for this long.
    fn line<T: serde::de::DeserializeOwned>(&mut self, lasts: Duration) -> Result<T, BenchError> {
        let mut line = String::new();
        if let Some(out) = self.0.stdout.as_mut() {
            // The child's own deadlines come first, because it can name the cause.
            let limit = Timespec::try_from(lasts + 4 * MARGIN).ok();
            if poll(&mut [PollFd::new(out, PollFlags::IN)], limit.as_ref()) == Ok(0) {
                return Err(BenchError::TimedOut(
                    "the result of a load generator".to_owned(),
                ));
            }
            BufReader::new(out)
                .read_line(&mut line)
                .map_err(BenchError::io("generator"))?;
        }

        serde_json::from_str(&line).map_err(|_| {
            let mut why = String::new();
            if let Some(error) = self.0.stderr.as_mut() {
                // Its stderr is the only diagnostic available.
                error.read_to_string(&mut why).ok();
            }
            BenchError::Load {
                program: "generator".to_owned(),
                why: why.trim().to_owned(),
            }
        })
    }
}

impl Drop for Generator {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}
