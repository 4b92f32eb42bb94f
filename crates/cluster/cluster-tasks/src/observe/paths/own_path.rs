//! Combines the kernel's evidence and the probe target into a candidate's view of its own path.

use std::net::SocketAddr;
use std::time::Duration;
use twinsite_controller::{PathFault, PathQuality, PathView};
use twinsite_floating_ip::ClientPath;
use twinsite_model::BootTime;

/// Time for which the probe target must fail. It is longer than one lost probe.
const TARGET_SILENCE: Duration = Duration::from_millis(1_500);

/// The history of one address's path.
#[derive(Debug, Default)]
pub(super) struct OwnPath {
    /// Whether the host has had a working route. Only then is its absence certain to be a fault.
    had_route: bool,
    target_fails_since: Option<BootTime>,
}

impl OwnPath {
    pub(super) fn judge(
        &mut self,
        local: ClientPath,
        target: Option<(SocketAddr, PathQuality)>,
        now: BootTime,
    ) -> PathView {
        self.had_route |= local == ClientPath::Good;
        let fails = target.is_some_and(|(_, quality)| {
            !matches!(quality, PathQuality::Good | PathQuality::Unsteady)
        });
        self.target_fails_since = fails.then(|| self.target_fails_since.unwrap_or(now));

        let broken = |fault, why| PathView::Broken { fault, why };
        match (local, self.silent_target(target, now)) {
            (ClientPath::NoCarrier(why), _) => broken(PathFault::NoCarrier, why),
            (ClientPath::NoRoute(why), _) if self.had_route => broken(PathFault::LostRoute, why),
            (ClientPath::GatewaySilent(why), _) if self.had_route => {
                broken(PathFault::GatewaySilent, why)
            }
            (ClientPath::NoRoute(why) | ClientPath::GatewaySilent(why), _) => {
                broken(PathFault::NoRoute, why)
            }
            (_, Some(why)) => broken(PathFault::TargetSilent, why),
            (ClientPath::Good, None) => PathView::Good,
            (ClientPath::Unknown, None) => PathView::Unknown,
        }
    }

    /// Returns the line for a probe target that has been failing for a while.
    pub(super) fn silent_target(
        &self,
        target: Option<(SocketAddr, PathQuality)>,
        now: BootTime,
    ) -> Option<String> {
        let (address, _) = target?;
        (now.since(self.target_fails_since?) >= TARGET_SILENCE).then(|| {
            format!(
                "the probe target {address} does not respond: check this host's uplink, then \
                 the target"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(view: PathView) -> Option<PathFault> {
        if let PathView::Broken { fault, .. } = view {
            Some(fault)
        } else {
            None
        }
    }

    #[test]
    fn only_a_route_that_worked_can_be_lost() {
        let mut path = OwnPath::default();
        let now = BootTime::default();
        let faults = |path: &mut OwnPath| {
            [ClientPath::NoRoute, ClientPath::GatewaySilent]
                .map(|local| fault(path.judge(local(String::new()), None, now)))
        };
        assert_eq!(faults(&mut path), [Some(PathFault::NoRoute); 2]);
        assert_eq!(path.judge(ClientPath::Good, None, now), PathView::Good);
        assert_eq!(
            faults(&mut path),
            [Some(PathFault::LostRoute), Some(PathFault::GatewaySilent)]
        );
    }

    #[test]
    fn one_lost_probe_of_the_target_is_no_fault() {
        let mut path = OwnPath::default();
        let began = BootTime::default();
        let mut judge = |quality, seconds| {
            let target = Some(("192.0.2.1:443".parse().unwrap(), quality));
            fault(path.judge(
                ClientPath::Good,
                target,
                began + Duration::from_secs(seconds),
            ))
        };
        assert_eq!(
            [
                judge(PathQuality::Unknown, 0),
                judge(PathQuality::Unknown, 1),
                judge(PathQuality::Good, 2)
            ],
            [None; 3]
        );

        assert_eq!(
            [
                judge(PathQuality::Unknown, 3),
                judge(PathQuality::Unknown, 5)
            ],
            [None, Some(PathFault::TargetSilent)]
        );
    }
}
