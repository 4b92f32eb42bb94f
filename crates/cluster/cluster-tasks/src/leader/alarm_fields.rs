//! Structured log fields for alarms.

use twinsite_controller::{Alarm, Drift, Obstacle};
use twinsite_model::{FloatingIpName, NodeId};

/// Subject of an alarm. A field that does not apply is left out of the log line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct AlarmFields<'a> {
    pub(crate) ip: Option<&'a str>,
    /// The affected node, or the list of missing nodes.
    pub(crate) node: Option<String>,
    /// Further details as free text.
    pub(crate) detail: Option<String>,
}

impl<'a> AlarmFields<'a> {
    pub(crate) fn of(alarm: &'a Alarm) -> Self {
        match alarm {
            Alarm::RedundancyLost { missing, tolerated } => {
                let missing: Vec<_> = missing.iter().map(ToString::to_string).collect();
                let detail = Some(format!("further failures tolerated: {tolerated}"));
                Self {
                    node: Some(missing.join(", ")),
                    detail,
                    ..Self::default()
                }
            }
            Alarm::NoStandby { ip } | Alarm::FailoverPending { ip } => Self::about(ip),
            Alarm::NotServed { ip, obstacle } => Self {
                detail: Some(cause(obstacle)),
                ..Self::about(ip)
            },
            Alarm::BreakerOpen { until } => Self::detail(format!("until {until}")),
            Alarm::NotVerified { ip, operation } => Self {
                detail: Some(format!("operation {operation}")),
                ..Self::about(ip)
            },
            Alarm::Drift { ip, what } => Self::drift(ip, what),
            Alarm::AddressConflict { ip, hardware } => Self {
                detail: Some(format!("conflicting host {hardware} also responds")),
                ..Self::about(ip)
            },
            Alarm::NodeUnable { ip, node, why } | Alarm::MoveFailed { ip, node, why, .. } => Self {
                detail: Some(why.clone()),
                ..Self::about(ip).at(*node)
            },
            Alarm::NodeDegraded { node, why, .. }
            | Alarm::RequestsFail { node, why }
            | Alarm::ProgramFails { node, why }
            | Alarm::RedisImpaired { node, why } => Self::detail(why.clone()).at(*node),
            Alarm::ProviderUnable { ip, node } => Self::about(ip).at(*node),
            Alarm::MediaLost { ip, upstreams } => {
                let upstreams: Vec<_> = upstreams.iter().map(ToString::to_string).collect();
                Self {
                    detail: Some(format!("unreachable: {}", upstreams.join(", "))),
                    ..Self::about(ip)
                }
            }
            Alarm::EntranceClosed { ip, why, .. } => Self {
                detail: Some(why.clone()),
                ..Self::about(ip)
            },
            Alarm::RouteDown { route } | Alarm::TcpRouteDown { route } => {
                Self::detail(format!("route {route}"))
            }
            Alarm::SiteUnhealthy { site } => Self::detail(format!("site {site}")),
            Alarm::RedisMissing => Self::default(),
            Alarm::RedisAlone { node } => Self::default().at(*node),
            Alarm::CertificateNotRenewed { hosts, expires } => Self::detail(match expires {
                Some(expires) => format!("certificate {hosts} expires at {expires}"),
                None => format!("there is no certificate for {hosts}"),
            }),
            Alarm::CertificateEnds { day } => {
                Self::detail(format!("the first certificate expires on {day}"))
            }
        }
    }

    fn drift(ip: &'a FloatingIpName, what: &Drift) -> Self {
        let (node, detail) = match what {
            Drift::OwnerDoesNotHold { owner } => {
                (Some(*owner), "the owner does not hold it".to_owned())
            }
            Drift::HeldByOther { node, token } => (
                Some(*node),
                format!("held under token {token} by a node that is not the owner"),
            ),
            Drift::OutsideSeesOther { node, token } => (
                Some(*node),
                format!("external probes reach another node with token {token}"),
            ),
            Drift::OutsideSilent => (None, "no answer to external probes".to_owned()),
            Drift::PortSilent { port } => {
                (None, format!("no answer to external probes at port {port}"))
            }
            Drift::OutsideLossy => (None, "many large external probes fail".to_owned()),
            Drift::AnnouncedDiffers { instances } => (
                None,
                format!("meeting instances with a wrong media address: {instances}"),
            ),
        };

        Self {
            node: node.map(|node| node.to_string()),
            detail: Some(detail),
            ..Self::about(ip)
        }
    }

    fn about(ip: &'a FloatingIpName) -> Self {
        Self {
            ip: Some(ip.as_str()),
            ..Self::default()
        }
    }

    fn detail(detail: String) -> Self {
        Self {
            detail: Some(detail),
            ..Self::default()
        }
    }

    fn at(self, node: NodeId) -> Self {
        Self {
            node: Some(node.to_string()),
            ..self
        }
    }
}

/// Describes why the address is not assigned to any node.
fn cause(obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::Paused => "automatic moves are paused".to_owned(),
        Obstacle::Policy => "the policy allows only manual failovers".to_owned(),
        Obstacle::OwnerBroken { why, .. } => format!("the owner cannot serve: {why}"),
        Obstacle::NoCandidate => "no node can take over the address".to_owned(),
        Obstacle::OwnersFailed {
            applied: Some(revision),
        } => {
            format!(
                "no node has served the address since specification revision {revision} was applied"
            )
        }
        Obstacle::OwnersFailed { applied: None } => {
            "every assigned node failed to serve the address".to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::WallTime;

    #[test]
    fn times_and_node_lists_are_formatted_for_the_log() {
        let alarm = Alarm::BreakerOpen {
            until: WallTime(1_797_915_805_070),
        };
        assert_eq!(
            AlarmFields::of(&alarm).detail.as_deref(),
            Some("until 2026-12-22T05:03:25.070Z")
        );

        let alarm = Alarm::RedundancyLost {
            missing: vec![NodeId(2), NodeId(5)],
            tolerated: 0,
        };
        let fields = AlarmFields::of(&alarm);
        assert_eq!(fields.node.as_deref(), Some("2, 5"));
        assert_eq!(
            fields.detail.as_deref(),
            Some("further failures tolerated: 0")
        );
    }
}
