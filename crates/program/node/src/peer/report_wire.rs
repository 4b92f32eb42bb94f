//! Converts reports and their answers to and from protobuf. Parsing checks names and addresses, and
//! limits the length of some lists and texts.
//!
//! Some fields have other names on the wire: `errand` for a provider call, and `life` for the
//! incarnation of a Redis server.

use super::parts_wire::{parts, parts_to_pb};
use super::path_wire::{
    clients, clients_to_pb, faults, faults_to_pb, paths_to_pb, port_number, with_paths,
};
use super::pb;
use super::provider_wire::{requests, requests_to_pb, routing, routing_to_pb};
use super::round_trip_wire::{links, links_to_pb, round_trips, round_trips_to_pb};
use super::route_wire::{routes, routes_to_pb, vote, vote_to_pb};
use super::wire::{
    LIST_MAX, MalformedMessage, bounded, ip_name, nanos, required_token, room, token, token_to_pb,
    upstream_name,
};
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::ReportAck;
use twinsite_controller::report::CertificateFault;
use twinsite_controller::report::{
    BarrierView, DeputyWord, RedisAccess, RedisAccessFailure, RedisCondition, RedisMemory,
    RedisProgress,
};
use twinsite_controller::report::{DETAIL_LENGTH_MAX, REPORT_MEDIA_MAX};
use twinsite_controller::{
    Alarm, AnnouncedView, CertificateView, EndpointView, FloatingIpView, HealthDigest, LoadView,
    MediaView, NodeReport, OutsideView, ProviderDigest, ProviderView, QuorumGap, RedisRole,
    RedisServerView, RedisView, StoreView, VoteChanges,
};
use twinsite_model::{
    FloatingIpName, Format, HardwareAddress, Incarnation, NodeId, ProviderCallId,
    ProviderCallOutcome, RedisIncarnation, Revision, SiteName, WallTime,
};

/// Converts a node's periodic report to the leader.
///
/// Both times of `quorum_gap` are ages, and `ended` is zero while the node still knows of no
/// quorum.
pub(super) fn report_to_pb(report: NodeReport) -> pb::ReportRequest {
    let (store, store_detail) = match report.store {
        StoreView::Embedded => (pb::StoreState::Embedded, String::new()),
        StoreView::Reachable => (pb::StoreState::Reachable, String::new()),
        StoreView::Unreachable { detail } => (pb::StoreState::Unreachable, detail),
    };

    let VoteChanges { votes, withdrawn } = *report.vote_changes;
    let addresses = report
        .floating_ips
        .into_iter()
        .map(|(ip, view)| address_to_pb(&ip, view));
    let announced = report
        .announced
        .into_iter()
        .map(|view| pb::ReportedAnnouncement {
            upstream: view.upstream.to_string(),
            address: view.address.to_string(),
            token: Some(token_to_pb(view.token)),
        });

    pb::ReportRequest {
        node: report.node.0,
        incarnation: report.incarnation.0,
        sequence: report.seq,
        format_max: report.format_max.0,
        format_held_until_ms: report.format_held_until.map(|until| until.0),
        certificate_fault: certificate_fault_to_pb(report.certificate_fault).into(),
        version: report.version,
        applied: report.applied.0,
        writers_followed: report.writers_followed.0,
        not_ready: report.not_ready,
        draining: report.draining,
        store: store.into(),
        store_detail,
        peers_heard: report.peers_heard.into_iter().map(|node| node.0).collect(),
        // A complete list replaces all earlier votes, even if it is empty. Protobuf cannot tell an
        // empty list from an omitted one, so this flag does.
        has_upstreams: report.upstreams.is_some(),
        upstreams: report
            .upstreams
            .into_iter()
            .flatten()
            .map(vote_to_pb)
            .collect(),
        changed_upstreams: votes.into_iter().map(vote_to_pb).collect(),
        withdrawn_upstreams: withdrawn.into_iter().map(String::from).collect(),
        addresses: addresses.collect(),
        announced: announced.collect(),
        unannounced: report
            .unannounced
            .into_iter()
            .map(|(upstream, text)| pb::UnannouncedInstance {
                upstream: upstream.to_string(),
                text,
            })
            .collect(),
        site_reachable: report.site_reachable,
        application_site: report.application_site.map(String::from),
        parts: report.parts.as_deref().map(parts_to_pb),
        rooms_in_use: report
            .rooms_in_use
            .iter()
            .map(|room| room.0.to_vec())
            .collect(),
        rooms: report.load.rooms,
        tunnels: report.load.tunnels,
        streams: report.load.streams,
        stranded_tunnels: report.load.stranded_tunnels,
        carried: report.load.carried,
        relays: report.load.relays,
        has_program: report.load.has_program,
        full: report.load.is_full,
        busy: report.load.is_busy,
        quorum_gap: report.quorum_gap.map(|gap| pb::ReportedQuorumGap {
            began_ms: u64::try_from(gap.began.as_millis()).unwrap_or(u64::MAX),
            ended_ms: u64::try_from(gap.ended.as_millis()).unwrap_or(u64::MAX),
        }),
        round_trips: round_trips_to_pb(&report.round_trips),
        links: links_to_pb(&report.links),
        routes: routes_to_pb(*report.routes),
        faults: faults_to_pb(report.faults),
        redis: Some(redis_to_pb(report.redis)),
        certificate: report
            .certificate
            .map(|certificate| pb::ReportedCertificate {
                serial: certificate.serial.to_string(),
                ends_ms: certificate.ends.0,
                authority_ends_ms: certificate.authority_ends.0,
            }),
        provider_requests: Some(requests_to_pb(*report.provider_requests)),
    }
}

/// Converts a node's observations of one floating IP.
fn address_to_pb(ip: &FloatingIpName, view: FloatingIpView) -> pb::ReportedAddress {
    let paths = Some(paths_to_pb(&view));
    let (outside_node, outside_token, outside_silent, silent_port) = match view.outside {
        None => (None, None, None, None),
        Some(OutsideView::Answered { node, token }) => {
            (Some(node.0), Some(token_to_pb(token)), None, None)
        }
        Some(OutsideView::Silent { port, detail }) => {
            (None, None, Some(detail), port.map(u32::from))
        }
    };

    pb::ReportedAddress {
        ip: ip.to_string(),
        held: view.held.map(token_to_pb),
        drained: view.drained.map(token_to_pb),
        outside_node,
        outside_token,
        outside_silent,
        routing: view.routing.map(routing_to_pb),
        // The last finished call. The receiver ignores the id if the end is `Unspecified`.
        errand: view.call.map_or(0, |(call, _)| call.0),
        errand_end: view
            .call
            .map_or(pb::ReportedErrandEnd::Unspecified, |(_, end)| {
                call_outcome_to_pb(end)
            })
            .into(),
        credentials_at_ms: view.credentials_at.map(|at| at.0),
        stranger: view.foreign_host.map(|hardware| hardware.0.to_vec()),
        provider: view.provider.map(|provider| match provider {
            // An empty text means that the node can use the provider.
            ProviderView::Able => String::new(),
            ProviderView::Unable { why } => why,
        }),
        media: view.media.map(|media| pb::ReportedMedia {
            reached: media.reached,
            lost: media
                .lost
                .into_iter()
                .map(|(upstream, detail)| pb::LostMedia {
                    upstream: upstream.to_string(),
                    detail,
                })
                .collect(),
        }),
        unable: view.unable,
        silent_port,
        last_clients: clients_to_pb(&view.last_clients),
        paths,
    }
}

/// Converts a node's view of the managed Redis: its host's endpoint and server, and its access to
/// each server.
fn redis_to_pb(view: RedisView) -> pb::ReportedRedis {
    // `Stopped` confirms that the endpoint no longer uses the primaries up to this token.
    let stopped = match view.endpoint {
        EndpointView::Stopped(token) => Some(token_to_pb(token)),
        EndpointView::None | EndpointView::InUse => None,
    };

    let server = view.server.map(|server| {
        let (replicas, linked) = match server.part {
            RedisRole::Primary { replicas } => (Some(replicas), false),
            RedisRole::Replica { linked } => (None, linked),
        };
        let RedisServerView {
            incarnation,
            offset,
            keys,
            age,
            silence,
            condition,
            ..
        } = server;

        let age_ns = nanos(age);
        let silence_ns = silence.map(nanos);
        pb::ReportedRedisServer {
            life: incarnation.0,
            replicas,
            linked,
            offset,
            keys,
            age_ns,
            silence_ns,
            disk_failing_ns: condition.disk_failing.map(nanos),
            memory_low: condition.memory == RedisMemory::Low,
            memory_exhausted: condition.memory == RedisMemory::Exhausted,
            progress_token: condition
                .progress
                .map(|progress| token_to_pb(progress.token)),
            behind_ns: condition
                .progress
                .map_or(0, |progress| nanos(progress.behind)),
        }
    });

    let access = view.access.into_iter().map(|(node, access)| {
        let (failing_ns, login_failed) = match access {
            RedisAccess::Reached => (None, false),
            RedisAccess::Failed { cause, lasted } => {
                (Some(nanos(lasted)), cause == RedisAccessFailure::Login)
            }
        };
        pb::ReportedRedisAccess {
            node: node.0,
            failing_ns,
            login_failed,
        }
    });

    pb::ReportedRedis {
        endpoint: view.endpoint != EndpointView::None,
        stopped,
        server,
        server_error: view.server_error,
        endpoint_waits: view.endpoint_waits,
        endpoint_silent: view.endpoint_silent,
        server_version: view.server_version,
        access: access.collect(),
        supports_barrier: view.supports_barrier,
        ignores_barrier: view.ignores_barrier,
        barrier: view.barrier.map(|barrier| pb::ReportedBarrier {
            version: barrier.version.0,
            stalled: barrier.stalled.iter().map(|node| node.0).collect(),
            has_caught_up: barrier.has_caught_up,
            went_alone: barrier.word.map(|word| word == DeputyWord::WentAlone),
        }),
    }
}

/// Reverses [`redis_to_pb`], and shortens overlong texts.
fn redis(message: pb::ReportedRedis) -> RedisView {
    let endpoint = match message.stopped {
        Some(stopped) => EndpointView::Stopped(token(stopped)),
        None if message.endpoint => EndpointView::InUse,
        None => EndpointView::None,
    };

    let server = message.server.map(|server| RedisServerView {
        incarnation: RedisIncarnation(server.life),
        part: match server.replicas {
            Some(replicas) => RedisRole::Primary { replicas },
            None => RedisRole::Replica {
                linked: server.linked,
            },
        },
        offset: server.offset,
        keys: server.keys,
        age: Duration::from_nanos(server.age_ns),
        silence: server.silence_ns.map(Duration::from_nanos),
        condition: RedisCondition {
            disk_failing: server.disk_failing_ns.map(Duration::from_nanos),
            memory: match (server.memory_exhausted, server.memory_low) {
                (true, _) => RedisMemory::Exhausted,
                (false, true) => RedisMemory::Low,
                (false, false) => RedisMemory::Sufficient,
            },
            progress: server.progress_token.map(|primary| RedisProgress {
                token: token(primary),
                behind: Duration::from_nanos(server.behind_ns),
            }),
        },
    });

    // A probe without `failing_ns` has succeeded, and its `cause` is unused.
    let access = message.access.into_iter().map(|probe| {
        let cause = if probe.login_failed {
            RedisAccessFailure::Login
        } else {
            RedisAccessFailure::Connection
        };
        let failed = |lasted| RedisAccess::Failed {
            cause,
            lasted: Duration::from_nanos(lasted),
        };
        (
            NodeId(probe.node),
            probe.failing_ns.map_or(RedisAccess::Reached, failed),
        )
    });

    RedisView {
        endpoint,
        server,
        server_error: message.server_error.as_deref().map(bounded),
        endpoint_waits: message.endpoint_waits,
        endpoint_silent: message.endpoint_silent,
        server_version: bounded(&message.server_version),
        access: access.collect(),
        supports_barrier: message.supports_barrier,
        ignores_barrier: message.ignores_barrier,
        barrier: message.barrier.map(barrier),
    }
}

fn barrier(message: pb::ReportedBarrier) -> BarrierView {
    let word = |went_alone| {
        if went_alone {
            DeputyWord::WentAlone
        } else {
            DeputyWord::Waited
        }
    };
    BarrierView {
        version: Revision(message.version),
        stalled: message
            .stalled
            .into_iter()
            .take(LIST_MAX)
            .map(NodeId)
            .collect(),
        has_caught_up: message.has_caught_up,
        word: message.went_alone.map(word),
    }
}

const fn call_outcome_to_pb(end: ProviderCallOutcome) -> pb::ReportedErrandEnd {
    match end {
        ProviderCallOutcome::Accepted => pb::ReportedErrandEnd::Accepted,
        ProviderCallOutcome::Refused => pb::ReportedErrandEnd::Refused,
        ProviderCallOutcome::Unanswered => pb::ReportedErrandEnd::Unanswered,
        ProviderCallOutcome::NotMade => pb::ReportedErrandEnd::NotMade,
        // This outcome means that the node reported none in time, so the wire has no name for it.
        ProviderCallOutcome::WaitedOut => pb::ReportedErrandEnd::Unspecified,
    }
}

const fn call_outcome(end: pb::ReportedErrandEnd) -> Option<ProviderCallOutcome> {
    match end {
        pb::ReportedErrandEnd::Unspecified => None,
        pb::ReportedErrandEnd::Accepted => Some(ProviderCallOutcome::Accepted),
        pb::ReportedErrandEnd::Refused => Some(ProviderCallOutcome::Refused),
        pb::ReportedErrandEnd::Unanswered => Some(ProviderCallOutcome::Unanswered),
        pb::ReportedErrandEnd::NotMade => Some(ProviderCallOutcome::NotMade),
    }
}

/// Converts the response to a report. It carries the leader's conclusions that all nodes act on.
pub(super) fn report_ack_to_pb(ack: ReportAck) -> pb::ReportResponse {
    let ProviderDigest {
        routes,
        views,
        requests,
    } = ack.providers;

    let mut message = pb::ReportResponse {
        leads: ack.leads,
        has_quorum: ack.quorum_age.is_some(),
        quorum_age_ms: ack
            .quorum_age
            .map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        ..pb::ReportResponse::default()
    };
    message.routes.extend(
        routes
            .into_iter()
            .map(|(ip, node)| (ip.to_string(), node.0)),
    );

    message.routings.extend(
        views
            .into_iter()
            .map(|(ip, view)| (ip.to_string(), routing_to_pb(view))),
    );
    message.provider_requests = Some(requests_to_pb(requests));
    message.unreached = ack
        .health
        .unreached
        .iter()
        .map(ToString::to_string)
        .collect();

    message.alarms.extend(
        ack.health
            .alarms
            .into_iter()
            .map(|(name, count)| (name.to_owned(), count)),
    );
    message
}

/// Parses the response to this node's report. An invalid name of an address or an overlong list
/// rejects the whole response.
pub(super) fn report_ack(message: pb::ReportResponse) -> Result<ReportAck, MalformedMessage> {
    if message
        .routes
        .len()
        .max(message.routings.len())
        .max(message.unreached.len())
        > LIST_MAX
    {
        return Err(MalformedMessage("a list is too long"));
    }

    let mut providers = ProviderDigest {
        requests: requests(message.provider_requests)?,
        ..ProviderDigest::default()
    };
    for (ip, node) in message.routes {
        providers.routes.insert(ip_name(ip)?, NodeId(node));
    }

    for (ip, view) in message.routings {
        providers.views.insert(ip_name(ip)?, routing(view));
    }

    // A newer leader may send alarms that this version does not know. They are dropped.
    let health = HealthDigest {
        unreached: message
            .unreached
            .into_iter()
            .map(ip_name)
            .collect::<Result<_, _>>()?,
        alarms: Alarm::NAMES
            .into_iter()
            .filter_map(|name| Some((name, *message.alarms.get(name)?)))
            .collect(),
    };

    Ok(ReportAck {
        health,
        leads: message.leads,
        quorum_age: message
            .has_quorum
            .then_some(Duration::from_millis(message.quorum_age_ms)),
        providers,
    })
}

/// Parses a node's report to the leader; the reverse of `report_to_pb`. One invalid value or
/// overlong list rejects the whole report. The caller must check that `node` is the sender.
pub(super) fn report(message: pb::ReportRequest) -> Result<NodeReport, MalformedMessage> {
    let lengths = [
        message.upstreams.len(),
        message.changed_upstreams.len(),
        message.withdrawn_upstreams.len(),
        message.rooms_in_use.len(),
        message.announced.len(),
        message.unannounced.len(),
    ];
    if lengths.iter().any(|length| *length > LIST_MAX) {
        return Err(MalformedMessage("a list is too long"));
    }

    // A state that this version does not know reads as `Unspecified`.
    let store = match message.store() {
        pb::StoreState::Embedded => StoreView::Embedded,
        pb::StoreState::Reachable => StoreView::Reachable,
        pb::StoreState::Unreachable | pb::StoreState::Unspecified => StoreView::Unreachable {
            detail: message.store_detail.clone(),
        },
    };

    let upstreams: Vec<_> = message
        .upstreams
        .into_iter()
        .map(vote)
        .collect::<Result<_, MalformedMessage>>()?;

    let announcement = |view: pb::ReportedAnnouncement| {
        Ok(AnnouncedView {
            upstream: upstream_name(view.upstream)?,
            address: view
                .address
                .parse()
                .map_err(|_| MalformedMessage("not an IP address"))?,
            token: required_token(view.token)?,
        })
    };

    Ok(NodeReport {
        node: NodeId(message.node),
        incarnation: Incarnation(message.incarnation),
        seq: message.sequence,
        parts: message.parts.map(parts).transpose()?.map(Arc::new),
        round_trips: round_trips(&message.round_trips),
        links: links(&message.links),
        routes: Box::new(routes(&message.routes)?),
        quorum_gap: message.quorum_gap.map(|gap| QuorumGap {
            began: Duration::from_millis(gap.began_ms),
            ended: Duration::from_millis(gap.ended_ms),
        }),
        format_max: Format(message.format_max),
        format_held_until: message.format_held_until_ms.map(WallTime),
        certificate_fault: certificate_fault(message.certificate_fault),
        version: message.version,
        applied: Revision(message.applied),
        writers_followed: Revision(message.writers_followed),
        not_ready: message.not_ready,
        draining: message.draining,
        store,
        peers_heard: message.peers_heard.into_iter().map(NodeId).collect(),
        upstreams: message.has_upstreams.then_some(upstreams),
        vote_changes: Box::new(VoteChanges {
            votes: message
                .changed_upstreams
                .into_iter()
                .map(vote)
                .collect::<Result<_, MalformedMessage>>()?,
            withdrawn: message
                .withdrawn_upstreams
                .into_iter()
                .map(upstream_name)
                .collect::<Result<_, _>>()?,
        }),
        floating_ips: message
            .addresses
            .into_iter()
            .map(address)
            .collect::<Result<_, _>>()?,
        announced: message
            .announced
            .into_iter()
            .map(announcement)
            .collect::<Result<_, MalformedMessage>>()?,
        rooms_in_use: message
            .rooms_in_use
            .iter()
            .map(|key| room(key))
            .collect::<Result<_, _>>()?,
        unannounced: message
            .unannounced
            .into_iter()
            .map(|instance| {
                Ok((
                    upstream_name(instance.upstream)?,
                    instance.text.as_deref().map(bounded),
                ))
            })
            .collect::<Result<_, MalformedMessage>>()?,
        site_reachable: message.site_reachable,
        application_site: message
            .application_site
            .map(|name| SiteName::new(name).map_err(|_| MalformedMessage("not the name of a site")))
            .transpose()?,
        load: LoadView {
            rooms: message.rooms,
            tunnels: message.tunnels,
            streams: message.streams,
            stranded_tunnels: message.stranded_tunnels,
            carried: message.carried,
            relays: message.relays,
            has_program: message.has_program,
            is_full: message.full,
            is_busy: message.busy,
        },
        faults: faults(message.faults),
        redis: message.redis.map(redis).unwrap_or_default(),
        certificate: message.certificate.map(certificate).transpose()?,
        provider_requests: Box::new(requests(message.provider_requests)?),
    })
}

fn certificate(message: pb::ReportedCertificate) -> Result<CertificateView, MalformedMessage> {
    Ok(CertificateView {
        serial: message
            .serial
            .parse()
            .map_err(|_| MalformedMessage("not a serial number"))?,
        ends: WallTime(message.ends_ms),
        authority_ends: WallTime(message.authority_ends_ms),
    })
}

/// Reverses [`address_to_pb`].
fn address(
    message: pb::ReportedAddress,
) -> Result<(FloatingIpName, FloatingIpView), MalformedMessage> {
    let ended = call_outcome(message.errand_end());
    let outside = match (
        message.outside_node,
        message.outside_token,
        message.outside_silent,
    ) {
        (Some(node), Some(seen), _) => Some(OutsideView::Answered {
            node: NodeId(node),
            token: token(seen),
        }),
        (_, _, Some(detail)) => Some(OutsideView::Silent {
            port: message.silent_port.map(port_number).transpose()?,
            detail,
        }),
        _ => None,
    };

    let view = FloatingIpView {
        held: message.held.map(token),
        drained: message.drained.map(token),
        routing: message.routing.map(routing),
        call: ended.map(|end| (ProviderCallId(message.errand), end)),
        outside,
        provider: message.provider.map(|why| {
            if why.is_empty() {
                ProviderView::Able
            } else {
                ProviderView::Unable { why }
            }
        }),
        credentials_at: message.credentials_at_ms.map(WallTime),
        foreign_host: message.stranger.map(hardware).transpose()?,
        media: message.media.map(media).transpose()?,
        unable: message.unable.as_deref().map(bounded),
        last_clients: clients(&message.last_clients)?,
        ..FloatingIpView::default()
    };
    Ok((ip_name(message.ip)?, with_paths(view, message.paths)?))
}

fn media(message: pb::ReportedMedia) -> Result<MediaView, MalformedMessage> {
    if message.lost.len() > REPORT_MEDIA_MAX {
        return Err(MalformedMessage("a list is too long"));
    }
    let lost = message.lost.into_iter().map(|lost| {
        let detail = lost.detail.chars().take(DETAIL_LENGTH_MAX).collect();
        Ok((upstream_name(lost.upstream)?, detail))
    });
    Ok(MediaView {
        reached: message.reached,
        lost: lost.collect::<Result<_, MalformedMessage>>()?,
    })
}

fn hardware(bytes: Vec<u8>) -> Result<HardwareAddress, MalformedMessage> {
    bytes
        .try_into()
        .map(HardwareAddress)
        .map_err(|_| MalformedMessage("a hardware address has six bytes"))
}

const fn certificate_fault_to_pb(fault: Option<CertificateFault>) -> pb::ReportedCertificateFault {
    match fault {
        None => pb::ReportedCertificateFault::Unspecified,
        Some(CertificateFault::Expired) => pb::ReportedCertificateFault::Expired,
        Some(CertificateFault::Unusable) => pb::ReportedCertificateFault::Unusable,
    }
}

fn certificate_fault(number: i32) -> Option<CertificateFault> {
    match pb::ReportedCertificateFault::try_from(number) {
        Ok(pb::ReportedCertificateFault::Unspecified) => None,
        Ok(pb::ReportedCertificateFault::Expired) => Some(CertificateFault::Expired),
        Ok(pb::ReportedCertificateFault::Unusable) | Err(_) => Some(CertificateFault::Unusable),
    }
}
