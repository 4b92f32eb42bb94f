//! The wording of alarms, for notifications and the API.

use crate::{Alarm, Drift, FaultKind, Obstacle};
use twinsite_model::{FloatingIpName, NodeId};

/// Returns the name of a node.
pub type NodeNameLookup<'a> = &'a dyn Fn(NodeId) -> String;

/// Returns what an alarm means for users. No text says that users are served, because one alarm
/// cannot show that. Only the headline, which summarises the whole cluster, may say so.
pub const fn consequence(alarm: &Alarm) -> &'static str {
    match alarm {
        Alarm::RedundancyLost { .. } => "Without a majority of the voters, no node takes over.",
        Alarm::NoStandby { .. } => "The service stops if the present owner fails.",
        Alarm::NotServed { .. } => "Users cannot reach the service at this address.",
        Alarm::BreakerOpen { .. } => {
            "An address stays at an unhealthy site. An owner that serves nobody is still replaced."
        }
        Alarm::NotVerified { .. } => "Users may not reach the service.",
        Alarm::MoveFailed { .. } => "A failover to that node may serve nobody.",
        Alarm::Drift {
            what: Drift::OutsideSilent | Drift::PortSilent { .. },
            ..
        } => "Users outside probably get no response.",
        Alarm::Drift {
            what: Drift::OutsideLossy,
            ..
        } => "Pages may load slowly, or not at all.",
        Alarm::Drift { .. } => "Users may reach the wrong node, or get no media.",
        Alarm::AddressConflict { .. } => "Some users reach a foreign host instead of the service.",
        Alarm::FailoverPending { .. } => {
            "Users still reach the former owner, or no node if it is down."
        }
        Alarm::ProviderUnable { .. } => {
            "A failover needs one node whose calls to the provider work."
        }
        Alarm::NodeUnable { .. } => "That node is no standby for the address.",
        Alarm::NodeDegraded {
            kind: FaultKind::Probes,
            ..
        } => "Some users may be blocked too, and the cluster may miss a fault.",
        Alarm::NodeDegraded {
            kind: FaultKind::Overload,
            ..
        } => "The clients that use the most are rejected first.",
        Alarm::NodeDegraded {
            kind: FaultKind::Relay,
            ..
        } => {
            "A planned move to or from that node may stall clients for seconds, unless it has \
             `--close`."
        }
        Alarm::NodeDegraded {
            kind: FaultKind::Disk | FaultKind::Distance,
            ..
        } => "A failover cannot rely on that node.",
        Alarm::NodeDegraded {
            kind: FaultKind::DiskSpace,
            ..
        } => "With a full disk, that node may stop.",
        Alarm::NodeDegraded {
            kind: FaultKind::Firewall,
            ..
        } => "That host may shut clients or nodes out, or leave an internal port open.",
        Alarm::NodeDegraded {
            kind: FaultKind::Timing,
            ..
        } => "A short stall can cause a needless failover, and clients then reconnect.",
        Alarm::NodeDegraded {
            kind: FaultKind::RedisEndpoint,
            ..
        } => "The programs on that host cannot use Redis.",
        Alarm::NodeDegraded {
            kind: FaultKind::Part,
            ..
        } => "The clients of that node may fail, now or after a failover.",
        Alarm::NodeDegraded { .. } => {
            "That node may fail some clients, and is the last choice in a failover."
        }
        Alarm::RequestsFail { .. } => "Users get errors, or no response.",
        Alarm::RedisImpaired { .. } => "Logins and other changes of sessions may fail.",
        Alarm::MediaLost { .. } => "Participants on those instances have no audio or video.",
        Alarm::EntranceClosed { .. } => "Clients must use the first entrance.",
        Alarm::SiteUnhealthy { .. } => "An unhealthy upstream gets no new clients.",
        Alarm::RouteDown { .. } | Alarm::TcpRouteDown { .. } => {
            "The clients of that route are not served."
        }
        Alarm::ProgramFails { .. } => "The clients of that program may not be served.",
        Alarm::RedisMissing => "Users cannot log in, and requests that need a session fail.",
        Alarm::CertificateNotRenewed { .. } => {
            "Browsers reject the service without a valid certificate."
        }
        Alarm::CertificateEnds { .. } => {
            "After that day, the nodes reject each other and the cluster stops."
        }
        Alarm::RedisAlone { .. } => "All users would have to log in again.",
    }
}

/// Returns an alarm's one-line summary and its remedy.
pub fn describe_alarm(alarm: &Alarm, name: NodeNameLookup<'_>) -> (String, &'static str) {
    match alarm {
        Alarm::RedundancyLost { missing, tolerated } => {
            let missing: Vec<_> = missing.iter().map(|node| name(*node)).collect();
            (
                format!("{} missing; {}", missing.join(", "), tolerance(*tolerated)),
                "Restore the missing nodes first: check the power and network of their hosts, \
                 and then `systemctl status twinsite-node` there.",
            )
        }
        Alarm::NoStandby { ip } => (
            format!("No standby can take over {ip}"),
            "`twinsite explain` lists why.",
        ),
        Alarm::NotServed { ip, obstacle } => not_served(ip, obstacle, name),
        Alarm::BreakerOpen { .. } => (
            "Too many automatic failovers: an address stays with an owner that still serves some \
             clients"
                .to_owned(),
            "Find the cause, then run `twinsite breaker reset` or wait.",
        ),
        Alarm::NotVerified { ip, .. } => (
            format!("{ip} has not responded to external probes since its last move"),
            "See the line `outside` in `twinsite status`.",
        ),
        Alarm::MoveFailed {
            ip,
            node,
            why,
            is_rehearsal: true,
        } => (
            format!(
                "The rehearsal of a failover of {ip} to {} failed: {why}",
                name(*node)
            ),
            "Repair the cause, and run `twinsite rehearse`.",
        ),
        Alarm::MoveFailed { ip, node, why, .. } => (
            format!("The last move of {ip} to {} failed: {why}", name(*node)),
            "Repair the cause. A verified move to that node then ends this warning, and so does \
             `twinsite breaker reset`.",
        ),
        Alarm::Drift { ip, what } => (
            drift(ip, what, name),
            "See the `DIFFERS` lines in `twinsite status`.",
        ),
        Alarm::AddressConflict { ip, hardware } => (
            format!("A host that is no node answers for {ip}: {hardware}"),
            "Remove the address from that host.",
        ),
        Alarm::FailoverPending { ip } => (
            format!("The provider does not route {ip} to its owner yet"),
            "See the line `PENDING` in `twinsite status` for the reason.",
        ),
        Alarm::ProviderUnable { ip, node } => (
            format!("{} cannot move {ip} at its provider", name(*node)),
            "See the line `PROVIDER` in `twinsite status` for the reason and the remedy.",
        ),
        Alarm::NodeUnable { ip, node, why } => (
            format!("{} could not serve {ip}: {why}", name(*node)),
            "Repair that. `twinsite explain` shows each candidate.",
        ),
        Alarm::NodeDegraded { node, why, .. } => (
            format!("{} has a fault: {why}", name(*node)),
            "`twinsite check --all` lists the faults of each host.",
        ),
        Alarm::RequestsFail { node, why } => (
            format!("Requests through {} fail: {why}", name(*node)),
            "Read the upstream's log. `twinsite upstream drain NAME` sends new clients to the \
             others.",
        ),
        Alarm::RedisImpaired { node, why } => (
            format!("The Redis beside {} has a fault: {why}", name(*node)),
            "`twinsite redis show` lists the servers.",
        ),
        Alarm::MediaLost { ip, upstreams } => (
            format!(
                "Media through {ip} does not reach {} meeting instances",
                upstreams.len()
            ),
            "The line `media` in `twinsite status` lists them.",
        ),
        Alarm::EntranceClosed { ip, why, is_manual } => (
            format!("The entrance {ip} is closed: {why}"),
            if *is_manual {
                "`twinsite switchover --return` opens it."
            } else {
                "Repair that fault. The entrance then opens automatically."
            },
        ),
        Alarm::RouteDown { route } => (
            format!("The route {route} fails for every client"),
            "`twinsite upstream list` shows the evidence.",
        ),
        Alarm::TcpRouteDown { route } => (
            format!("The TCP route {route} has no usable upstream"),
            "`twinsite upstream list` shows the evidence.",
        ),
        Alarm::ProgramFails { node, why } => (
            format!("The program on the owner {} fails: {why}", name(*node)),
            "Repair it on that host. The address moves if the program works on another one.",
        ),
        Alarm::SiteUnhealthy { site } => (
            format!("No upstream at {site} is healthy"),
            "`twinsite upstream list` shows the evidence.",
        ),
        Alarm::RedisMissing => (
            "No Redis is usable".to_owned(),
            "Start a server. For the managed Redis, `twinsite redis show` lists the reachable ones.",
        ),
        Alarm::CertificateNotRenewed { hosts, expires } => (
            match expires {
                Some(expires) => {
                    format!(
                        "The certificate for {hosts} is not being renewed, and expires at {expires}"
                    )
                }
                None => format!("The cluster gets no certificate for {hosts}"),
            },
            "`twinsite certificate list` shows the error. Remove its cause, then run `twinsite \
             certificate renew`.",
        ),
        Alarm::CertificateEnds { day } => (
            format!(
                "Certificates of the cluster expire on {}",
                day.to_string().split('T').next().unwrap_or_default()
            ),
            "Run `twinsite credentials renew` on the host that has the cluster's folder.",
        ),
        Alarm::RedisAlone { node } => (
            format!(
                "The local Redis of {} has no replica: its data is lost if it fails",
                name(*node)
            ),
            "See `twinsite redis show`, and start the other server.",
        ),
    }
}

pub(super) fn tolerance(tolerated: u32) -> String {
    match tolerated {
        0 => "no further failure is tolerated".to_owned(),
        1 => "one more failure is tolerated".to_owned(),
        more => format!("{more} more failures are tolerated"),
    }
}

fn not_served(
    ip: &FloatingIpName,
    obstacle: &Obstacle,
    name: NodeNameLookup<'_>,
) -> (String, &'static str) {
    match obstacle {
        Obstacle::Paused => (
            format!("{ip} has no running owner, and automatic moves are paused"),
            "`twinsite resume` lets another node take over.",
        ),
        Obstacle::Policy => (
            format!("{ip} has no running owner, and the policy allows only manual failovers"),
            "`twinsite failover` moves it.",
        ),
        Obstacle::OwnerBroken { node, why } => (
            format!("{} owns {ip} and cannot serve it: {why}", name(*node)),
            "Repair that. `twinsite explain` shows whether another node can take over.",
        ),
        Obstacle::NoCandidate => (
            format!("{ip} has no running owner, and no node can take over"),
            "`twinsite explain` lists why.",
        ),
        Obstacle::OwnersFailed {
            applied: Some(revision),
        } => (
            format!("No node has served {ip} since specification revision {revision} was applied"),
            "`twinsite spec rollback` reverts the change. `twinsite explain` lists the failures.",
        ),
        Obstacle::OwnersFailed { applied: None } => (
            format!("Every assigned node failed to serve {ip}"),
            "`twinsite explain` lists why. The nodes are tried again.",
        ),
    }
}

fn drift(ip: &FloatingIpName, what: &Drift, name: NodeNameLookup<'_>) -> String {
    match what {
        Drift::OwnerDoesNotHold { owner } => {
            format!("{} owns {ip} and does not hold it", name(*owner))
        }
        Drift::HeldByOther { node, .. } => {
            format!("{} holds {ip} and does not own it", name(*node))
        }
        Drift::OutsideSeesOther { node, .. } => {
            format!("External probes show that {} responds at {ip}", name(*node))
        }
        Drift::OutsideSilent => format!("{ip} does not respond to external probes"),
        Drift::PortSilent { port } => {
            format!("Port {port} of {ip} does not respond to external probes")
        }
        Drift::OutsideLossy => {
            format!("Many large probes of {ip} fail: look for packet loss or a wrong MTU")
        }
        Drift::AnnouncedDiffers { instances } => {
            format!("{instances} meeting instances announce a wrong address for media")
        }
    }
}
