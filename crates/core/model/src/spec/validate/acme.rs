//! The `[acme]` section.
//!
//! A host is *public* if a public authority can certify it, unlike an IP address or a name in a
//! private domain.

mod lets_encrypt;

use super::findings::{DAY, Findings, HOUR, MS};
use super::is_host_name;
use crate::acme::{CERTIFICATES_MAX, HOSTS_MAX};
use crate::spec::{AcmeSpec, ChallengeKind, ClusterSpec, is_public_host};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

/// Reports the errors in `[acme]` that would keep the cluster from ordering certificates.
pub(super) fn check(spec: &ClusterSpec, findings: &mut Findings) {
    let Some(acme) = &spec.acme else { return };
    if !acme.accept_terms {
        findings.add(
            "acme.accept_terms",
            "the certificate authority requires your consent to its terms of service",
            "read them, then write `accept_terms = true`",
        );
    }

    for (authority, table) in acme.authorities().iter().zip(["acme", "acme.fallback"]) {
        let url = &authority.directory;
        let is_url = url
            .strip_prefix("https://")
            .is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'));
        if !is_url || !url.bytes().all(|byte| byte.is_ascii_graphic()) {
            findings.add(
                format!("{table}.directory"),
                format!("`{}` is not an HTTPS URL", url.escape_debug()),
                "write the authority's directory URL, as in \
                 `https://acme-v02.api.letsencrypt.org/directory`",
            );
        }

        if let Some(account) = &authority.external_account {
            check_path(
                &format!("{table}.external_account.key_file"),
                &account.key_file,
                findings,
            );
        }
    }

    if acme
        .fallback
        .as_ref()
        .is_some_and(|fallback| fallback.directory == acme.directory)
    {
        findings.add(
            "acme.fallback.directory",
            "it equals `acme.directory`",
            "name a second authority",
        );
    }

    if let Some(path) = &acme.ca_file {
        check_path("acme.ca_file", path, findings);
    }

    for contact in acme
        .contact
        .iter()
        .filter(|contact| !is_email_address(contact))
    {
        findings.add(
            "acme.contact",
            format!("`{}` is not an email address", contact.escape_debug()),
            "write the address alone, as in `ops@example.org`",
        );
    }

    if acme.challenges.contains(&ChallengeKind::Dns) && acme.dns.is_none() {
        findings.add(
            "acme.challenges",
            "`dns-01` needs a DNS provider",
            "write `dns = \"ovh\"` or `dns = \"exec\"`",
        );
    }

    findings.duration("acme.retry_delay", acme.retry_delay, 100 * MS..=DAY);
    findings.duration("acme.dns_delay", acme.dns_delay, Duration::ZERO..=HOUR);
    check_certificates(spec, acme, findings);
}

/// Checks the host names of the listed certificates, and the number of certificates to order. Only
/// if none is listed, each public host of the routes gets a certificate of its own.
///
/// `HOSTS_MAX` is the limit of Let's Encrypt. `CERTIFICATES_MAX` bounds the snapshots of the
/// cluster's state, which include every ordered certificate.
fn check_certificates(spec: &ClusterSpec, acme: &AcmeSpec, findings: &mut Findings) {
    for (index, certificate) in acme.certificates.iter().enumerate() {
        let key = format!("acme.certificate[{}].hosts", index + 1);
        if !(1..=HOSTS_MAX).contains(&certificate.hosts.len()) {
            let problem = format!("there are {}", certificate.hosts.len());
            findings.add(&key, problem, format!("write 1 to {HOSTS_MAX} host names"));
        }

        for host in &certificate.hosts {
            let name = host.strip_prefix("*.").unwrap_or(host);
            if !is_host_name(name) || name.parse::<IpAddr>().is_ok() {
                findings.add(
                    &key,
                    format!("`{}` is not a host name", host.escape_debug()),
                    "write a DNS name without scheme or port, and an international name in its \
                     `xn--` form",
                );
            } else if host.starts_with("*.") && acme.dns.is_none() {
                let problem = format!("the wildcard `{host}` needs the challenge `dns-01`");
                findings.add(&key, problem, "set `acme.dns`, or list the names");
            }
        }
    }

    match spec.acme_certificates().len() {
        0 => findings.add(
            "acme",
            "no route names a public host, so there is no certificate to order",
            "write an [[acme.certificate]] with `hosts = [\"meet.example.org\"]`",
        ),
        count if count > CERTIFICATES_MAX => findings.add(
            "acme",
            format!("there are {count} certificates, and at most {CERTIFICATES_MAX} are allowed"),
            "group the host names in [[acme.certificate]] entries",
        ),
        _ => {}
    }
}

fn check_path(key: &str, path: &Path, findings: &mut Findings) {
    if !path.is_absolute() {
        let problem = format!(
            "`{}` is relative to each node process's working directory",
            path.display()
        );
        findings.add(key, problem, "write an absolute path");
    }
}

pub fn is_email_address(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b":,<>?".contains(&byte);
    text.split_once('@').is_some_and(|(user, host)| {
        !user.is_empty() && user.bytes().all(is_plain) && is_host_name(host)
    })
}

/// Warns of certificates that no port uses, hosts that get none, and challenges that an authority
/// cannot reach.
pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    let Some(acme) = &spec.acme else { return };
    let certificates = spec.acme_certificates();
    lets_encrypt::warn(acme, &certificates, findings);
    if !spec.speaks_tls() {
        findings.add(
            "acme",
            "no port uses TLS, so its certificates are unused",
            "add 443 to `ports` at the [[floating_ip]], and write `tls_ports = [443]`",
        );
    }

    // `spec.certificates` names the operator's own certificate files, but not the hosts that they
    // cover. So hosts are reported only if there is no such file.
    if spec.certificates.is_empty() {
        let is_uncovered = |host: &&String| {
            is_public_host(host) && !certificates.iter().any(|hosts| hosts.covers(host))
        };
        let uncovered: BTreeSet<_> = spec.https_hosts().filter(is_uncovered).collect();
        for host in uncovered {
            let remedy = if host.starts_with('*') && acme.dns.is_none() {
                "set `acme.dns`, which a wildcard needs"
            } else {
                "add it to an [[acme.certificate]]"
            };
            findings.add(
                "acme",
                format!("the route host `{host}` gets no certificate"),
                remedy,
            );
        }
    }

    // One reachable challenge suffices for a certificate.
    let has_port = |port| {
        spec.floating_ips
            .with_spares()
            .iter()
            .any(|ip| ip.ports.contains(&port))
    };
    let is_reachable = |kind: &ChallengeKind| match kind {
        ChallengeKind::Http => has_port(80),
        ChallengeKind::TlsAlpn => has_port(443),
        // The authority asks the name servers, and needs no port of the cluster.
        ChallengeKind::Dns => true,
    };
    let has_no_challenge = |hosts| !acme.challenges_for(hosts).iter().any(is_reachable);
    // Without floating IPs, clients use the nodes' own ports, which this warning does not cover.
    if !spec.floating_ips.is_empty() && certificates.iter().any(has_no_challenge) {
        findings.add(
            "acme.challenges",
            "authorities validate `http-01` at port 80 and `tls-alpn-01` at port 443, and no \
             floating IP serves that port",
            "add it to `ports`, forward it to the floating IP, or set `acme.dns`",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::{check, warnings};
    use crate::samples;
    use crate::spec::{ClusterSpec, LETS_ENCRYPT};

    fn spec(acme: &str, hosts: &[&str]) -> ClusterSpec {
        let mut spec = samples::spec_with_edge();
        spec.certificates.clear();
        spec.floating_ips.with_spares_mut().truncate(1);
        spec.routes.truncate(1);
        spec.routes[0].hosts = hosts.iter().map(ToString::to_string).collect();
        ClusterSpec {
            acme: Some(toml::from_str(acme).unwrap()),
            ..spec
        }
    }

    fn ordered(spec: &ClusterSpec) -> Vec<String> {
        spec.acme_certificates()
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn each_public_route_host_gets_its_own_certificate() {
        let hosts = [
            "b.example.org",
            "a.example.org",
            "*",
            "*.example.net",
            "localhost",
            "db.internal",
            "10.0.0.1",
        ];

        let plain = spec("accept_terms = true", &hosts);
        assert_eq!(check(&plain), []);
        assert_eq!(ordered(&plain), ["a.example.org", "b.example.org"]);
        assert!(
            warnings(&plain)
                .iter()
                .any(|it| it.problem.contains("`*.example.net` gets no certificate"))
        );
        assert_eq!(
            ordered(&spec("dns = 'ovh'", &hosts)),
            ["*.example.net", "a.example.org", "b.example.org"]
        );

        let listed = spec(
            "certificate = [{ hosts = ['WWW.example.org', 'example.org'] }]",
            &hosts,
        );
        assert_eq!(ordered(&listed), ["example.org,www.example.org"]);
    }

    #[test]
    fn the_limits_of_lets_encrypt_cause_warnings_but_no_errors() {
        let names = |count: usize, pattern: &str| -> Vec<_> {
            (0..count)
                .map(|number| pattern.replace('#', &number.to_string()))
                .collect()
        };
        let listed = |count| {
            format!(
                "certificate = [{{ hosts = {:?} }}]",
                names(count, "n#.example.org")
            )
        };

        let overlap = "certificate = [{ hosts = ['*.example.org', 'A.example.org'] }]";
        let fallback =
            format!("fallback = {{ directory = '{LETS_ENCRYPT}', profile = 'tlsserver' }}");
        let other = "directory = 'https://ca.example/dir'";

        let staging = "directory = 'https://acme-staging-v02.api.letsencrypt.org/directory'";
        for (acme, hosts, expected) in [
            (
                format!("profile = 'shortlived'\n{}", listed(26)),
                vec![],
                Some("at most 25"),
            ),
            (
                format!("{other}\n{fallback}\n{}", listed(26)),
                vec![],
                Some("profile `tlsserver`"),
            ),
            (
                format!("profile = 'shortlived'\n{}", listed(25)),
                vec![],
                None,
            ),
            (format!("profile = 'classic'\n{}", listed(26)), vec![], None),
            (
                format!("{other}\nprofile = 'shortlived'\n{}", listed(26)),
                vec![],
                None,
            ),
            (
                overlap.to_owned(),
                vec![],
                Some("`a.example.org` beside `*.example.org`"),
            ),
            (format!("{staging}\n{overlap}"), vec![], Some("beside")),
            (
                overlap.replace("'A.", "'a.c.example.org', '*.b.example.org', '"),
                vec![],
                None,
            ),
            (format!("{other}\n{overlap}"), vec![], None),
            (
                String::new(),
                names(51, "n#.example.org"),
                Some("51 certificates for `example.org`"),
            ),
            (
                String::new(),
                names(51, "n#.example.co.uk"),
                Some("for `example.co.uk`"),
            ),
            (String::new(), names(50, "n#.example.org"), None),
            (String::new(), names(51, "www.example#.co.uk"), None),
            (staging.to_owned(), names(51, "n#.example.org"), None),
        ] {
            let hosts: Vec<_> = hosts.iter().map(String::as_str).collect();
            let spec = spec(&format!("accept_terms = true\ndns = 'ovh'\n{acme}"), &hosts);
            assert_eq!(check(&spec), [], "{acme}");

            let mut found = warnings(&spec);
            found.retain(|it| it.problem.contains("Let's Encrypt"));
            assert_eq!(
                found.len(),
                usize::from(expected.is_some()),
                "{acme}: {found:?}"
            );
            assert!(
                expected.is_none_or(|text| found[0].problem.contains(text)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn each_mistake_names_its_key() {
        for (acme, key) in [
            ("directory = 'http://ca.example/dir'", "acme.directory"),
            (
                "fallback.directory = 'ca.example'",
                "acme.fallback.directory",
            ),
            ("contact = ['mailto:ops@example.org']", "acme.contact"),
            ("challenges = ['dns-01']", "acme.challenges"),
            ("ca_file = 'ca.pem'", "acme.ca_file"),
            ("retry_delay = '0s'", "acme.retry_delay"),
            (
                "external_account = { key_id = 'a', key_file = 'b' }",
                "acme.external_account.key_file",
            ),
            (
                "certificate = [{ hosts = [] }]",
                "acme.certificate[1].hosts",
            ),
            (
                "certificate = [{ hosts = ['*.example.org'] }]",
                "acme.certificate[1].hosts",
            ),
            (
                "certificate = [{ hosts = ['https://example.org'] }]",
                "acme.certificate[1].hosts",
            ),
        ] {
            let found = check(&spec(
                &format!("accept_terms = true\n{acme}"),
                &["a.example.org"],
            ));
            assert_eq!(
                found.iter().map(|it| it.key.as_str()).collect::<Vec<_>>(),
                [key],
                "{acme}"
            );
        }

        assert_eq!(
            check(&spec("", &["a.example.org"]))[0].key,
            "acme.accept_terms"
        );
        assert_eq!(check(&spec("accept_terms = true", &[]))[0].key, "acme");
    }
}
