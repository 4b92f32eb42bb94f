//! Limits of Let's Encrypt (`letsencrypt.org/docs/profiles`, `letsencrypt.org/docs/rate-limits`).
//! They cause only warnings, because the authority may change them or grant an exception.

use super::Findings;
use crate::acme::HostNames;
use crate::spec::{AcmeSpec, LETS_ENCRYPT};
use std::collections::{BTreeMap, BTreeSet};

/// The profiles that allow only [`SMALL_PROFILE_HOSTS_MAX`] names in a certificate.
const SMALL_PROFILES: [&str; 2] = ["shortlived", "tlsserver"];
const SMALL_PROFILE_HOSTS_MAX: usize = 25;
/// Number of new certificates for one registered domain in a week. Renewals do not count.
const DOMAIN_CERTIFICATES_MAX: usize = 50;
/// Labels under which many countries register domains, as in `example.co.uk`.
const SECOND_LEVELS: [&str; 9] = ["ac", "co", "com", "edu", "gov", "ne", "net", "or", "org"];

/// Warns of orders that Let's Encrypt would reject, if it is one of the authorities.
///
/// `certificates` has all that the cluster orders. `acme.certificates` has only those that the
/// operator lists, and no others can have several names.
pub(super) fn warn(acme: &AcmeSpec, certificates: &BTreeSet<HostNames>, findings: &mut Findings) {
    let mut authorities = acme.authorities();
    authorities.retain(|authority| authority.directory.contains(".api.letsencrypt.org/"));
    if authorities.is_empty() {
        return;
    }

    let mut profiles = authorities
        .iter()
        .filter_map(|authority| authority.profile.as_deref());
    let small_profile = profiles.find(|profile| SMALL_PROFILES.contains(profile));

    for (index, certificate) in acme.certificates.iter().enumerate() {
        let key = format!("acme.certificate[{}].hosts", index + 1);
        let hosts = HostNames::new(&certificate.hosts).to_vec();
        if hosts.len() > SMALL_PROFILE_HOSTS_MAX
            && let Some(profile) = small_profile
        {
            let problem = format!(
                "there are {}, and Let's Encrypt allows at most {SMALL_PROFILE_HOSTS_MAX} with \
                 the profile `{profile}`",
                hosts.len()
            );
            findings.add(&key, problem, "split the certificate, or remove `profile`");
        }

        for host in &hosts {
            let wildcard = host
                .split_once('.')
                .map(|(_, parent)| format!("*.{parent}"));
            if let Some(wildcard) =
                wildcard.filter(|wildcard| wildcard != host && hosts.contains(wildcard))
            {
                let problem = format!("Let's Encrypt rejects `{host}` beside `{wildcard}`");
                findings.add(&key, problem, "remove the name, which the wildcard covers");
            }
        }
    }

    // The staging service has higher limits.
    if authorities
        .iter()
        .any(|authority| authority.directory == LETS_ENCRYPT)
    {
        warn_of_weekly_limit(certificates, findings);
    }
}

fn warn_of_weekly_limit(certificates: &BTreeSet<HostNames>, findings: &mut Findings) {
    let mut counts = BTreeMap::<&str, usize>::new();
    for hosts in certificates {
        for domain in hosts.iter().map(registered_domain).collect::<BTreeSet<_>>() {
            *counts.entry(domain).or_default() += 1;
        }
    }

    for (domain, count) in counts
        .into_iter()
        .filter(|(_, count)| *count > DOMAIN_CERTIFICATES_MAX)
    {
        findings.add(
            "acme",
            format!(
                "there are {count} certificates for `{domain}`, and Let's Encrypt issues \
                 {DOMAIN_CERTIFICATES_MAX} new ones a week for a domain"
            ),
            "group the host names in [[acme.certificate]] entries, or use a wildcard",
        );
    }
}

/// Returns the domain that was probably registered for a host. An exact result needs the Public
/// Suffix List.
fn registered_domain(host: &str) -> &str {
    let mut labels = host.rsplit('.');
    let is_country = labels.next().is_some_and(|label| label.len() == 2);
    let has_second_level = is_country
        && labels
            .next()
            .is_some_and(|label| SECOND_LEVELS.contains(&label));
    let dot = host
        .rmatch_indices('.')
        .nth(1 + usize::from(has_second_level));
    dot.map_or(host, |(at, _)| &host[at + 1..])
}
