//! Health probes: the settings for all upstreams, and the overrides of a single one.

use super::{HumanDuration, UpstreamProtocol};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Default path of an HTTP probe.
const HTTP_PATH: &str = "/health";
/// Default path of a Socket.IO probe. Versions 2 and 4 serve it without the application's session
/// middleware.
const SOCKET_IO_PATH: &str = "/socket.io/socket.io.js";
/// See [`HealthSpec::eject_for`].
const EJECT_FOR: HumanDuration = HumanDuration(Duration::from_secs(5));

/// Kind of a health probe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProbeKind {
    /// Reads the whole response. The status must be 2xx, and a JSON field `status` must be good.
    #[default]
    Http,
    /// Requests Socket.IO's client script and reads only the response head. Any status below 500 is healthy.
    #[serde(rename = "socket.io")]
    SocketIo,
    /// Checks that the port accepts a TCP connection.
    Tcp,
}

/// How every serving node probes every upstream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HealthSpec {
    /// Kind of the probe; `http` by default.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("default" = ProbeKind::default()))]
    pub probe: ProbeKind,
    /// Path of the probe, with an optional query. With the default, an `http` probe also accepts 404, and a `socket.io` probe
    /// requests `/socket.io/socket.io.js`.
    #[schemars(extend("x-secret" = "query"))]
    pub path: String,
    /// `Host` header of the probe; the upstream's address by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Port of the probe; the upstream's own by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Status codes that count as healthy, in place of the probe's defaults.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub status: Vec<u16>,
    /// Interval between probes.
    pub interval: HumanDuration,
    /// Timeout of one probe, including the body.
    pub timeout: HumanDuration,
    /// Number of consecutive successful probes that make an upstream healthy.
    pub rise: u32,
    /// Number of consecutive failed probes that make an upstream unhealthy.
    pub fall: u32,
    /// Whether a Socket.IO handshake must succeed too. A handshake may depend on the session store.
    pub socket_io: bool,
    /// Number of consecutive failed requests after which a node temporarily ejects an upstream, without
    /// waiting for the cluster's verdict. 0 disables ejection. Rooms stay on their upstream.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("default" = 0))]
    pub eject_after: u32,
    /// Duration of the first ejection. Each further ejection lasts twice as long, up to ten times this value.
    #[serde(skip_serializing_if = "is_eject_for_default")]
    #[schemars(extend("default" = EJECT_FOR))]
    pub eject_for: HumanDuration,
    /// Time over which a recovered upstream ramps up to its full share of requests.
    #[serde(skip_serializing_if = "HumanDuration::is_zero")]
    #[schemars(extend("default" = "0s"))]
    pub slow_start: HumanDuration,
}

/// Probe settings of one upstream. Each replaces the key of the same name in `[health]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ProbeOverrides {
    /// Kind of the probe; `http` if only `path` is given. A kind that differs from the one in `[health]`
    /// inherits neither `path` nor `status`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probe: Option<ProbeKind>,
    /// Path, with an optional query.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-secret" = "query"))]
    pub path: Option<String>,
    /// `Host` header.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Protocol of the probe, if it is not the upstream's. With `https`, the upstream's `tls` applies to the probe.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<UpstreamProtocol>,
    /// Status codes that count as healthy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub status: Vec<u16>,
    /// Text that the body of the response must contain, in the same case. The probe must be of the kind `http`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contains: Option<String>,
    /// Interval between probes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interval: Option<HumanDuration>,
    /// Timeout of one probe.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<HumanDuration>,
    /// Number of consecutive successful probes that make the upstream healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rise: Option<u32>,
    /// Number of consecutive failed probes that make the upstream unhealthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fall: Option<u32>,
}

impl ProbeOverrides {
    /// Whether the upstream has its own interval, timeout, rise or fall.
    pub const fn has_timings(&self) -> bool {
        self.interval.is_some()
            || self.timeout.is_some()
            || self.rise.is_some()
            || self.fall.is_some()
    }

    /// Whether no setting is overridden.
    pub fn is_empty(&self) -> bool {
        is_default(self)
    }
}

/// The effective probe of one upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeSettings {
    pub kind: ProbeKind,
    /// `Host` header, if it is not the upstream's address.
    pub host: Option<String>,
    /// Port, if it is not the upstream's own.
    pub port: Option<u16>,
    /// Protocol, if it is not the upstream's own.
    pub protocol: Option<UpstreamProtocol>,
    /// Text that the body must contain.
    pub contains: Option<String>,
    path: Option<String>,
    status: Vec<u16>,
}

impl ProbeSettings {
    /// Path and query of the request.
    pub fn path(&self) -> &str {
        let default = if self.kind == ProbeKind::SocketIo {
            SOCKET_IO_PATH
        } else {
            HTTP_PATH
        };
        self.path.as_deref().unwrap_or(default)
    }

    /// Whether a status code counts as healthy.
    pub fn accepts(&self, status: u16) -> bool {
        match self.kind {
            _ if !self.status.is_empty() => self.status.contains(&status),
            ProbeKind::SocketIo | ProbeKind::Tcp => status < 500,
            // Most services have no page at the default path.
            ProbeKind::Http => {
                (200..300).contains(&status) || (status == 404 && self.path.is_none())
            }
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn is_eject_for_default(duration: &HumanDuration) -> bool {
    *duration == EJECT_FOR
}

/// Maximum number of periodic probes that a node sends in a second.
pub const PROBES_PER_SECOND_MAX: u32 = 1_000;

impl HealthSpec {
    /// Returns the interval between the probes of each of this many upstreams. It exceeds
    /// `interval` if that needs too many probes.
    pub fn interval_for(&self, upstreams: usize) -> Duration {
        self.interval
            .0
            .max(Duration::from_secs(upstreams as u64) / PROBES_PER_SECOND_MAX)
    }

    /// Returns these settings with the timings of one upstream.
    #[must_use]
    pub fn with_timings(&self, own: &ProbeOverrides) -> Self {
        Self {
            interval: own.interval.unwrap_or(self.interval),
            timeout: own.timeout.unwrap_or(self.timeout),
            rise: own.rise.unwrap_or(self.rise),
            fall: own.fall.unwrap_or(self.fall),
            ..self.clone()
        }
    }

    /// The probe of an upstream with these overrides.
    pub fn probe_with(&self, own: &ProbeOverrides) -> ProbeSettings {
        let kind = own.probe.unwrap_or(if own.path.is_some() {
            ProbeKind::Http
        } else {
            self.probe
        });
        let inherits = kind == self.probe;

        // Stored specifications always contain `path`, so its default value means "not configured".
        let common_path = (inherits && self.path != HTTP_PATH).then_some(&self.path);
        ProbeSettings {
            kind,
            host: own.host.as_ref().or(self.host.as_ref()).cloned(),
            port: own.port.or(self.port),
            protocol: own.protocol,
            contains: own.contains.clone(),
            path: own.path.as_ref().or(common_path).cloned(),
            status: if inherits && own.status.is_empty() {
                &self.status
            } else {
                &own.status
            }
            .clone(),
        }
    }
}

impl Default for HealthSpec {
    fn default() -> Self {
        Self {
            probe: ProbeKind::Http,
            path: HTTP_PATH.to_owned(),
            host: None,
            port: None,
            status: Vec::new(),
            interval: HumanDuration(Duration::from_secs(1)),
            timeout: HumanDuration(Duration::from_millis(800)),
            rise: 2,
            fall: 3,
            socket_io: false,
            eject_after: 0,
            eject_for: EJECT_FOR,
            slow_start: HumanDuration::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe(common: &str, own: &str) -> ProbeSettings {
        toml::from_str::<HealthSpec>(common)
            .unwrap()
            .probe_with(&toml::from_str(own).unwrap())
    }

    #[test]
    fn status_404_is_healthy_only_at_an_unconfigured_path() {
        assert!(probe("", "").accepts(404) && !probe("", "").accepts(403));
        assert!(!probe("path = '/up'", "").accepts(404));
        assert!(!probe("", "path = '/health'").accepts(404));
        assert!(!probe("status = [200]", "").accepts(404));
    }

    #[test]
    fn an_upstream_inherits_path_and_status_only_within_one_kind() {
        let common = "path = '/up'\nstatus = [204]\nhost = 'a'";
        let same = probe(common, "port = 81");
        assert_eq!(
            (same.path(), same.port, same.accepts(200)),
            ("/up", Some(81), false)
        );

        let other = probe(common, "probe = 'socket.io'");
        assert_eq!(
            (other.path(), other.host.as_deref()),
            (SOCKET_IO_PATH, Some("a"))
        );
        assert!(other.accepts(304) && other.accepts(400) && !other.accepts(500));
        assert_eq!(
            probe("probe = 'socket.io'", "path = '/up'").kind,
            ProbeKind::Http
        );
    }
}
