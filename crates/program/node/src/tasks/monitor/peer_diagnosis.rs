//! Diagnoses whether the other nodes accept this one, and if not, why.
//!
//! An isolated node sees only that no peer responds. So it probes each peer in three ways:
//! * a ping checks that the cluster knows this node, and no later incarnation of it;
//! * the consensus handshake checks that its disk is the one that the peers know;
//! * if that fails, diagnostic TLS handshakes check clocks, certificates and the path's MTU.

use super::tls_probe::{TlsProbe, TlsProbeError};
use crate::peer::PeerError;
use crate::tasks::shared::NodeShared;
use futures_util::future::{join, join_all};
use std::time::Duration;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::grpc::GrpcTransport;
use twinsite_consensus::pb::{Blank, ExchangeRequest, exchange_request::Body};
use twinsite_consensus::{PeerRefusal, RefusalKind};
use twinsite_consensus::{
    RaftDestination, RaftTrafficClass, TokioRuntime, Transport, TransportError,
};
use twinsite_model::WallTime;
use twinsite_model::dial::DialMap;
use twinsite_model::spec::NodeSpec;
use twinsite_node_config::certificate_status::{CertificateProblem, CertificateStatus, day};
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::live_credentials::CredentialFiles;

/// Timeout for each probe step.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of nodes probed in one round. This many are representative of all.
const PROBED_NODES_MAX: usize = 8;
/// Reason for a node whose incarnation is older than the one that the cluster has recorded.
pub(super) const RESTORED: &str = "the data directory is an old copy, such as a backup, so the cluster \
    ignores this node: stop it, move the directory away, and give the host a new id with \
    `twinsite members replace`";

/// Result of probing another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PeerProbeResult {
    /// The peer accepts this node.
    Accepted,
    /// The peer rejects this node, for this reason.
    Refused(PeerRefusal),
    /// The leader knows a later incarnation of this node. The node cannot learn that from the log,
    /// because a leader does not send entries again that the later incarnation has acknowledged.
    Superseded,
    /// The peer has another history. Either node may be the wrong one.
    OtherHistory,
    /// No TLS connection could be established.
    NoConnection(TlsProbeError),
}

/// Returns why this node cannot take part, or why no peer accepts it. `None` means that at least
/// one peer accepts it and none rejects it, or that it has no peers.
///
/// Reloads the certificate on each call, because it may have been the cause and may have been
/// replaced since.
pub(crate) async fn problem(shared: &NodeShared, loaded: &HostConfig) -> Option<String> {
    // A renewal may have stored a newer certificate than the configured one.
    let credentials = match CredentialFiles::of(&loaded.node).newest(TokioRuntime::wall_now()) {
        Ok(credentials) => credentials,
        Err(error) => return Some(error.to_string()),
    };

    let cluster = &loaded.spec.cluster;
    let dial = &loaded.node.dial;
    // Like the consensus connections, the probes reject a removed node or a withdrawn certificate.
    // Unusable credentials give `None`, and the transport then connects without TLS.
    let tls = credentials
        .peer_tls()
        .ok()
        .map(|tls| tls.checking(shared.node.raft.membership_check().clone()));
    let prober = PeerProber {
        handshake: TlsProbe::new(&credentials, cluster).ok(),
        transport: GrpcTransport::new(cluster.clone(), dial.clone(), tls),
        dial,
    };

    let state = shared.node.raft.state();
    // Until the replicated state has a specification, this host's files name the peers.
    let spec = state.spec.as_deref().unwrap_or(&loaded.spec);
    let leader = shared.node.raft.status().borrow().leader;
    let mut others: Vec<_> = spec
        .nodes
        .iter()
        .filter(|node| node.id != shared.node.me)
        .collect();

    // Probe the leader first, because it knows every member.
    others.sort_by_key(|node| Some(node.id) != leader);
    let probes = others
        .into_iter()
        .take(PROBED_NODES_MAX)
        .map(async |node| (node, prober.probe(shared, node).await));

    let answers = join_all(probes).await;
    let now = TokioRuntime::wall_now();

    let certificate_problem = match CertificateStatus::of(&credentials) {
        Ok(status) => status.problem(cluster, shared.node.me, now),
        Err(problem) => Some(problem),
    };
    let certificate_problem = certificate_problem.map(|problem| match problem {
        // A valid certificate also looks expired to a clock that is far ahead, so name the date.
        CertificateProblem::Ended(_) => {
            format!("{problem}; the clock of this host is at {}", day(now))
        }
        _ => problem.to_string(),
    });
    reason(shared.name.as_str(), &answers, certificate_problem, now)
}

/// The clients used to probe peers.
struct PeerProber<'a> {
    /// The client of the TLS step; `None` if the credentials are unusable, which skips that step.
    handshake: Option<TlsProbe>,
    transport: GrpcTransport,
    dial: &'a DialMap,
}

impl PeerProber<'_> {
    /// Probes one peer, and returns the most basic problem.
    async fn probe(&self, shared: &NodeShared, node: &NodeSpec) -> PeerProbeResult {
        // The greeting is empty. The peer checks the disk and the history that the header names.
        let greeting = ExchangeRequest {
            header: Some(shared.node.raft.header(node.id)),
            body: Some(Body::Greeting(Blank {})),
        };
        let to = RaftDestination {
            node: node.id,
            address: node.peer.to_string(),
        };
        let (echoed, greeted) = join(
            shared.node.peers.echo(node.id, 0, TIMEOUT),
            self.transport
                .exchange(&to, RaftTrafficClass::Urgent, greeting, TIMEOUT),
        )
        .await;

        // The greeting has a new connection, so its success proves TLS. The diagnostic handshakes
        // are many, and would pause the clients of a small host after every start.
        if greeted.is_err()
            && let Some(handshake) = &self.handshake
            && let Err(mismatch) = handshake.probe(self.dial.resolve(node.peer), TIMEOUT).await
        {
            return PeerProbeResult::NoConnection(mismatch);
        }

        // Only a refusal counts here. The greeting detects a peer that does not respond.
        let recorded_incarnation = match echoed {
            Ok(answer) => answer.caller_incarnation,
            Err(PeerError::Refused { why, .. }) => return PeerProbeResult::Refused(why),
            Err(_) => None,
        };

        // Another peer may be left over from before a `restore`, which counts incarnations anew.
        let is_leader = shared.node.raft.status().borrow().leader == Some(node.id);
        let is_superseded = is_leader && recorded_incarnation > Some(shared.node.incarnation);

        match greeted {
            Err(TransportError::Refused(why)) => PeerProbeResult::Refused(why),
            // A timeout is inconclusive, so the node is probed again later.
            Err(error @ (TransportError::Unreachable(_) | TransportError::TimedOut)) => {
                PeerProbeResult::NoConnection(TlsProbeError::Unreachable(error.to_string()))
            }
            // A peer with another history responds without a body.
            Ok(response) if response.body.is_none() => PeerProbeResult::OtherHistory,
            Ok(_) if is_superseded => PeerProbeResult::Superseded,
            // This includes a peer of a newer generation. That case needs no diagnosis, because
            // this node's consensus detects it and stops.
            _ => PeerProbeResult::Accepted,
        }
    }
}

/// Returns the most informative reason why the peers do not accept the node named `me`, as one line
/// with the remedy.
///
/// A refusal or a later incarnation at any peer comes first. Otherwise the result is `None`
/// if one peer accepts this node, or if there are no peers.
fn reason(
    me: &str,
    answers: &[(&NodeSpec, PeerProbeResult)],
    certificate_problem: Option<String>,
    now: WallTime,
) -> Option<String> {
    let refused = answers.iter().find_map(|(node, answer)| match answer {
        PeerProbeResult::Refused(why) => Some(refused(me, node.name.as_str(), why)),
        PeerProbeResult::Superseded => Some(RESTORED.to_owned()),
        _ => None,
    });
    if let Some(refused) = refused {
        return Some(refused);
    }

    let is_accepted = answers
        .iter()
        .any(|(_, answer)| *answer == PeerProbeResult::Accepted);
    if answers.is_empty() || is_accepted {
        return None;
    }

    if let Some((node, _)) = answers
        .iter()
        .find(|(_, answer)| *answer == PeerProbeResult::OtherHistory)
    {
        return Some(format!(
            "{} has another history than this node, because the cluster was founded twice: \
             either may have the only real history, so delete no data; choose one, and give the \
             other a new node id with `twinsite members replace`",
            node.name
        ));
    }

    // A bad certificate of this node explains all failed handshakes.
    if certificate_problem.is_some() {
        return certificate_problem;
    }

    let mismatches = answers.iter().filter_map(|(node, answer)| match answer {
        PeerProbeResult::NoConnection(mismatch) => Some((node, mismatch)),
        _ => None,
    });

    // A TLS error is more informative than an unreachable node.
    let is_unreachable = |error: &TlsProbeError| matches!(error, TlsProbeError::Unreachable(_));
    let (node, mismatch) = mismatches.min_by_key(|(_, mismatch)| is_unreachable(mismatch))?;
    if !is_unreachable(mismatch) {
        return Some(mismatch.describe(node.name.as_str(), now));
    }

    let each = answers.iter().filter_map(|(node, answer)| match answer {
        PeerProbeResult::NoConnection(TlsProbeError::Unreachable(why)) => {
            Some(format!("{} at {} ({why})", node.name, node.peer))
        }
        _ => None,
    });
    Some(format!(
        "no other node is reached: {}; `twinsite check --network` tests the network paths",
        each.collect::<Vec<_>>().join(", ")
    ))
}

/// Returns the remedy for a peer's refusal.
pub fn refused(me: &str, other: &str, why: &PeerRefusal) -> String {
    match why.kind {
        Some(RefusalKind::AnotherDisk) => another_disk(me, other),
        Some(RefusalKind::CertificateWithdrawn) => {
            format!(
                "this node's certificate was withdrawn, according to {other}: stop its \
                 services; if the host is sound, `twinsite credentials renew {me}` prints how to \
                 give it a new one"
            )
        }
        Some(RefusalKind::NodeRemoved) => {
            format!(
                "this node was removed from the cluster, according to {other}: stop its services, \
                 or move its data directory away and add this host under a new node id"
            )
        }
        Some(RefusalKind::NodeUnknown) => {
            format!(
                "the cluster does not know this node, according to {other}: add it with `twinsite \
                 members add`"
            )
        }
        None => format!("{other} refuses this node: {why}"),
    }
}

/// Returns the remedy for a node whose data directory was emptied or replaced.
pub fn another_disk(me: &str, other: &str) -> String {
    format!(
        "{other} knows this node with another disk, so this node has lost its Raft state: stop \
         it, move the data directory away, and give it a new node id with `twinsite members \
         replace {me}`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_consensus::MessageRejection;
    use twinsite_model::NodeId;

    fn nodes() -> Vec<NodeSpec> {
        let spec = include_str!("../../../../../../deploy/example/cluster.toml");
        twinsite_model::spec::from_toml(spec).unwrap().nodes
    }

    fn found(answers: &[PeerProbeResult], certificate_problem: Option<&str>) -> Option<String> {
        let nodes = nodes();
        let answers: Vec<_> = nodes.iter().skip(1).zip(answers.iter().cloned()).collect();
        reason(
            "gra-1",
            &answers,
            certificate_problem.map(str::to_owned),
            WallTime(86_400_000),
        )
    }

    fn unreachable() -> PeerProbeResult {
        PeerProbeResult::NoConnection(TlsProbeError::Unreachable("connection refused".to_owned()))
    }

    #[test]
    fn one_accepting_peer_suffices_unless_another_refuses() {
        assert_eq!(found(&[], None), None, "a node alone");
        assert_eq!(
            found(&[unreachable(), PeerProbeResult::Accepted], Some("ended")),
            None
        );

        let disk = after_the_wire(MessageRejection::OtherDisk(NodeId(1)).kind());
        let diagnosis = found(
            &[PeerProbeResult::Accepted, PeerProbeResult::Refused(disk)],
            None,
        )
        .unwrap();
        assert!(
            diagnosis.contains("another disk") && diagnosis.contains("members replace gra-1"),
            "{diagnosis}"
        );
    }

    #[test]
    fn another_history_counts_only_if_no_peer_accepts() {
        assert_eq!(
            found(
                &[PeerProbeResult::OtherHistory, PeerProbeResult::Accepted],
                None
            ),
            None
        );
        let diagnosis = found(&[PeerProbeResult::OtherHistory, unreachable()], None).unwrap();
        assert!(diagnosis.contains("founded twice"), "{diagnosis}");
    }

    fn after_the_wire(kind: Option<RefusalKind>) -> PeerRefusal {
        let status = tonic::Status::permission_denied("it was removed, in other words");
        let status = match kind {
            Some(kind) => kind.mark(status),
            None => status,
        };
        (&status).into()
    }

    #[test]
    fn the_kind_of_a_refusal_decides_its_remedy() {
        for (kind, remedy) in [
            (MessageRejection::Retired(NodeId(1)).kind(), "new node id"),
            (Some(RefusalKind::NodeUnknown), "`twinsite members add`"),
            (
                Some(RefusalKind::CertificateWithdrawn),
                "credentials renew gra-1",
            ),
            (None, "refuses this node: it was removed, in other words"),
        ] {
            let refused = PeerProbeResult::Refused(after_the_wire(kind));
            let diagnosis = found(&[refused], None).unwrap();
            assert!(diagnosis.contains(remedy), "{diagnosis}");
        }
    }

    #[test]
    fn a_specific_reason_beats_unreachability() {
        let diagnosis = found(&[unreachable(), unreachable()], None).unwrap();
        assert!(
            diagnosis.contains("no other node is reached")
                && diagnosis.contains("connection refused"),
            "{diagnosis}"
        );

        let clock = PeerProbeResult::NoConnection(TlsProbeError::TheirsBeginsLater);
        let diagnosis = found(&[unreachable(), clock.clone()], None).unwrap();
        assert!(
            diagnosis.contains("1970-01-02") && diagnosis.contains("set the clock"),
            "{diagnosis}"
        );
        assert_eq!(
            found(&[unreachable(), clock], Some("it has ended")).unwrap(),
            "it has ended"
        );
    }
}
