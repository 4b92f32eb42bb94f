//! Converts reports and their answers to and from protobuf. Incoming values are checked and
//! bounded.

use super::path_wire::{
    clients, clients_to_pb, faults, faults_to_pb, paths_to_pb, port_number, with_paths,
};
use super::pb;
use super::provider_wire::{requests, requests_to_pb, routing, routing_to_pb};
use super::wire::{
    LIST_MAX, MalformedMessage, bounded, ip_name, nanos, required_token, room, token, token_to_pb,
    upstream_name,
};
use std::time::Duration;
use twinsite_cluster_tasks::ReportAck;
use twinsite_controller::report::{DETAIL_LENGTH_MAX, REPORT_MEDIA_MAX};
use twinsite_controller::report::{
    RedisAccess, RedisAccessFailure, RedisCondition, RedisMemory, RedisProgress,
};
use twinsite_controller::{
    Alarm, AnnouncedView, CertificateView, EndpointView, FloatingIpView, HealthDigest, LoadView,
    MediaView, NodeReport, OutsideView, ProviderDigest, ProviderView, QuorumGap, RedisRole,
    RedisServerView, RedisView, StoreView, UpstreamView, VoteChanges,
};
use twinsite_model::{
    FloatingIpName, Format, HardwareAddress, Incarnation, NodeId, ProviderCallId,
    ProviderCallOutcome, RedisIncarnation, Revision, WallTime,
};

pub(super) fn report_to_pb(report: NodeReport) -> pb::ReportRequest {
    let (store, store_detail) = match report.store {
        StoreView::Embedded => (pb::StoreState::Embedded, String::new()),
        StoreView::Reachable => (pb::StoreState::Reachable, String::new()),
        StoreView::Unreachable { detail } => (pb::StoreState::Unreachable, detail),
    };
    let vote = |view: UpstreamView| pb::ReportedUpstream {
        upstream: view.upstream.into(),
        healthy: view.healthy,
        detail: view.detail,
        age_ms: u32::try_from(view.age.as_millis()).unwrap_or(u32::MAX),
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
        version: report.version,
        applied: report.applied.0,
        not_ready: report.not_ready,
        draining: report.draining,
        store: store.into(),
        store_detail,
        peers_heard: report.peers_heard.into_iter().map(|node| node.0).collect(),
        has_upstreams: report.upstreams.is_some(),
        upstreams: report.upstreams.into_iter().flatten().map(vote).collect(),
        changed_upstreams: votes.into_iter().map(vote).collect(),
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
        errand: view.call.map_or(0, |(call, _)| call.0),
        errand_end: view
            .call
            .map_or(pb::ReportedErrandEnd::Unspecified, |(_, end)| {
                call_outcome_to_pb(end)
            })
            .into(),
        stranger: view.foreign_host.map(|hardware| hardware.0.to_vec()),
        provider: view.provider.map(|provider| match provider {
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

fn redis_to_pb(view: RedisView) -> pb::ReportedRedis {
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
    }
}

fn redis(m: pb::ReportedRedis) -> RedisView {
    let endpoint = match m.stopped {
        Some(stopped) => EndpointView::Stopped(token(stopped)),
        None if m.endpoint => EndpointView::InUse,
        None => EndpointView::None,
    };

    let server = m.server.map(|server| RedisServerView {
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

    let access = m.access.into_iter().map(|probe| {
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
        server_error: m.server_error.as_deref().map(bounded),
        endpoint_waits: m.endpoint_waits,
        endpoint_silent: m.endpoint_silent,
        server_version: bounded(&m.server_version),
        access: access.collect(),
    }
}

const fn call_outcome_to_pb(end: ProviderCallOutcome) -> pb::ReportedErrandEnd {
    match end {
        ProviderCallOutcome::Accepted => pb::ReportedErrandEnd::Accepted,
        ProviderCallOutcome::Refused => pb::ReportedErrandEnd::Refused,
        ProviderCallOutcome::Unanswered => pb::ReportedErrandEnd::Unanswered,
        ProviderCallOutcome::NotMade => pb::ReportedErrandEnd::NotMade,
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

pub(super) fn report_ack_to_pb(heard: ReportAck) -> pb::ReportResponse {
    let ProviderDigest {
        routes,
        views,
        requests,
    } = heard.providers;

    let mut m = pb::ReportResponse {
        leads: heard.leads,
        has_quorum: heard.quorum_age.is_some(),
        quorum_age_ms: heard
            .quorum_age
            .map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        ..pb::ReportResponse::default()
    };
    m.routes.extend(
        routes
            .into_iter()
            .map(|(ip, node)| (ip.to_string(), node.0)),
    );

    m.routings.extend(
        views
            .into_iter()
            .map(|(ip, view)| (ip.to_string(), routing_to_pb(view))),
    );
    m.provider_requests = Some(requests_to_pb(requests));
    m.unreached = heard
        .health
        .unreached
        .iter()
        .map(ToString::to_string)
        .collect();

    m.alarms.extend(
        heard
            .health
            .alarms
            .into_iter()
            .map(|(name, count)| (name.to_owned(), count)),
    );
    m
}

pub(super) fn report_ack(m: pb::ReportResponse) -> Result<ReportAck, MalformedMessage> {
    if m.routes.len().max(m.routings.len()).max(m.unreached.len()) > LIST_MAX {
        return Err(MalformedMessage("a list is too long"));
    }

    let mut providers = ProviderDigest {
        requests: requests(m.provider_requests)?,
        ..ProviderDigest::default()
    };
    for (ip, node) in m.routes {
        providers.routes.insert(ip_name(ip)?, NodeId(node));
    }

    for (ip, view) in m.routings {
        providers
            .views
            .insert(ip_name(ip)?, routing(view, NodeId(0)));
    }

    let health = HealthDigest {
        unreached: m
            .unreached
            .into_iter()
            .map(ip_name)
            .collect::<Result<_, _>>()?,
        alarms: Alarm::NAMES
            .into_iter()
            .filter_map(|name| Some((name, *m.alarms.get(name)?)))
            .collect(),
    };

    Ok(ReportAck {
        health,
        leads: m.leads,
        quorum_age: m
            .has_quorum
            .then_some(Duration::from_millis(m.quorum_age_ms)),
        providers,
    })
}

pub(super) fn report(m: pb::ReportRequest) -> Result<NodeReport, MalformedMessage> {
    if [
        m.upstreams.len(),
        m.changed_upstreams.len(),
        m.withdrawn_upstreams.len(),
        m.rooms_in_use.len(),
        m.announced.len(),
        m.unannounced.len(),
    ]
    .iter()
    .any(|length| *length > LIST_MAX)
    {
        return Err(MalformedMessage("a list is too long"));
    }

    let store = match m.store() {
        pb::StoreState::Embedded => StoreView::Embedded,
        pb::StoreState::Reachable => StoreView::Reachable,
        pb::StoreState::Unreachable | pb::StoreState::Unspecified => StoreView::Unreachable {
            detail: m.store_detail.clone(),
        },
    };

    let upstream = |view: pb::ReportedUpstream| {
        let upstream = upstream_name(view.upstream)?;
        Ok(UpstreamView {
            upstream,
            healthy: view.healthy,
            detail: view.detail,
            age: Duration::from_millis(view.age_ms.into()),
        })
    };
    let upstreams: Vec<_> = m
        .upstreams
        .into_iter()
        .map(upstream)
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
        node: NodeId(m.node),
        incarnation: Incarnation(m.incarnation),
        seq: m.sequence,
        quorum_gap: m.quorum_gap.map(|gap| QuorumGap {
            began: Duration::from_millis(gap.began_ms),
            ended: Duration::from_millis(gap.ended_ms),
        }),
        format_max: Format(m.format_max),
        version: m.version,
        applied: Revision(m.applied),
        not_ready: m.not_ready,
        draining: m.draining,
        store,
        peers_heard: m.peers_heard.into_iter().map(NodeId).collect(),
        upstreams: m.has_upstreams.then_some(upstreams),
        vote_changes: Box::new(VoteChanges {
            votes: m
                .changed_upstreams
                .into_iter()
                .map(upstream)
                .collect::<Result<_, MalformedMessage>>()?,
            withdrawn: m
                .withdrawn_upstreams
                .into_iter()
                .map(upstream_name)
                .collect::<Result<_, _>>()?,
        }),
        floating_ips: m
            .addresses
            .into_iter()
            .map(|view| address(view, NodeId(m.node)))
            .collect::<Result<_, _>>()?,
        announced: m
            .announced
            .into_iter()
            .map(announcement)
            .collect::<Result<_, MalformedMessage>>()?,
        rooms_in_use: m
            .rooms_in_use
            .iter()
            .map(|key| room(key))
            .collect::<Result<_, _>>()?,
        unannounced: m
            .unannounced
            .into_iter()
            .map(|instance| {
                Ok((
                    upstream_name(instance.upstream)?,
                    instance.text.as_deref().map(bounded),
                ))
            })
            .collect::<Result<_, MalformedMessage>>()?,
        site_reachable: m.site_reachable,
        load: LoadView {
            rooms: m.rooms,
            tunnels: m.tunnels,
            streams: m.streams,
            stranded_tunnels: m.stranded_tunnels,
            carried: m.carried,
            relays: m.relays,
            has_program: m.has_program,
            is_full: m.full,
            is_busy: m.busy,
        },
        faults: faults(m.faults),
        redis: m.redis.map(redis).unwrap_or_default(),
        certificate: m.certificate.map(certificate).transpose()?,
        provider_requests: Box::new(requests(m.provider_requests)?),
    })
}

fn certificate(m: pb::ReportedCertificate) -> Result<CertificateView, MalformedMessage> {
    Ok(CertificateView {
        serial: m
            .serial
            .parse()
            .map_err(|_| MalformedMessage("not a serial number"))?,
        ends: WallTime(m.ends_ms),
        authority_ends: WallTime(m.authority_ends_ms),
    })
}

fn address(
    m: pb::ReportedAddress,
    reporter: NodeId,
) -> Result<(FloatingIpName, FloatingIpView), MalformedMessage> {
    let ended = call_outcome(m.errand_end());
    let outside = match (m.outside_node, m.outside_token, m.outside_silent) {
        (Some(node), Some(seen), _) => Some(OutsideView::Answered {
            node: NodeId(node),
            token: token(seen),
        }),
        (_, _, Some(detail)) => Some(OutsideView::Silent {
            port: m.silent_port.map(port_number).transpose()?,
            detail,
        }),
        _ => None,
    };

    let view = FloatingIpView {
        held: m.held.map(token),
        drained: m.drained.map(token),
        routing: m.routing.map(|seen| routing(seen, reporter)),
        call: ended.map(|end| (ProviderCallId(m.errand), end)),
        outside,
        provider: m.provider.map(|why| {
            if why.is_empty() {
                ProviderView::Able
            } else {
                ProviderView::Unable { why }
            }
        }),
        foreign_host: m.stranger.map(hardware).transpose()?,
        media: m.media.map(media).transpose()?,
        unable: m.unable.as_deref().map(bounded),
        last_clients: clients(&m.last_clients)?,
        ..FloatingIpView::default()
    };
    Ok((ip_name(m.ip)?, with_paths(view, m.paths)?))
}

fn media(m: pb::ReportedMedia) -> Result<MediaView, MalformedMessage> {
    if m.lost.len() > REPORT_MEDIA_MAX {
        return Err(MalformedMessage("a list is too long"));
    }
    let lost = m.lost.into_iter().map(|lost| {
        let detail = lost.detail.chars().take(DETAIL_LENGTH_MAX).collect();
        Ok((upstream_name(lost.upstream)?, detail))
    });
    Ok(MediaView {
        reached: m.reached,
        lost: lost.collect::<Result<_, MalformedMessage>>()?,
    })
}

fn hardware(bytes: Vec<u8>) -> Result<HardwareAddress, MalformedMessage> {
    bytes
        .try_into()
        .map(HardwareAddress)
        .map_err(|_| MalformedMessage("a hardware address has six bytes"))
}
