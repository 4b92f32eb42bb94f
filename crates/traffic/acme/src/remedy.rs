//! Turns an authority's problem documents (RFC 8555 section 6.7) into messages with a remedy.

use instant_acme::{ChallengeType, Problem};
use std::net::IpAddr;

/// Maximum length of the authority's words about a validation, in characters. The stored error must
/// have room for the remedy.
const DETAIL_LENGTH_MAX: usize = 300;
/// Start of Let's Encrypt's text if only its validators in other countries fail.
const SECONDARY: &str = "During secondary validation: ";
const CAA_REMEDY: &str =
    "allow this authority in the CAA records of the name or of its parent domain";

pub(crate) fn is_type(problem: &Problem, name: &str) -> bool {
    problem
        .r#type
        .as_deref()
        .and_then(|urn| urn.strip_prefix("urn:ietf:params:acme:error:"))
        == Some(name)
}

/// Returns the authority's own words.
fn describe(problem: &Problem) -> String {
    let details = problem
        .subproblems
        .iter()
        .filter_map(|subproblem| subproblem.detail.as_deref());
    let details: Vec<_> = problem
        .detail
        .as_deref()
        .into_iter()
        .chain(details)
        .collect();
    if details.is_empty() {
        problem.r#type.clone().unwrap_or_default()
    } else {
        details.join("; ")
    }
}

/// Describes the rejection of a request or an order. An authority checks CAA records again when it
/// issues.
pub(crate) fn describe_with_remedy(problem: &Problem) -> String {
    if is_type(problem, "caa") {
        format!("{}; {CAA_REMEDY}", describe(problem))
    } else {
        describe(problem)
    }
}

/// Explains a failed challenge. `addresses` are the cluster's floating IPs.
pub(crate) fn failed_validation(
    host: &str,
    kind: &ChallengeType,
    problem: &Problem,
    addresses: &[IpAddr],
) -> String {
    let detail: String = describe(problem).chars().take(DETAIL_LENGTH_MAX).collect();
    format!(
        "`{host}` failed validation: {detail}; {}",
        remedy(kind, problem, addresses)
    )
}

fn remedy(kind: &ChallengeType, problem: &Problem, addresses: &[IpAddr]) -> String {
    let is = |name| is_type(problem, name);
    let detail = problem.detail.as_deref().unwrap_or_default();
    let (is_secondary, detail) = detail
        .strip_prefix(SECONDARY)
        .map_or((false, detail), |rest| (true, rest));

    // Let's Encrypt begins with the address that it connected to.
    let reached = detail
        .split_once(": ")
        .and_then(|(address, _)| address.parse::<IpAddr>().ok());
    let stray = reached.filter(|reached| !addresses.is_empty() && !addresses.contains(reached));
    let port = if *kind == ChallengeType::TlsAlpn01 {
        443
    } else {
        80
    };

    let own: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    let own = if own.is_empty() {
        "the nodes".to_owned()
    } else {
        own.join(" and ")
    };

    if is("caa") {
        CAA_REMEDY.to_owned()
    } else if *kind == ChallengeType::Dns01 {
        "check that the DNS provider serves this zone, or raise `acme.dns_delay`".to_owned()
    } else if is("dns") && is_secondary {
        "the authority validates from several countries: let the zone's name servers respond to all"
            .to_owned()
    } else if is("dns") {
        format!("point its DNS records to {own}, and check the zone's name servers and DNSSEC")
    } else if let Some(stray) = stray {
        let record = if stray.is_ipv6() { "AAAA" } else { "A" };
        format!(
            "{stray} is no floating IP: remove that {record} record, so that the name points \
             only to {own}"
        )
    } else if is_secondary {
        format!("the authority validates from several countries: open port {port} for all of them")
    } else if is("unauthorized") || is("incorrectResponse") || is("tls") {
        format!(
            "another server responds at port {port}: point all A and AAAA records to {own}, \
             past any CDN"
        )
    } else if !addresses.is_empty()
        && let Some(reached) = reached
    {
        format!("open port {port} of {reached}")
    } else {
        format!("point its DNS records to {own}, and open port {port}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::acme::stored_error;

    #[test]
    fn each_type_of_failed_validation_has_its_own_remedy() {
        use ChallengeType::{Dns01, Http01, TlsAlpn01};

        let long = format!(
            "203.0.113.10: Fetching http://a.example.org/{}: Timeout",
            "x".repeat(900)
        );

        for (kind, name, detail, remedy) in [
            (
                Http01,
                "caa",
                "CAA record for example.org prevents issuance",
                "in the CAA records",
            ),
            (
                Dns01,
                "caa",
                "CAA record for example.org prevents issuance",
                "in the CAA records",
            ),
            (
                Dns01,
                "unauthorized",
                "No TXT record found",
                "`acme.dns_delay`",
            ),
            (
                Http01,
                "dns",
                "DNS problem: SERVFAIL looking up A",
                "DNSSEC",
            ),
            (
                Http01,
                "dns",
                "During secondary validation: DNS problem: timed out",
                "name servers respond",
            ),
            (
                Http01,
                "unauthorized",
                "2001:db8::7: Invalid response: 404",
                "remove that AAAA record",
            ),
            (
                Http01,
                "connection",
                "During secondary validation: 192.0.2.7: Timeout",
                "remove that A record",
            ),
            (
                Http01,
                "connection",
                "During secondary validation: 203.0.113.10: Timeout",
                "port 80 for all",
            ),
            (
                TlsAlpn01,
                "unauthorized",
                "Cannot negotiate ALPN protocol",
                "another server responds at port 443",
            ),
            (Http01, "connection", &long, "open port 80 of 203.0.113.10"),
            (
                TlsAlpn01,
                "connection",
                "refused",
                "point its DNS records to 203.0.113.10, and open port 443",
            ),
        ] {
            let problem = Problem {
                r#type: Some(format!("urn:ietf:params:acme:error:{name}")),
                detail: Some(detail.to_owned()),
                status: None,
                subproblems: Vec::new(),
            };

            let text = failed_validation(
                "a.example.org",
                &kind,
                &problem,
                &[[203, 0, 113, 10].into()],
            );
            assert!(stored_error(&text).contains(remedy), "{remedy}: {text}");
            assert_eq!(
                describe_with_remedy(&problem).contains("CAA records"),
                name == "caa"
            );
        }
    }
}
