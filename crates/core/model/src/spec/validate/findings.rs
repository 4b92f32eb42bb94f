//! The findings of the checks, and the limits that several checks share.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum size of a specification, in bytes of JSON, because it must fit into one log entry.
pub const SPEC_BYTES_MAX: usize = 1_900_000;

/// How many sites a cluster may have. Two serving ones and a witness are the standard.
pub const SITES: RangeInclusive<usize> = 2..=20;

/// How many nodes a cluster may have.
pub const NODES: RangeInclusive<usize> = 1..=128;

/// How many upstreams a cluster may have.
pub const UPSTREAMS_MAX: usize = 10_000;

/// How many floating IPs a cluster may have.
pub const FLOATING_IPS_MAX: usize = 100;

/// How many routes a cluster may have.
pub const ROUTES_MAX: usize = 1_000;

/// How many host names a route may have.
pub const ROUTE_HOSTS_MAX: usize = 100;

/// A key, its problem, and the remedy.
pub(super) type Problem = (&'static str, String, &'static str);

/// An error (`check`) or a warning (`warnings`) about a specification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Path of the key, with indexes from 1: `node[2] (gra-2).site`.
    pub key: String,
    pub problem: String,
    pub remedy: String,
}

impl Finding {
    /// Returns key and problem without the list index, which changes when other items are added or
    /// removed.
    pub(super) fn without_index(&self) -> (String, String) {
        let numbered = self
            .key
            .split_once('[')
            .and_then(|(list, rest)| Some((list, rest.split_once(']')?.1)));
        let key = numbered.map_or_else(|| self.key.clone(), |(list, rest)| format!("{list}{rest}"));
        (key, self.problem.clone())
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.key, self.problem, self.remedy)
    }
}

/// The findings so far.
#[derive(Default)]
pub(super) struct Findings(pub(super) Vec<Finding>);

impl Findings {
    pub(super) fn add(
        &mut self,
        key: impl Into<String>,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.0.push(Finding {
            key: key.into(),
            problem: problem.into(),
            remedy: remedy.into(),
        });
    }

    pub(super) fn count(&mut self, key: &str, count: usize, allowed: RangeInclusive<usize>) {
        if !allowed.contains(&count) {
            let (min, max) = allowed.into_inner();
            self.add(
                key,
                format!("there are {count}"),
                format!("write at least {min} and at most {max} `{key}` entries"),
            );
        }
    }

    pub(super) fn number(
        &mut self,
        key: impl Into<String>,
        value: u64,
        allowed: RangeInclusive<u64>,
    ) {
        if !allowed.contains(&value) {
            let (min, max) = allowed.into_inner();
            self.add(
                key,
                format!("{value} is out of bounds"),
                format!("use {min} to {max}"),
            );
        }
    }

    pub(super) fn duration(
        &mut self,
        key: impl Into<String>,
        value: crate::spec::HumanDuration,
        allowed: RangeInclusive<Duration>,
    ) {
        if !allowed.contains(&value.0) {
            let (min, max) = allowed.into_inner();
            let min = crate::spec::HumanDuration(min);
            let max = crate::spec::HumanDuration(max);
            self.add(
                key,
                format!("{value} is out of bounds"),
                format!("use {min} to {max}"),
            );
        }
    }
}

pub(super) const MS: Duration = Duration::from_millis(1);

pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) const MINUTE: Duration = Duration::from_mins(1);

pub(super) const HOUR: Duration = Duration::from_hours(1);

pub(super) const DAY: Duration = Duration::from_hours(24);

/// `node[2] (gra-2).site`, counting from 1.
pub(super) fn key(list: &str, index: usize, name: &impl fmt::Display, field: &str) -> String {
    format!("{list}[{}] ({name}).{field}", index + 1)
}

/// Reports each duplicate value with its key.
pub(super) fn unique<'a, V: Ord + fmt::Display + 'a>(
    values: impl Iterator<Item = (V, String)> + 'a,
    remedy: &str,
    findings: &mut Findings,
) {
    let mut seen: BTreeMap<V, String> = BTreeMap::new();
    for (value, place) in values {
        if let Some(first) = seen.get(&value) {
            findings.add(
                place,
                format!("`{value}` is already used by {first}"),
                remedy,
            );
        } else {
            seen.insert(value, place);
        }
    }
}

/// Returns the reason why an address cannot identify a single host.
pub(super) fn unusable(address: IpAddr) -> Option<&'static str> {
    match address {
        _ if address.is_unspecified() => Some("stands for every address"),
        _ if address.is_multicast() => Some("is a multicast address"),
        IpAddr::V4(v4) if v4.is_broadcast() => Some("is the broadcast address"),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}
