//! Probe settings, in `[health]` and at an upstream.

use super::findings::{Findings, HOUR, MINUTE, MS};
use super::syntax::{host_and_port, path_pattern};
use crate::spec::values::host_name::is_host_name;
use crate::spec::{ProbeKind, ProbeOverrides, UpstreamProtocol};

/// Maximum number of expected status codes.
const STATUSES_MAX: usize = 400;
/// Maximum length of the text that a probe expects.
const TEXT_BYTES_MAX: usize = 1_024;

/// Checks the path of a probe, which may have a query.
pub fn probe_path(target: &str) -> Result<(), &'static str> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    path_pattern(path)?;
    if path.ends_with('*') {
        Err("a probe requests exactly one path")
    } else if query.len() > 1_024 {
        Err("the query is longer than 1024 bytes")
    } else if !query
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"\"#<>".contains(&byte))
    {
        Err("spaces, quotes, `#`, `<`, `>` and characters beyond ASCII must be percent-encoded")
    } else {
        Ok(())
    }
}

/// Checks the probe settings at the key `table`: `[health]`, or an upstream's `health`, which
/// overrides it. `probe` has only the settings written there. `kind` is the kind that applies, and
/// may be inherited.
pub(super) fn check(table: &str, kind: ProbeKind, probe: &ProbeOverrides, findings: &mut Findings) {
    let key = |field: &str| format!("{table}.{field}");
    if let Some(Err(problem)) = probe.path.as_deref().map(probe_path) {
        findings.add(
            key("path"),
            problem,
            "write the path of the probe, as in `/health` or `/status?full=1`",
        );
    }

    let is_host = |host: &str| is_host_name(host) || host_and_port(host).is_ok();
    if let Some(host) = probe.host.as_deref().filter(|host| !is_host(host)) {
        let problem = format!("`{}` is not a host name", host.escape_debug());
        findings.add(
            key("host"),
            problem,
            "write HOST or HOST:PORT, as in `meet.example.org`",
        );
    }

    if let Some(port) = probe.port {
        findings.number(key("port"), port.into(), 1..=65_535);
    }

    // `protocol` says how the request is sent. So the probe must have a request, and `tcp` cannot
    // carry one. The remedy names `path`, because a `path` without `probe` selects the kind `http`.
    if probe
        .protocol
        .is_some_and(|protocol| kind == ProbeKind::Tcp || protocol == UpstreamProtocol::Tcp)
    {
        findings.add(
            key("protocol"),
            "only a probe with a request has one",
            "write `path`, and `http` or `https` here",
        );
    }

    findings.count(&key("status"), probe.status.len(), 0..=STATUSES_MAX);
    // An overlong list is reported above. `take` limits the number of further findings.
    for status in probe.status.iter().take(STATUSES_MAX) {
        findings.number(key("status"), (*status).into(), 200..=599);
    }

    if kind == ProbeKind::Tcp
        && (probe.path.is_some() || probe.host.is_some() || !probe.status.is_empty())
    {
        let remedy = "remove `path`, `host` and `status`, or write `probe = \"http\"`";
        findings.add(key("probe"), "a `tcp` probe sends no request", remedy);
    }

    if let Some(text) = &probe.contains {
        if kind != ProbeKind::Http {
            let problem = "only an `http` probe reads the body";
            findings.add(key("contains"), problem, "write `probe = \"http\"`");
        }
        if !(1..=TEXT_BYTES_MAX).contains(&text.len()) {
            let problem = format!("it has {} bytes", text.len());
            let remedy = format!("write 1 to {TEXT_BYTES_MAX} bytes");
            findings.add(key("contains"), problem, remedy);
        }
    }

    if let Some(interval) = probe.interval {
        findings.duration(key("interval"), interval, 50 * MS..=HOUR);
    }
    if let Some(timeout) = probe.timeout {
        findings.duration(key("timeout"), timeout, 10 * MS..=5 * MINUTE);
    }
    for (field, count) in [("rise", probe.rise), ("fall", probe.fall)] {
        if let Some(count) = count {
            findings.number(key(field), count.into(), 1..=100);
        }
    }
}
