//! The faults that can be injected into a provider. The configuration, the command line (`twinsite
//! simulate-provider fault add KIND KEY=VALUE ...`) and the control socket use the same names.

use crate::block::AddressBlock;
use crate::delay::Delay;
use crate::permission;
use crate::provider::SimulatedProvider;
use serde::de::{self, DeserializeOwned, Deserializer};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;
use twinsite_model::spec::{Cidr, HumanDuration, ServerName};

/// An injectable fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub enum ApiFault {
    /// The provider is unreachable from some source addresses: connections are accepted and then
    /// ignored, or refused.
    Unreachable {
        /// The affected source addresses. Empty means all.
        #[serde(default, deserialize_with = "one_or_more")]
        from: Vec<Cidr>,
        /// How the connections fail.
        #[serde(default)]
        how: UnreachableMode,
    },
    /// The service is down behind its gateway, which answers everything with 503 and a page of
    /// HTML.
    Down {},
    /// Calls are read, but neither executed nor answered.
    Silence {
        /// Percentage of calls affected.
        #[serde(default)]
        percent: FaultPercent,
        /// The kind of calls affected.
        #[serde(default)]
        calls: CallFilter,
    },
    /// Calls are executed, but the response is dropped.
    LostAnswers {
        /// Percentage of calls affected.
        #[serde(default)]
        percent: FaultPercent,
        /// The kind of calls affected.
        #[serde(default)]
        calls: CallFilter,
    },
    /// Calls get an error response and are not executed.
    Errors {
        /// The HTTP status; see [`STATUSES`].
        status: u16,
        /// Percentage of calls affected.
        #[serde(default)]
        percent: FaultPercent,
        /// The kind of calls affected.
        #[serde(default)]
        calls: CallFilter,
    },
    /// Responses are delayed.
    Slow {
        /// The delay.
        by: Delay,
        /// The kind of calls affected.
        #[serde(default)]
        calls: CallFilter,
    },
    /// Calls are rate-limited.
    RateLimit {
        /// Maximum number of calls per window.
        most: u32,
        /// Length of the window.
        per: HumanDuration,
    },
    /// Credentials have expired.
    ExpiredKey {
        /// The application key or account. `None` means all.
        #[serde(default)]
        key: Option<String>,
    },
    /// A permission has been revoked.
    RevokedPermission {
        /// The IAM action, as in `ip:apiovh:move`.
        action: String,
    },
    /// The provider's time of day is wrong. Exactly one of the two fields must be set.
    Clock {
        /// Offset into the future.
        #[serde(default)]
        ahead: Option<HumanDuration>,
        /// Offset into the past.
        #[serde(default)]
        behind: Option<HumanDuration>,
    },
    /// Overrides the duration of moves.
    TaskTimes {
        /// The duration.
        takes: Delay,
    },
    /// Moves that begin during the fault end abnormally.
    TaskEnds {
        /// How the moves end.
        how: TaskFailureMode,
        /// Percentage of moves affected.
        #[serde(default)]
        percent: FaultPercent,
        /// For `stuck`: time until the provider's staff end the task (default: never). For `late`:
        /// the extra duration. For `routed-later`, `packets-later` and `gap`: time from "done" until
        /// the packets arrive.
        #[serde(default)]
        delay: Option<Delay>,
    },
    /// An operator moves an address in the provider's console. This fault fires once.
    MoveByHand {
        /// The address to move.
        address: AddressBlock,
        /// The destination server. `None` leaves the address unrouted.
        #[serde(default)]
        to: Option<ServerName>,
    },
}

/// The HTTP statuses of [`ApiFault::Errors`].
pub const STATUSES: [u16; 8] = [403, 409, 429, 460, 500, 502, 503, 504];

/// How connections to an unreachable provider fail.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnreachableMode {
    /// The client gets no response and times out.
    #[default]
    Silent,
    /// The connection is closed immediately.
    Refused,
}

/// How a task ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskFailureMode {
    /// `customerError`; the address does not move.
    CustomerError,
    /// `ovhError`; the address does not move.
    OvhError,
    /// `cancelled`; the address does not move.
    Cancelled,
    /// The task stays in `doing`.
    Stuck,
    /// The task succeeds, but much later than usual.
    Late,
    /// `done`, but the address does not move.
    NotRouted,
    /// `done`, and the address is routed some time after that.
    RoutedLater,
    /// `done`, and the API shows the new route. The packets go to the former server for some time.
    PacketsLater,
    /// `done`, and the API shows the new route. The packets go to no server for some time.
    Gap,
}

/// The calls that a fault applies to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CallFilter {
    #[default]
    All,
    /// Read-only calls.
    Reads,
    /// Calls that change state.
    Writes,
}

impl CallFilter {
    fn include(self, is_write: bool) -> bool {
        match self {
            Self::All => true,
            Self::Reads => !is_write,
            Self::Writes => is_write,
        }
    }
}

/// A percentage from 1 to 100.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct FaultPercent(u8);

impl TryFrom<u8> for FaultPercent {
    type Error = &'static str;
    fn try_from(number: u8) -> Result<Self, &'static str> {
        if (1..=100).contains(&number) {
            Ok(Self(number))
        } else {
            Err("write a percentage from 1 to 100")
        }
    }
}

impl From<FaultPercent> for u8 {
    fn from(percent: FaultPercent) -> Self {
        percent.0
    }
}

impl Default for FaultPercent {
    fn default() -> Self {
        Self(100)
    }
}

impl FaultPercent {
    pub const fn get(self) -> u8 {
        self.0
    }
}

impl ApiFault {
    /// Returns how this fault makes the provider unreachable for a client, if it does.
    pub fn cuts_off(&self, client: IpAddr) -> Option<UnreachableMode> {
        match self {
            Self::Unreachable { from, how }
                if from.is_empty() || from.iter().any(|cidr| cidr.contains(client)) =>
            {
                Some(*how)
            }
            _ => None,
        }
    }

    /// Returns the probability that this fault hits a call, if the fault is probabilistic and
    /// applies.
    pub fn chance(&self, is_write: bool) -> Option<FaultPercent> {
        match self {
            Self::Silence { percent, calls }
            | Self::LostAnswers { percent, calls }
            | Self::Errors { percent, calls, .. } => calls.include(is_write).then_some(*percent),
            _ => None,
        }
    }

    /// Returns the delay that this fault adds to a call.
    pub fn slows(&self, is_write: bool) -> Option<Delay> {
        match self {
            Self::Slow { by, calls } => calls.include(is_write).then_some(*by),
            _ => None,
        }
    }

    /// Checks for parameters that conflict with each other or do not apply to this provider.
    pub fn check(&self, provider: SimulatedProvider) -> Result<(), String> {
        match self {
            Self::Errors { status, .. } if !STATUSES.contains(status) => Err(format!(
                "status: {status} is not simulated; write one of {STATUSES:?}"
            )),
            Self::RateLimit { most, per } if *most == 0 || per.is_zero() => Err(
                "most, per: allow at least one call in a period above zero, as in most = 10, \
                 per = \"1m\""
                    .to_owned(),
            ),
            Self::Clock { ahead, behind } if ahead.is_some() == behind.is_some() => {
                Err("set either `ahead` or `behind`".to_owned())
            }
            Self::TaskEnds {
                how,
                delay: Some(_),
                ..
            } if !matches!(
                how,
                TaskFailureMode::Stuck
                    | TaskFailureMode::Late
                    | TaskFailureMode::RoutedLater
                    | TaskFailureMode::PacketsLater
                    | TaskFailureMode::Gap
            ) =>
            {
                Err(
                    "delay: applies only to stuck, late, routed-later, packets-later and gap"
                        .to_owned(),
                )
            }
            Self::RevokedPermission { .. } | Self::Clock { .. }
                if provider == SimulatedProvider::HetznerRobot =>
            {
                Err("Hetzner's Robot has neither permissions nor signatures".to_owned())
            }
            Self::RevokedPermission { action } if !permission::ALL.contains(&action.as_str()) => {
                Err(format!(
                    "action: no simulated call requires `{action}`; write one of {}",
                    permission::ALL.join(", ")
                ))
            }
            _ => Ok(()),
        }
    }
}

/// A fault with its start time and duration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ScheduledApiFault {
    /// Delay from start-up or injection until the fault begins. `None` means immediately.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<HumanDuration>,
    /// Duration of the fault. `None` means until cleared.
    #[serde(rename = "for", skip_serializing_if = "Option::is_none")]
    pub lasts: Option<HumanDuration>,
    #[serde(flatten)]
    pub kind: ApiFault,
}

/// Keys with numeric values. All other values are strings.
const NUMBERS: [&str; 3] = ["percent", "status", "most"];
/// Maximum delay and duration of a scheduled fault.
const SCHEDULE_MAX: Duration = Duration::from_hours(24 * 365);

impl ScheduledApiFault {
    /// Schedules a fault that begins immediately and lasts until cleared.
    pub const fn now(kind: ApiFault) -> Self {
        Self {
            after: None,
            lasts: None,
            kind,
        }
    }

    /// Parses the command-line syntax: a kind, followed by `KEY=VALUE` parameters.
    pub fn from_words(kind: &str, words: &[String]) -> Result<Self, String> {
        let mut fields = Map::from_iter([("kind".to_owned(), Value::from(kind))]);
        for word in words {
            let (key, value) = word
                .split_once('=')
                .ok_or_else(|| format!("`{word}`: write KEY=VALUE, as in for=5m"))?;
            let number = if NUMBERS.contains(&key) {
                value.parse::<u64>().ok()
            } else {
                None
            };
            let value = number.map_or_else(|| Value::from(value), Value::from);
            if fields.insert(key.to_owned(), value).is_some() {
                return Err(format!("`{key}` is given twice"));
            }
        }
        Self::from_map(fields)
    }

    fn from_map(mut fields: Map<String, Value>) -> Result<Self, String> {
        let after = taken(&mut fields, "after")?;
        let lasts = taken(&mut fields, "for")?;
        let kind: ApiFault =
            serde_json::from_value(Value::Object(fields)).map_err(|error| error.to_string())?;
        if matches!(kind, ApiFault::MoveByHand { .. }) && lasts.is_some() {
            return Err("for: does not apply, because move-by-hand happens once".to_owned());
        }
        Ok(Self { after, lasts, kind })
    }

    /// Validates the times and the fault's parameters.
    pub fn check(&self, provider: SimulatedProvider) -> Result<(), String> {
        for (key, value) in [("after", self.after), ("for", self.lasts)] {
            if value.is_some_and(|value| value.0 > SCHEDULE_MAX) {
                return Err(format!("{key}: a year at most"));
            }
        }
        self.kind.check(provider)
    }
}

fn taken<T: DeserializeOwned>(
    fields: &mut Map<String, Value>,
    key: &str,
) -> Result<Option<T>, String> {
    let value = fields.remove(key).map(serde_json::from_value).transpose();
    value.map_err(|error| format!("{key}: {error}"))
}

impl<'de> Deserialize<'de> for ScheduledApiFault {
    // Not derived, because `flatten` would silently accept unknown keys.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_map(Map::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

impl fmt::Display for ScheduledApiFault {
    /// Formats the fault in command-line syntax.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ok(Value::Object(mut fields)) = serde_json::to_value(self) else {
            return Err(fmt::Error);
        };

        let kind = fields.remove("kind");
        f.write_str(kind.as_ref().and_then(Value::as_str).unwrap_or_default())?;
        for (key, value) in &fields {
            match value {
                Value::Null => {}
                Value::String(text) => write!(f, " {key}={text}")?,
                Value::Array(several) if several.is_empty() => {}
                Value::Array(several) => {
                    let several: Vec<_> = several.iter().filter_map(Value::as_str).collect();
                    write!(f, " {key}={}", several.join(","))?;
                }
                other => write!(f, " {key}={other}")?,
            }
        }

        Ok(())
    }
}

/// Deserialises a list, or a comma-separated string from the command line.
fn one_or_more<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Cidr>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum ListOrText {
        Several(Vec<String>),
        Typed(String),
    }

    let texts = match ListOrText::deserialize(deserializer)? {
        ListOrText::Several(texts) => texts,
        ListOrText::Typed(text) => text.split(',').map(str::to_owned).collect(),
    };
    texts
        .iter()
        .map(|text| text.trim().parse().map_err(de::Error::custom))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(line: &str) -> Result<ScheduledApiFault, String> {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        ScheduledApiFault::from_words(&words[0], &words[1..])
    }

    #[test]
    fn command_line_and_file_syntax_agree() {
        #[derive(Deserialize)]
        struct File {
            #[serde(rename = "trouble")]
            fault: Vec<ScheduledApiFault>,
        }

        let file: File = toml::from_str(
            r#"
            trouble = [
                { kind = "unreachable", from = ["10.88.1.0/24", "10.88.2.0/24"], for = "10m" },
                { kind = "task-ends", how = "late", percent = 10, delay = "3m..5m" },
                { kind = "down", after = "5m", for = "1m" },
                { kind = "move-by-hand", address = "198.51.100.7", to = "ns1" },
            ]"#,
        )
        .unwrap();

        let lines = [
            "unreachable from=10.88.1.0/24,10.88.2.0/24 for=10m",
            "task-ends how=late percent=10 delay=3m..5m",
            "down after=5m for=1m",
            "move-by-hand address=198.51.100.7 to=ns1",
        ];

        for (fault, line) in file.fault.iter().zip(lines) {
            assert_eq!(fault, &typed(line).unwrap());
            assert_eq!(
                &typed(&fault.to_string()).unwrap(),
                fault,
                "as it is shown: {fault}"
            );

            let json = serde_json::to_string(fault).unwrap();
            assert_eq!(
                &serde_json::from_str::<ScheduledApiFault>(&json).unwrap(),
                fault,
                "{json}"
            );
        }
    }

    #[test]
    fn parse_errors_name_the_problem() {
        for (line, expected) in [
            ("rain", "unknown variant `rain`"),
            ("down how=slowly", "unknown field `how`"),
            ("silence percent=0", "1 to 100"),
            ("silence percent=101", "1 to 100"),
            ("slow", "missing field `by`"),
            ("slow by=much", "20s..90s"),
            ("down for", "KEY=VALUE"),
            ("down for=5m for=6m", "given twice"),
            ("move-by-hand address=198.51.100.7 for=5m", "happens once"),
            ("unreachable from=here", "not an address prefix"),
        ] {
            let message = typed(line).unwrap_err();
            assert!(message.contains(expected), "{line}: {message}");
        }
    }

    #[test]
    fn invalid_parameters_are_rejected() {
        for (line, provider, expected) in [
            ("errors status=418", SimulatedProvider::Ovh, "status"),
            (
                "rate-limit most=0 per=1m",
                SimulatedProvider::Ovh,
                "at least one",
            ),
            ("clock", SimulatedProvider::Ovh, "either"),
            ("clock ahead=1m behind=1m", SimulatedProvider::Ovh, "either"),
            ("clock ahead=1m", SimulatedProvider::HetznerRobot, "Robot"),
            (
                "task-ends how=cancelled delay=1m",
                SimulatedProvider::Ovh,
                "delay",
            ),
            (
                "revoked-permission action=fly",
                SimulatedProvider::Ovh,
                "ip:apiovh:move",
            ),
            ("down for=2years", SimulatedProvider::Ovh, "a year"),
        ] {
            let message = typed(line).unwrap().check(provider).unwrap_err();
            assert!(message.contains(expected), "{line}: {message}");
        }

        assert_eq!(
            typed("revoked-permission action=ip:apiovh:move")
                .unwrap()
                .check(SimulatedProvider::Ovh),
            Ok(())
        );
    }
}
