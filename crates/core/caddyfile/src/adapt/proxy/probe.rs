//! The health check request. Each upstream gets the request of its own `reverse_proxy`.

use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::adapt::values::line;
use crate::document::Directive;
use crate::location::SourceLocation;
use twinsite_model::spec::validate::probe_path;
use twinsite_model::spec::{HealthSpec, ProbeKind, ProbeOverrides, UpstreamSpec};

/// The meeting service's health page, which depends on its session store.
const SESSION_PATH: &str = "/health";

/// The probe of one `reverse_proxy`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Probe {
    overrides: ProbeOverrides,
    /// Source location of the first probe setting, if there is one.
    place: Option<SourceLocation>,
}

impl Probe {
    /// Parses a line if it is a probe setting, and returns whether it was.
    pub(crate) fn line(&mut self, line: &Directive, notes: &mut Diagnostics) -> bool {
        match line.name.text.as_str() {
            "health_uri" | "health_path" => self.overrides.path = path(line, notes),
            "health_port" => self.overrides.port = port(line, notes),
            "health_status" => self.overrides.status = status(line, notes).unwrap_or_default(),
            "health_body" => self.overrides.contains = body_text(line, notes),
            "health_headers" => self.overrides.host = host(line, notes),
            _ => return false,
        }
        self.place.get_or_insert_with(|| line.name.place.clone());
        true
    }

    /// Whether Caddy probes at all.
    pub(crate) fn is_active(&self) -> bool {
        self.overrides.path.is_some() || self.overrides.port.is_some()
    }

    /// Merges the probe of another `reverse_proxy` with the same upstream. The first probe wins.
    pub(crate) fn merge(&mut self, other: &Self, notes: &mut Diagnostics) {
        match (&self.place, &other.place) {
            (None, _) => self.clone_from(other),
            (Some(first), Some(place)) if self.overrides != other.overrides => {
                let what = format!(
                    "an upstream has one probe for all routes, and line {} sets a different \
                     one, which applies",
                    first.line
                );
                notes.warn(
                    place,
                    what,
                    "use the same probe for all routes, or set `health` in the [[upstream]]",
                );
            }
            _ => {}
        }
    }

    /// The settings of an upstream. A Socket.IO service gets a probe that needs no session.
    pub(crate) fn overrides(&self, is_socket_io: bool, notes: &mut Diagnostics) -> ProbeOverrides {
        let ProbeOverrides {
            path, port, host, ..
        } = &self.overrides;
        let has_other_page = port.is_some() || path.as_ref().is_some_and(|it| it != SESSION_PATH);
        if !is_socket_io || has_other_page || self.overrides.contains.is_some() {
            return self.overrides.clone();
        }

        if let Some(place) = &self.place {
            let what = format!(
                "the meeting service needs its session store for `{SESSION_PATH}`, so all \
                 instances fail together with Redis; these upstreams now use `probe = \
                 \"socket.io\"`"
            );
            notes.note(
                place,
                what,
                "keep this, or write `probe = \"http\"` if your page needs no session",
            );
        }

        ProbeOverrides {
            probe: Some(ProbeKind::SocketIo),
            host: host.clone(),
            ..ProbeOverrides::default()
        }
    }
}

/// Moves the settings into `[health]` if all upstreams have the same.
pub(crate) fn hoist(upstreams: &mut [UpstreamSpec], health: &mut HealthSpec) {
    let Some(common) = upstreams.first().map(|upstream| upstream.health.clone()) else {
        return;
    };

    // In `[health]` the default path also accepts 404, and there is no `contains`.
    if common.path.as_ref() == Some(&health.path)
        || common.contains.is_some()
        || upstreams.iter().any(|upstream| upstream.health != common)
    {
        return;
    }

    for upstream in upstreams {
        upstream.health = ProbeOverrides::default();
    }
    health.probe = common.probe.unwrap_or_default();
    health.host = common.host;
    health.port = common.port;
    health.status = common.status;
    if let Some(path) = common.path {
        health.path = path;
    }
}

/// Caddy reads the text as a regular expression, so only a plain one means the same here.
fn body_text(line: &Directive, notes: &mut Diagnostics) -> Option<String> {
    let word = line::one(line, "health_body TEXT", notes)?;
    if !word
        .text
        .contains(|letter| r"\.+*?()|[]{}^$".contains(letter))
    {
        return Some(word.text.clone());
    }
    notes.error(
        &word.place,
        format!("`{}` is a regular expression", shown(&word.text)),
        "write a plain text that the response contains",
    )
}

fn path(line: &Directive, notes: &mut Diagnostics) -> Option<String> {
    let word = line::one(line, &format!("{} /PATH", line.name.text), notes)?;
    let Err(problem) = probe_path(&word.text) else {
        return Some(word.text.clone());
    };
    notes.error(
        &word.place,
        format!("`{}`: {problem}", shown(&word.text)),
        "write a path as in `/health`",
    )
}

fn port(line: &Directive, notes: &mut Diagnostics) -> Option<u16> {
    let number = line::number(line, "health_port PORT", notes)?;
    let port = u16::try_from(number).ok().filter(|port| *port > 0);
    port.or_else(|| {
        notes.error(
            &line.name.place,
            format!("{number} is out of bounds"),
            "use 1 to 65535",
        )
    })
}

fn status(line: &Directive, notes: &mut Diagnostics) -> Option<Vec<u16>> {
    let word = line::one(line, "health_status CODE", notes)?;
    let class = word
        .text
        .strip_suffix("xx")
        .and_then(|digit| digit.parse::<u16>().ok());
    match (class, word.text.parse::<u16>()) {
        (Some(2), _) => Some(Vec::new()),
        (Some(class @ 3..=5), _) => Some((100 * class..100 * (class + 1)).collect()),
        (_, Ok(code @ 200..=599)) => Some(vec![code]),
        _ => notes.error(
            &word.place,
            format!("`{}` is not a status", shown(&word.text)),
            "write 200 to 599, or a class as in `2xx`",
        ),
    }
}

fn host(line: &Directive, notes: &mut Diagnostics) -> Option<String> {
    let (Some(headers), []) = (&line.block, &line.arguments[..]) else {
        return line::usage_error(line, "health_headers { Host NAME }", notes);
    };

    let mut host = None;
    for header in headers {
        if !header.name.text.eq_ignore_ascii_case("host") {
            return line::unknown(
                "probe header",
                &header.name,
                "remove it: only `Host` can be set",
                notes,
            );
        }
        host = Some(line::one(header, "Host NAME", notes)?.text.clone());
    }

    host
}
