//! Converts the reported paths and faults to and from protobuf. A newer node may send names that
//! this version does not know.
//!
//! `last_routed_clients` counts only the clients from outside the host's networks, which prove that
//! the way through the router works.

use super::pb;
use super::wire::{LIST_MAX, MalformedMessage, bounded};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_controller::report::WayView;
use twinsite_controller::{
    FaultKind, FloatingIpView, NodeFaults, ObserverView, PathFault, PathQuality, PathView,
};
use twinsite_model::NodeId;

const GOOD: &str = "good";

pub(super) fn faults_to_pb<M: FromIterator<(String, String)>>(faults: NodeFaults) -> M {
    faults
        .into_iter()
        .map(|(kind, why)| (kind.as_str().to_owned(), why))
        .collect()
}

pub(super) fn faults(message: impl IntoIterator<Item = (String, String)>) -> NodeFaults {
    let kind = |name: &str| {
        FaultKind::ALL
            .into_iter()
            .find(|kind| kind.as_str() == name)
    };
    message
        .into_iter()
        .filter_map(|(name, why)| Some((kind(&name)?, bounded(&why))))
        .collect()
}

/// Converts a node's observations of the paths to one floating IP: its own path to clients, and its
/// probes of the address and of the other candidates.
pub(super) fn paths_to_pb(view: &FloatingIpView) -> pb::ReportedPaths {
    let (own, why) = match &view.path {
        PathView::Unknown => ("", ""),
        PathView::Good => (GOOD, ""),
        PathView::Broken { fault, why } => (fault.as_str(), why.as_str()),
    };

    let ObserverView {
        beyond_router,
        has_reached,
        quality,
        candidates,
        candidate_ports,
        private_ports,
        ports,
        silent_for,
    } = &view.observer;
    let probed = |candidate, port: u16, quality: PathQuality| pb::ProbedPort {
        candidate,
        port: port.into(),
        quality: quality.as_str().to_owned(),
    };

    // One list carries all probed ports. An entry without a candidate is about the address itself.
    let of_candidates = candidate_ports
        .iter()
        .map(|((node, port), it)| probed(Some(node.0), *port, *it));
    pb::ReportedPaths {
        own: own.to_owned(),
        why: why.to_owned(),
        exchanges_frames: view.way.exchanges_frames,
        detours: view.way.detours.iter().map(|node| node.0).collect(),
        stalled_handshakes: view.way.has_stalled_handshakes,
        beyond_router: *beyond_router,
        has_reached: *has_reached,
        quality: quality.as_str().to_owned(),
        candidates: candidates
            .iter()
            .map(|(node, quality)| (node.0, quality.as_str().to_owned()))
            .collect(),
        last_routed_clients: clients_to_pb(&view.last_routed_clients),
        last_traffic: clients_to_pb(&view.last_traffic),
        ports: ports
            .iter()
            .map(|(port, it)| probed(None, *port, *it))
            .chain(of_candidates)
            .collect(),
        private_ports: private_ports
            .iter()
            .map(|((node, port), it)| probed(Some(node.0), *port, *it))
            .collect(),
        silent_for_ms: silent_for.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
    }
}

/// Adds the reported paths to a view. An unknown name of
/// a fault or quality becomes `Unknown`. An invalid port or too many probe results are an error.
pub(super) fn with_paths(
    view: FloatingIpView,
    message: Option<pb::ReportedPaths>,
) -> Result<FloatingIpView, MalformedMessage> {
    let message = message.unwrap_or_default();
    let lengths = [
        message.candidates.len(),
        message.ports.len(),
        message.private_ports.len(),
        message.detours.len(),
    ];
    if lengths.iter().any(|length| *length > LIST_MAX) {
        return Err(MalformedMessage("a list is too long"));
    }

    let path = match PathFault::ALL
        .into_iter()
        .find(|fault| fault.as_str() == message.own)
    {
        Some(fault) => PathView::Broken {
            fault,
            why: bounded(&message.why),
        },
        None if message.own == GOOD => PathView::Good,
        None => PathView::Unknown,
    };

    let quality = |name: &str| {
        PathQuality::ALL
            .into_iter()
            .find(|quality| quality.as_str() == name)
            .unwrap_or_default()
    };

    let mut observer = ObserverView {
        beyond_router: message.beyond_router,
        has_reached: message.has_reached,
        quality: quality(&message.quality),
        candidates: message
            .candidates
            .iter()
            .map(|(node, name)| (NodeId(*node), quality(name)))
            .collect(),
        silent_for: message.silent_for_ms.map(Duration::from_millis),
        ..ObserverView::default()
    };

    for probed in &message.ports {
        let port = port_number(probed.port)?;
        let result = quality(&probed.quality);
        match probed.candidate {
            Some(node) => observer
                .candidate_ports
                .insert((NodeId(node), port), result),
            None => observer.ports.insert(port, result),
        };
    }

    for probed in &message.private_ports {
        let node = probed
            .candidate
            .ok_or(MalformedMessage("a private port has no node"))?;
        let target = (NodeId(node), port_number(probed.port)?);
        observer
            .private_ports
            .insert(target, quality(&probed.quality));
    }

    let last_routed_clients = clients(&message.last_routed_clients)?;
    let last_traffic = clients(&message.last_traffic)?;
    Ok(FloatingIpView {
        way: WayView {
            exchanges_frames: message.exchanges_frames,
            detours: message.detours.iter().copied().map(NodeId).collect(),
            has_stalled_handshakes: message.stalled_handshakes,
        },
        last_routed_clients,
        last_traffic,
        path,
        observer,
        ..view
    })
}

pub(super) fn clients_to_pb(ages: &BTreeMap<u16, Duration>) -> Vec<pb::LastClient> {
    let client = |(port, age): (&u16, &Duration)| pb::LastClient {
        port: (*port).into(),
        age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
    };
    ages.iter().map(client).collect()
}

pub(super) fn clients(
    message: &[pb::LastClient],
) -> Result<BTreeMap<u16, Duration>, MalformedMessage> {
    message
        .iter()
        .map(|client| {
            Ok((
                port_number(client.port)?,
                Duration::from_millis(client.age_ms),
            ))
        })
        .collect()
}

pub(super) fn port_number(number: u32) -> Result<u16, MalformedMessage> {
    u16::try_from(number).map_err(|_| MalformedMessage("not a port"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_survive_the_encoding() {
        for (fault, quality) in PathFault::ALL.into_iter().cycle().zip(PathQuality::ALL) {
            let candidates = [(NodeId(3), quality)].into();
            let view = FloatingIpView {
                path: PathView::Broken {
                    fault,
                    why: "eth0 has no carrier".to_owned(),
                },
                observer: ObserverView {
                    beyond_router: Some(true),
                    has_reached: true,
                    quality,
                    candidates,
                    candidate_ports: [((NodeId(3), 443), quality)].into(),
                    private_ports: [((NodeId(3), 80), quality)].into(),
                    ports: [(80, quality)].into(),
                    silent_for: Some(Duration::from_millis(5)),
                },
                last_traffic: [(80, Duration::from_millis(9))].into(),
                last_routed_clients: [(443, Duration::from_millis(7))].into(),
                ..FloatingIpView::default()
            };
            assert_eq!(
                with_paths(FloatingIpView::default(), Some(paths_to_pb(&view))),
                Ok(view)
            );
        }
    }

    #[test]
    fn an_unknown_kind_of_fault_is_ignored() {
        let sent = [("disk", "it is full"), ("fan", "it has stopped")];
        let read = faults(sent.map(|(kind, why)| (kind.to_owned(), why.to_owned())));
        assert_eq!(read, [(FaultKind::Disk, "it is full".to_owned())].into());
    }
}
