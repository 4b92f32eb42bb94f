//! The benchmark cases that every proxy runs.

use crate::proxies::ProxyKind;
use crate::sockets::KeyExchange;
use crate::upstream::Page;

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
    pub(crate) fn is_tcp(self) -> bool {
        self.name.starts_with("tcp-")
    }

    /// Whether the traffic passes a second process, at the upstreams' site.
    pub(crate) fn is_far(self) -> bool {
        self.name.starts_with("far-")
    }

    pub(crate) fn runs_with(self, proxy: ProxyKind) -> bool {
        if self.is_far() {
            return matches!(proxy, ProxyKind::Twinsite | ProxyKind::Haproxy);
        }

        match proxy {
            ProxyKind::Twinsite | ProxyKind::Baseline | ProxyKind::Haproxy => true,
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
        bytes: u16,
        connections: usize,
        tls: bool,
    },
    /// Opens WebSockets beside idle ones, because an almost empty node skips its fair shares.
    Open {
        beside: usize,
    },
    Idle {
        connections: usize,
        tls: bool,
    },
}

/// Parameters of an HTTP workload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Requests {
    pub(crate) page: Page,
    pub(crate) connections: u32,
    pub(crate) speaks: ClientProtocol,
}

/// The protocol between client and proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientProtocol {
    /// Plain HTTP/1.1.
    Http1,
    /// HTTP/1.1 over TLS 1.3.
    Tls,
    /// HTTP/2 over TLS 1.3, with ten concurrent requests per connection.
    Http2,
}

pub(crate) const CASES: [Case; 21] = [
    Case {
        name: "small",
        says: "small request",
        what: Workload::Requests(requests(Page::SMALL, 32, ClientProtocol::Http1)),
    },
    Case {
        name: "small-half",
        says: "p99 latency at half the maximum rate",
        what: Workload::Half(requests(Page::SMALL, 32, ClientProtocol::Http1)),
    },
    Case {
        name: "64k",
        says: "response of 64 KiB",
        what: Workload::Requests(requests(Page::MEDIUM, 16, ClientProtocol::Http1)),
    },
    Case {
        name: "10m",
        says: "response of 10 MiB",
        what: Workload::Requests(requests(Page::LARGE, 4, ClientProtocol::Http1)),
    },
    Case {
        name: "small-tls",
        says: "small request, TLS 1.3",
        what: Workload::Requests(requests(Page::SMALL, 32, ClientProtocol::Tls)),
    },
    Case {
        name: "64k-tls",
        says: "response of 64 KiB, TLS 1.3",
        what: Workload::Requests(requests(Page::MEDIUM, 16, ClientProtocol::Tls)),
    },
    Case {
        name: "small-h2",
        says: "small request, HTTP/2",
        what: Workload::Requests(requests(Page::SMALL, 8, ClientProtocol::Http2)),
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
        what: Workload::Open { beside: 1_000 },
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
        what: Workload::Requests(requests(Page::LARGE, 4, ClientProtocol::Http1)),
    },
    Case {
        name: "tcp-idle-5000",
        says: "TCP route: memory of an idle connection, of 5,000",
        what: Workload::Idle {
            connections: 5_000,
            tls: false,
        },
    },
    Case {
        name: "far-small",
        says: "through the other site: small request",
        what: Workload::Requests(requests(Page::SMALL, 32, ClientProtocol::Http1)),
    },
    Case {
        name: "far-ws-64",
        says: "through the other site: WebSocket message of 64 bytes",
        what: Workload::Messages {
            bytes: 64,
            connections: 64,
            tls: false,
        },
    },
];

pub(crate) const fn requests(page: Page, connections: u32, speaks: ClientProtocol) -> Requests {
    Requests {
        page,
        connections,
        speaks,
    }
}
