//! Certificates, and their presence if TLS is used.

use super::findings::{Findings, key, unique};
use crate::spec::ClusterSpec;

/// Maximum number of certificates. Each handshake searches them by name, and each node reads them
/// all.
const CERTIFICATES_MAX: usize = 1_000;

/// Checks the names and paths of the certificate files, and that TLS ports have a source of
/// certificates: files, or automatic orders by `[acme]`. The files are on the nodes' hosts, and are
/// not opened here.
pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    findings.count("certificate", spec.certificates.len(), 0..=CERTIFICATES_MAX);
    let certificates = || spec.certificates.iter().enumerate();
    // A node keeps its loaded certificates by name, so each repeated name is an error.
    unique(
        certificates().map(|(index, it)| (&it.name, key("certificate", index, &it.name, "name"))),
        "give each certificate its own name",
        findings,
    );

    for (index, certificate) in certificates() {
        for (field, path) in [("chain", &certificate.chain), ("key", &certificate.key)] {
            if !path.is_absolute() {
                findings.add(
                    key("certificate", index, &certificate.name, field),
                    format!(
                        "`{}` is relative to each node process's working directory",
                        path.display()
                    ),
                    "write an absolute path",
                );
            }
        }
    }

    if spec.certificates.is_empty() && spec.acme.is_none() && spec.speaks_tls() {
        findings.add(
            "certificate",
            "a port uses TLS, but there is no certificate",
            "write [acme] or a [[certificate]] with `chain` and `key`, or remove `https` and \
             `tls_ports`",
        );
    }
}

pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    if !spec.certificates.is_empty() && !spec.speaks_tls() {
        findings.add(
            "certificate",
            "no port uses TLS, so it is unused",
            "write `tls_ports = [443]` at the [[floating_ip]], or `https` at the nodes",
        );
    }

    for (index, ip) in spec.floating_ips.with_spares().iter().enumerate() {
        if ip.ports.contains(&443) && !ip.tls_ports.contains(&443) && !spec.has_tcp_route_at(443) {
            findings.add(
                key("floating_ip", index, &ip.name, "ports"),
                "443 is the HTTPS port, and browsers cannot use it without TLS",
                "write `tls_ports = [443]`, and [acme] or a [[certificate]]",
            );
        }
    }
}
