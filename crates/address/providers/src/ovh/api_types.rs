//! The needed parts of the API's responses. Unknown fields are ignored, because OVH adds new ones.

use super::credential::seconds;
use serde::Deserialize;
use std::time::Duration;

/// `ip.Ip`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct IpView {
    routed_to: Option<RouteTarget>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RouteTarget {
    service_name: Option<String>,
}

impl IpView {
    /// The service that the address is routed to; `None` if it is parked.
    pub(super) fn routed_to(&self) -> Option<&str> {
        self.routed_to.as_ref()?.service_name.as_deref()
    }
}

/// `ip.IpTask`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Task {
    #[serde(rename = "taskId")]
    id: u64,
    status: String,
    comment: Option<String>,
    start_date: Option<String>,
}

impl Task {
    pub(super) const fn id(&self) -> u64 {
        self.id
    }

    /// Whether the task has finished. An unknown status counts as unfinished.
    pub(super) fn has_ended(&self) -> bool {
        matches!(
            &*self.status,
            "done" | "cancelled" | "customerError" | "ovhError"
        )
    }

    /// Returns the time since the task's start; zero if that is unknown. `now` is in seconds
    /// since 1970.
    pub(super) fn age(&self, now: u64) -> Duration {
        let start = self.start_date.as_deref().and_then(seconds);
        Duration::from_secs(start.map_or(0, |start| now.saturating_sub(start)))
    }

    /// Returns the reason if the task failed.
    pub(super) fn failure(&self) -> Option<String> {
        let comment = self.comment.as_deref().unwrap_or("no comment");
        (self.has_ended() && self.status != "done").then(|| format!("{}, {comment}", self.status))
    }
}

/// `ip.Destinations`: where an address may be moved, by the kind of service.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct MoveDestinations {
    dedicated_server: Option<Vec<ServiceEntry>>,
    vps: Option<Vec<ServiceEntry>>,
    cloud_project: Option<Vec<ServiceEntry>>,
    dedicated_cloud: Option<Vec<ServiceEntry>>,
    ip_loadbalancing: Option<Vec<ServiceEntry>>,
    hosting_reseller: Option<Vec<ServiceEntry>>,
}

#[derive(Debug, Deserialize)]
struct ServiceEntry {
    service: String,
}

impl MoveDestinations {
    /// Whether the address may be moved to this service.
    pub(super) fn allows(&self, service: &str) -> bool {
        let kinds = [
            &self.dedicated_server,
            &self.vps,
            &self.cloud_project,
            &self.dedicated_cloud,
            &self.ip_loadbalancing,
            &self.hosting_reseller,
        ];
        kinds
            .into_iter()
            .flatten()
            .flatten()
            .any(|place| place.service.eq_ignore_ascii_case(service))
    }
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ErrorBody {
    pub(super) error_code: Option<String>,
    pub(super) message: Option<String>,
    details: Option<Details>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Details {
    #[serde(rename = "unauthorizedActionsByIAM")]
    unauthorized: Option<String>,
}

impl ErrorBody {
    pub(super) fn code(&self) -> &str {
        self.error_code.as_deref().unwrap_or_default()
    }

    /// The remedy for the operator, if one is known.
    pub(super) fn remedy(&self) -> Option<String> {
        if let Some(actions) = self
            .details
            .as_ref()
            .and_then(|details| details.unauthorized.as_deref())
        {
            return Some(format!(
                "allow these actions in a policy of the service account: {actions}"
            ));
        }

        let remedy = match self.code() {
            "NOT_GRANTED_CALL" => "create a consumer key that may GET /ip/* and POST /ip/*/move",
            "INVALID_CREDENTIAL" | "NOT_CREDENTIAL" => {
                "the consumer key is not confirmed, or has expired: create one with unlimited \
                 validity"
            }
            "INVALID_KEY" => {
                "the application key is unknown: check that it belongs to this endpoint"
            }
            "INVALID_SIGNATURE" => {
                "the application secret does not match the application key or the consumer key"
            }
            _ => return None,
        };
        Some(remedy.to_owned())
    }
}

/// `auth.AccessToken`, returned by the token endpoint.
#[derive(Deserialize)]
pub(super) struct AccessToken {
    pub(super) access_token: String,
    pub(super) expires_in: u64,
}
