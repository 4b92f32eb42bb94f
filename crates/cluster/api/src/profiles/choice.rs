//! Decides whether a cluster should use a faster profile. `deploy` asks at the founding, and
//! `status` after a week.

use super::{highest_loss, longest_round_trip, shortfall, slowest_commit};
use crate::v1;
use std::time::Duration;
use twinsite_model::spec::{ProviderKind, TimingOverrides};
use twinsite_model::{ClusterSpec, NodeId, Profile, Timing};

/// Time in which the rare stalls of a network or a host show.
pub const WEEK: Duration = Duration::from_hours(7 * 24);

/// What the operator has said about virtual machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guests {
    MayBePaused,
    NeverPaused,
}

/// The profile for a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProfileChoice {
    pub profile: Profile,
    /// One line.
    pub reason: String,
}

/// Chooses between `region` and `wan`, by the response to `measure_timing`. A few seconds cannot
/// show that `lan` is safe.
pub fn choose(spec: &ClusterSpec, checks: &[v1::HostCheck], guests: Guests) -> ProfileChoice {
    let is_measured = |margins: &v1::TimingMargins| margins.lost_share.is_some();
    let obstacle = address_obstacle(spec)
        .or_else(|| unmeasured_host(checks, is_measured))
        .or_else(|| host_obstacle(spec, checks, guests))
        .or_else(|| Some(shortfall(Profile::Region, checks)?.1));
    if let Some(reason) = obstacle {
        let profile = Profile::Wan;
        return ProfileChoice { profile, reason };
    }

    let [round_trip, commit] = [longest_round_trip(checks), slowest_commit(checks)]
        .map(|worst| worst.unwrap_or_default().0.as_secs_f64() * 1e3);
    let lost = highest_loss(checks).unwrap_or_default().0 * 100.0;
    ProfileChoice {
        profile: Profile::Region,
        reason: format!(
            "a round trip takes up to {round_trip:.1} ms, a commit {commit:.1} ms, and {lost:.1} % \
             of the pings are lost"
        ),
    }
}

/// Returns the lines for `status` that report no fault.
pub(crate) fn notes(spec: &ClusterSpec, checks: &[v1::HostCheck]) -> Vec<String> {
    let fences = checks.iter().filter(|it| it.removable_fence).map(|host| {
        format!(
            "{}: `nft flush ruleset` can unblock the floating IP of a frozen node; Linux 5.13 or \
             later prevents that",
            host.node_name
        )
    });

    let advice = faster_profile(spec, checks).map(|profile| {
        let seconds = Timing::of(profile).wait().as_secs_f64();
        format!(
            "the last week shows that `{profile}` fits; `twinsite spec profile {profile}` shortens \
             a failover to {seconds:.1} s"
        )
    });
    fences.chain(advice).collect()
}

/// Returns the fastest profile that has fitted for a week, if it is faster than the present one.
fn faster_profile(spec: &ClusterSpec, checks: &[v1::HostCheck]) -> Option<Profile> {
    let covers_week =
        |margins: &v1::TimingMargins| Duration::from_millis(margins.observed_ms) >= WEEK;
    let obstacle = address_obstacle(spec)
        .or_else(|| unmeasured_host(checks, covers_week))
        .or_else(|| host_obstacle(spec, checks, Guests::MayBePaused));
    if obstacle.is_some() {
        return None;
    }

    let mut faster = Profile::ALL
        .into_iter()
        .take_while(|it| *it != spec.profile);
    faster.find(|profile| shortfall(*profile, checks).is_none())
}

/// Returns the reason why a faster profile would not shorten this cluster's failovers.
fn address_obstacle(spec: &ClusterSpec) -> Option<String> {
    if spec.timing != TimingOverrides::default() {
        return Some("`[timing]` sets its own values".to_owned());
    }
    if let Some(ip) = spec.service_ips().find(|ip| ip.reach().needs_calls()) {
        let name = &ip.name;
        return Some(format!(
            "a provider moves `{name}`, which takes longer than a lease"
        ));
    }

    let is_shared = spec
        .service_ips()
        .any(|ip| ip.provider == ProviderKind::Netlink);
    (!is_shared).then(|| "no floating IP is on a shared network".to_owned())
}

fn unmeasured_host(
    checks: &[v1::HostCheck],
    is_enough: impl Fn(&v1::TimingMargins) -> bool,
) -> Option<String> {
    let lacks_margins = |host: &&v1::HostCheck| !host.margins.as_ref().is_some_and(&is_enough);
    let host = checks.iter().find(lacks_margins)?;
    Some(format!("{} has sent no measurements", host.node_name))
}

/// Returns the reason why a short lease would be a risk on a host that may own an address.
fn host_obstacle(spec: &ClusterSpec, checks: &[v1::HostCheck], guests: Guests) -> Option<String> {
    let may_own = |host: &&v1::HostCheck| {
        let node = spec.node(NodeId(host.node));
        node.is_some_and(|node| node.kind.may_own())
    };

    checks.iter().filter(may_own).find_map(|host| {
        let name = &host.node_name;
        let is_guest = host.margins.as_ref().is_some_and(|it| it.virtual_machine);
        if host.removable_fence {
            Some(format!("the kernel of {name} is older than Linux 5.13"))
        } else if is_guest && guests == Guests::MayBePaused {
            Some(format!(
                "a hypervisor may pause {name}, and a snapshot would then cause a failover"
            ))
        } else {
            None
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut ClusterSpec, &mut [v1::HostCheck]);

    /// Returns a cluster on a shared network whose hosts are 10 ms apart, after a quiet week.
    fn near_cluster(change: Change) -> (ClusterSpec, Vec<v1::HostCheck>) {
        let example = include_str!("../../../../../deploy/example/cluster.toml");
        let mut spec = twinsite_model::spec::from_toml(example).unwrap();
        let check = |node: &twinsite_model::spec::NodeSpec| v1::HostCheck {
            node: node.id.0,
            node_name: node.name.to_string(),
            margins: Some(v1::TimingMargins {
                observed_ms: WEEK.as_millis() as u64,
                farthest_voter: "wit-1".to_owned(),
                round_trip_ms: 10.0,
                commit_ms: 2.0,
                longest_stall_ms: 40,
                lost_share: Some(0.005),
                ..v1::TimingMargins::default()
            }),
            ..v1::HostCheck::default()
        };

        let mut checks: Vec<_> = spec.nodes.iter().map(check).collect();
        change(&mut spec, &mut checks);
        (spec, checks)
    }

    fn margins(check: &mut v1::HostCheck) -> &mut v1::TimingMargins {
        check.margins.as_mut().unwrap()
    }

    #[test]
    fn near_hosts_get_region_even_with_a_virtual_witness() {
        let (spec, checks) = near_cluster(|_, checks| {
            margins(checks.last_mut().unwrap()).virtual_machine = true;
        });

        let choice = choose(&spec, &checks, Guests::MayBePaused);
        assert_eq!(choice.profile, Profile::Region, "{}", choice.reason);
        assert_eq!(
            notes(&spec, &checks),
            [
                "the last week shows that `region` fits; `twinsite spec profile region` shortens a \
              failover to 0.9 s"
            ]
        );
    }

    #[test]
    fn each_obstacle_keeps_wan_and_prevents_the_advice() {
        let obstacles: [(Change, &str); 8] = [
            (
                |_, all| margins(&mut all[0]).round_trip_ms = 60.0,
                "takes 60.0 ms",
            ),
            (
                |_, all| margins(&mut all[0]).commit_ms = 40.0,
                "the disk of gra-1",
            ),
            (
                |_, all| margins(&mut all[0]).lost_share = Some(0.05),
                "loses 5.0 %",
            ),
            (
                |_, all| margins(&mut all[0]).longest_stall_ms = 9_000,
                "took 9000 ms",
            ),
            (
                |_, all| margins(&mut all[0]).virtual_machine = true,
                "may pause gra-1",
            ),
            (|_, all| all[0].removable_fence = true, "Linux 5.13"),
            (|_, all| all[0].margins = None, "no measurements"),
            (|spec, _| spec.timing.drift_ppm = Some(2_000), "[timing]"),
        ];

        for (change, reason) in obstacles {
            let (spec, checks) = near_cluster(change);
            let choice = choose(&spec, &checks, Guests::MayBePaused);
            assert_eq!(choice.profile, Profile::Wan, "{reason}");
            assert!(choice.reason.contains(reason), "{}", choice.reason);
            assert_eq!(faster_profile(&spec, &checks), None, "{reason}");
        }
    }

    #[test]
    fn guests_that_are_never_paused_get_region() {
        let (spec, checks) = near_cluster(|_, all| margins(&mut all[0]).virtual_machine = true);
        assert_eq!(
            choose(&spec, &checks, Guests::NeverPaused).profile,
            Profile::Region
        );
    }

    #[test]
    fn the_advice_needs_a_whole_week_and_a_gain() {
        let reasons: [Change; 2] = [
            |_, all| margins(&mut all[1]).observed_ms -= 1,
            |spec, _| spec.profile = Profile::Region,
        ];
        for change in reasons {
            let (spec, checks) = near_cluster(change);
            assert_eq!(notes(&spec, &checks), [""; 0]);
        }
    }

    #[test]
    fn an_old_kernel_gets_a_note() {
        let (spec, checks) = near_cluster(|_, all| all[0].removable_fence = true);
        assert!(notes(&spec, &checks)[0].starts_with("gra-1: `nft flush ruleset`"));
    }
}
