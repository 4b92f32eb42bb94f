//! Outgoing connections to upstreams, providers and webhooks: name resolution, TLS and the HTTP
//! version.
//!
//! Requests and probes share this code, so that probes test the path that requests use.
//!
//! | module | purpose |
//! |---|---|
//! | `target` | the address, protocol and TLS settings of an upstream |
//! | `dns_cache` | the DNS cache of the process, which looks names up in the background |
//! | [`name_servers`] | queries to the name servers of a zone, past every cache |
//! | `trust` | verification of upstream certificates |
//! | `pem` | error messages for certificate and key files that do not reveal their content |
//! | `discovery` | detects whether an h2c upstream really supports HTTP/2 |
//! | `half_open` | probes of a port that its server does not notice |
//! | `proxy_header` | the PROXY protocol towards upstreams |
//! | `request` | one HTTP request on a connection of its own |
//! | `shortage` | failures for lack of ports or descriptors on this host |
//! | [`source`] | the source address that the other hosts' firewalls admit |
//! | [`transit`] | encrypted connections through a node at the target's host or site |
//! | `connector` | combines these to open a [`Stream`] |
//! | [`http_server`] | the counterpart of `request`: a small server for metrics and the console |

mod connector;
mod discovery;
mod dns_cache;
mod half_open;
pub mod http_server;
pub mod name_servers;
mod pem;
mod proxy_header;
mod request;
mod shortage;
pub mod source;
mod stream;
mod target;
pub mod transit;
mod trust;

pub use connector::{ConnectError, Connector, HttpVersion, Purpose};
pub use dns_cache::{look_up, refresh, resolve};
pub use half_open::connect_half_open;
pub use pem::{key_problem, pem_problem};
pub use proxy_header::ClientEndpoints;
pub use request::{Io, RequestError, fetch, send_request, start_tls};
pub use shortage::LocalShortage;
pub use stream::{Socket, Stream, ends_at_target_host, tcp_connection};
pub use target::ConnectTarget;
pub use trust::{TlsSetupError, accept_any_certificate, client_config, crypto_provider, roots};
