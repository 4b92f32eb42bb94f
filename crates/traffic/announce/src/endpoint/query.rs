//! Parses the query string of a request.

use std::time::Duration;
use twinsite_model::UpstreamName;
use twinsite_model::spec::validate::is_host_name;

/// Upper limit of the `wait` parameter.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

/// A parsed query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AnnounceQuery {
    /// The requesting instance.
    pub(super) upstream: UpstreamName,
    /// The revision that the instance has.
    pub(super) after: Option<String>,
    /// How long to wait for a newer revision.
    pub(super) wait: Duration,
    /// The address that the instance announces now; empty for none.
    pub(super) announces: Option<String>,
}

/// Why a query is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum QueryError {
    #[error("`upstream` is missing: use the instance's name from cluster.toml")]
    Missing,
    #[error("`upstream` is not the name of an upstream")]
    Name,
    #[error("`wait` is not a duration: use a value such as `30s`, at most 60s")]
    Wait,
    #[error("`announces` is neither an address nor a host name")]
    Announces,
}

impl AnnounceQuery {
    pub(super) fn parse(query: &str) -> Result<Self, QueryError> {
        let mut upstream = None;
        let mut after = None;
        let mut wait = Duration::ZERO;

        let mut announces = None;
        for (key, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*key {
                "upstream" => {
                    upstream = Some(UpstreamName::new(&*value).map_err(|_| QueryError::Name)?);
                }
                "after" => after = Some(value.into_owned()).filter(|after| !after.is_empty()),
                "wait" => {
                    wait = humantime::parse_duration(&value)
                        .map_err(|_| QueryError::Wait)?
                        .min(WAIT_MAX);
                }
                "announces" => {
                    // Only IPv6 addresses may contain colons and brackets.
                    let is_any = value.is_empty()
                        || is_host_name(&value)
                        || value.parse::<std::net::IpAddr>().is_ok();
                    announces = is_any.then(|| value.into_owned());
                    announces.as_ref().ok_or(QueryError::Announces)?;
                }
                _ => {} // a parameter of a later version
            }
        }

        Ok(Self {
            upstream: upstream.ok_or(QueryError::Missing)?,
            after,
            wait,
            announces,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parses_queries_and_reports_errors() {
        let all =
            "upstream=gra-meet-1&after=192.0.2.1&wait=30s&announces=2001%3Adb8%3A%3A1&later=1";
        let question = AnnounceQuery::parse(all).unwrap();
        assert_eq!(question.upstream.as_str(), "gra-meet-1");
        assert_eq!(question.after.as_deref(), Some("192.0.2.1"));
        assert_eq!(question.wait, Duration::from_secs(30));
        assert_eq!(question.announces.as_deref(), Some("2001:db8::1"));

        let of = |query: &str| AnnounceQuery::parse(query);
        assert_eq!(of("upstream=a&wait=10h").unwrap().wait, WAIT_MAX);
        assert_eq!(
            of("upstream=a&announces=").unwrap().announces.as_deref(),
            Some("")
        );
        assert_eq!(of(""), Err(QueryError::Missing));
        assert_eq!(of("upstream=A%20b"), Err(QueryError::Name));
        assert_eq!(of("upstream=a&wait=soon"), Err(QueryError::Wait));
        assert_eq!(of("upstream=a&announces=a%20b"), Err(QueryError::Announces));
    }

    proptest! {
        #[test]
        fn parsed_values_are_bounded(query in "\\PC*") {
            if let Ok(question) = AnnounceQuery::parse(&query) {
                prop_assert!(question.wait <= WAIT_MAX);
                prop_assert!(question.announces.is_none_or(|announces| announces.len() <= 253));
            }
        }
    }
}
