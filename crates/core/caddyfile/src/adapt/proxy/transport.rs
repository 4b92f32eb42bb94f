//! `transport http`: protocol, TLS and timeouts for upstream connections.

use super::upstream::BackendProtocol;
use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::adapt::values::{duration, line};
use crate::document::{Directive, Word};
use crate::location::SourceLocation;
use std::time::Duration;
use twinsite_model::spec::{HumanDuration, ProxyProtocol, RouteSpec, UpstreamTlsSpec};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The settings of one `transport` block.
#[derive(Debug, Default)]
pub(crate) struct Transport {
    /// `None` if the block sets no protocol.
    pub(super) speaks: Option<(BackendProtocol, SourceLocation)>,
    pub(super) tls: UpstreamTlsSpec,
    pub(crate) connect_timeout: Option<HumanDuration>,
    /// Limit on the wait for a response head.
    head_timeout: Option<Duration>,
    /// Limit on each wait for data from the upstream: for a head, in a body, and in a tunnel.
    read_timeout: Option<Duration>,
    /// Whether `versions` lists HTTP/1.1.
    pub(super) allows_http1: bool,
    pub(super) keep_alive_timeout: Option<HumanDuration>,
    pub(super) connections_max: Option<u32>,
    pub(super) proxy_protocol: Option<ProxyProtocol>,
    /// Limit on idle connections.
    pub(super) idle: Option<(u32, SourceLocation)>,
}

impl Transport {
    /// `transport http { ... }`.
    pub(super) fn read(directive: &Directive, notes: &mut Diagnostics) -> Self {
        let mut transport = Self::default();
        match directive.arguments.as_slice() {
            [kind] if kind.text == "http" => {}
            [kind, ..] => {
                line::unknown::<()>(
                    "transport",
                    kind,
                    "write `transport http`, and let the upstream speak HTTP",
                    notes,
                );
                return transport;
            }
            [] => {
                line::usage_error::<()>(directive, "transport http { ... }", notes);
                return transport;
            }
        }

        for one in directive.block.iter().flatten() {
            transport.line(one, notes);
        }
        transport
    }

    /// Sets the timeouts of a route, and warns of the limits that the Caddyfile does not have.
    pub(crate) fn put_into(
        &self,
        spec: &mut RouteSpec,
        place: &SourceLocation,
        notes: &mut Diagnostics,
    ) {
        spec.connect_timeout = self.connect_timeout.unwrap_or(spec.connect_timeout);
        let head_timeout = self.head_timeout.into_iter().chain(self.read_timeout).min();
        let mut limits = Vec::new();
        match head_timeout {
            Some(timeout) => spec.response_timeout = HumanDuration(timeout.min(HOUR)),
            None => limits.push(format!(
                "a response or long poll after {}",
                spec.response_timeout
            )),
        }

        match self.read_timeout {
            Some(timeout) => {
                spec.body_idle_timeout = HumanDuration(timeout.min(HOUR));
                spec.tunnel_idle_timeout = HumanDuration(timeout);
            }
            None => limits.push(format!(
                "a quiet stream or paused download after {}, and an idle WebSocket after {}",
                spec.body_idle_timeout, spec.tunnel_idle_timeout
            )),
        }

        if !limits.is_empty() {
            let what = format!(
                "Caddy waits without a limit here; twinsite gives up on {}",
                limits.join(", on ")
            );
            let remedy = "keep these timeouts, or write `read_timeout 1h` in `transport http`";
            notes.warn_unless_meeting(place, what, remedy);
        }
    }

    fn line(&mut self, one: &Directive, notes: &mut Diagnostics) -> Option<()> {
        let place = &one.name.place;
        match one.name.text.as_str() {
            "versions" => self.versions(one, notes)?,
            "tls" => {
                line::no_arguments(one, notes)?;
                self.speaks_tls(place, notes);
            }
            "tls_insecure_skip_verify" => {
                line::no_arguments(one, notes)?;
                self.speaks_tls(place, notes);
                self.tls.verify = false;
            }
            "tls_trusted_ca_certs" => {
                let file = line::one(one, "tls_trusted_ca_certs /FILE.pem", notes)?;
                self.speaks_tls(place, notes);
                self.tls.ca_file = Some(line::absolute_path(file, notes)?);
            }
            "tls_trust_pool" => {
                let file = trusted_file(one, notes)?;
                self.speaks_tls(place, notes);
                self.tls.ca_file = Some(line::absolute_path(file, notes)?);
            }
            "tls_server_name" => {
                let name = line::one(one, "tls_server_name NAME", notes)?;
                self.speaks_tls(place, notes);
                if name.text.contains('{') {
                    let what = format!("`{}` is not the name of a host", shown(&name.text));
                    return notes.error(
                        &name.place,
                        what,
                        "write the name in the upstream's certificate",
                    );
                }
                self.tls.name = Some(name.text.clone());
            }
            // Caddy takes 0 for its default, and for no limit. A route's longest timeouts stand for
            // no limit.
            "dial_timeout" if duration::is_zero(one) => {}
            "response_header_timeout" if duration::is_zero(one) => self.head_timeout = Some(HOUR),
            "read_timeout" if duration::is_zero(one) => self.read_timeout = Some(WEEK),
            "dial_timeout" => {
                self.connect_timeout = Some(HumanDuration(duration::of_line(
                    one,
                    10 * MS..=HOUR,
                    notes,
                )?));
            }
            "response_header_timeout" => {
                self.head_timeout = Some(duration::of_line(one, 10 * MS..=HOUR, notes)?);
            }
            "read_timeout" => self.set_read_timeout(one, notes)?,
            "write_timeout" => {
                duration::of_line(one, Duration::ZERO..=WEEK, notes)?;
                let what =
                    "`write_timeout` was omitted: a route has one idle timeout for both directions";
                notes.note(place, what, "remove it; `read_timeout` sets that timeout");
            }
            "keepalive" if one.arguments.first().is_some_and(|word| word.text == "off") => {
                self.idle = Some((0, place.clone()));
            }
            "keepalive" if !duration::is_zero(one) => {
                self.keep_alive_timeout = Some(HumanDuration(
                    duration::of_line(one, MS..=WEEK, notes)?.min(HOUR),
                ));
            }
            "max_conns_per_host" => {
                self.connections_max = Some(line::number(one, "max_conns_per_host 100", notes)?)
                    .filter(|max| *max > 0);
                if self.connections_max.is_some() {
                    let what = "`max_conns_per_host` becomes `connections_max`, which also counts \
                         WebSockets; Caddy's limit does not";
                    notes.warn(
                        place,
                        what,
                        "raise it by the number of WebSockets that you expect, or remove it",
                    );
                }
            }
            "proxy_protocol" => self.proxy_protocol = Some(proxy_protocol(one, notes)?),
            name @ ("read_buffer"
            | "write_buffer"
            | "dial_fallback_delay"
            | "expect_continue_timeout"
            | "max_response_header"
            | "tls_curves"
            | "tls_timeout") => {
                notes.note(place, format!("`{name}` has no meaning here"), "remove it");
            }
            "keepalive" | "keepalive_interval" => {
                duration::of_line(one, Duration::ZERO..=WEEK, notes)?;
                let what = format!(
                    "`{}` has no meaning here: twinsite closes idle connections automatically",
                    one.name.text
                );
                notes.note(place, what, "remove it");
            }
            "keepalive_idle_conns" | "keepalive_idle_conns_per_host" => {
                self.idle_connections(one, notes)?;
            }
            "compression" => {
                let word = line::one(one, "compression off", notes)?;
                if word.text != "off" {
                    let what =
                        "twinsite requests compression from upstreams only if the client does";
                    return notes.error(&word.place, what, "write `compression off`, or remove it");
                }
            }
            _ => {
                let remedy = "remove it; the supported options are versions, tls, \
                     tls_insecure_skip_verify, tls_trust_pool, tls_server_name, dial_timeout, \
                     response_header_timeout, read_timeout, write_timeout, keepalive, \
                     keepalive_idle_conns, max_conns_per_host, proxy_protocol and compression \
                     off";
                return line::unknown("option", &one.name, remedy, notes);
            }
        }
        Some(())
    }

    fn versions(&mut self, one: &Directive, notes: &mut Diagnostics) -> Option<()> {
        for version in line::some(one, "versions 1.1", notes)? {
            match version.text.as_str() {
                "1.1" => self.allows_http1 = true,
                "2" if one.arguments.iter().all(|other| other.text == "2") => {
                    let what = "twinsite speaks only HTTP/1.1 to an upstream with TLS, so gRPC \
                         cannot pass";
                    notes.warn(
                        &version.place,
                        what,
                        "let a gRPC upstream listen without TLS, and write `versions h2c`",
                    );
                }
                "2" => {}
                "h2c"
                    if self
                        .speaks
                        .as_ref()
                        .is_some_and(|(speaks, _)| *speaks == BackendProtocol::Https) =>
                {
                    let what =
                        "`h2c` is HTTP/2 without TLS, but the upstream is configured for TLS";
                    return notes.error(
                        &version.place,
                        what,
                        "write `versions 1.1`, or remove `tls`",
                    );
                }
                "h2c" => self.speaks = Some((BackendProtocol::H2c, version.place.clone())),
                _ => {
                    return line::unknown(
                        "version",
                        version,
                        "write `versions 1.1`, or `versions h2c`",
                        notes,
                    );
                }
            }
        }
        Some(())
    }

    fn speaks_tls(&mut self, place: &SourceLocation, notes: &mut Diagnostics) {
        if let Some((BackendProtocol::H2c, at)) = &self.speaks {
            let what = "`h2c` is HTTP/2 without TLS, but the upstream is configured for TLS";
            notes.error::<()>(at, what, "write `versions 1.1`, or remove `tls`");
        }
        self.speaks = Some((BackendProtocol::Https, place.clone()));
    }

    fn set_read_timeout(&mut self, one: &Directive, notes: &mut Diagnostics) -> Option<()> {
        let silence = duration::of_line(one, SECOND..=WEEK, notes)?;
        if silence > HOUR {
            let what = "`read_timeout`: only a WebSocket may be idle for that long; a body may \
                 be idle for at most an hour";
            notes.warn(
                &one.name.place,
                what,
                "write at most `1h` if that is enough for WebSockets",
            );
        }
        self.read_timeout = Some(silence);
        Some(())
    }

    fn idle_connections(&mut self, one: &Directive, notes: &mut Diagnostics) -> Option<()> {
        let form = format!("{} NUMBER", one.name.text);
        let number = line::number(one, &form, notes)?;
        if number > 10_000 {
            return notes.error(
                &one.name.place,
                format!("{number} is out of bounds"),
                "use 0 to 10000",
            );
        }

        // Caddy takes 0 for its default. The per-host limit wins, because twinsite's limit is per
        // upstream.
        let is_off = matches!(self.idle, Some((0, _)));
        if number > 0 && !is_off && (self.idle.is_none() || one.name.text.ends_with("_per_host")) {
            self.idle = Some((number, one.name.place.clone()));
        }
        Some(())
    }
}

fn proxy_protocol(one: &Directive, notes: &mut Diagnostics) -> Option<ProxyProtocol> {
    let version = line::one(one, "proxy_protocol v2", notes)?;
    match version.text.as_str() {
        "v1" => Some(ProxyProtocol::V1),
        "v2" => Some(ProxyProtocol::V2),
        _ => line::unknown("version", version, "write `v1` or `v2`", notes),
    }
}

/// `tls_trust_pool file FILE`, or a block with `pem_file FILE`.
fn trusted_file<'d>(one: &'d Directive, notes: &mut Diagnostics) -> Option<&'d Word> {
    const FORM: &str = "tls_trust_pool file /FILE.pem";
    match (one.arguments.as_slice(), one.block.as_deref()) {
        ([kind, file], None) if kind.text == "file" => Some(file),
        ([kind], Some([inner])) if kind.text == "file" && inner.name.text == "pem_file" => {
            line::one(inner, FORM, notes)
        }
        _ => line::usage_error(one, FORM, notes),
    }
}
