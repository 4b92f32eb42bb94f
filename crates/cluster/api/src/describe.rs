//! Events as text for operators.

use crate::view::outage_length;
use crate::{Client, convert, v1};
use std::collections::BTreeMap;
use twinsite_diagnostics::one_line;
use twinsite_model::{Event, NodeId, Outage, State, Trial, TrialOutcome, event};

impl v1::Severity {
    /// Returns the name in output and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Unspecified | Self::Unknown => "unknown",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// Names and sites of the nodes, by id.
#[derive(Debug, Clone, Default)]
pub struct NodeNames(BTreeMap<NodeId, (String, String)>);

impl NodeNames {
    /// Collects the names from a wire state.
    pub fn of(state: &v1::State) -> Self {
        Self(
            state
                .nodes
                .iter()
                .map(|node| (NodeId(node.id), (node.name.clone(), node.site.clone())))
                .collect(),
        )
    }

    /// Collects the names from the replicated specification.
    pub fn agreed(state: &State) -> Self {
        let mut names = Self::default();
        names.add(state);
        names
    }

    /// Adds the nodes of a later state. Removed nodes keep their names.
    pub fn add(&mut self, state: &State) {
        for (node, name) in &state.retired_names {
            self.0
                .entry(*node)
                .or_insert_with(|| (name.to_string(), String::new()));
        }
        let nodes = state.spec.iter().flat_map(|spec| &spec.nodes);
        self.0
            .extend(nodes.map(|node| (node.id, (node.name.to_string(), node.site.to_string()))));
    }

    /// Adds the nodes that these events put, which needs a call.
    pub async fn follow(&mut self, client: &Client, events: &[Event]) {
        let is_new =
            |event: &Event| matches!(event, Event::NodePut(node) if !self.0.contains_key(node));
        if events
            .iter()
            .any(|event| is_new(event) || matches!(event, Event::SpecApplied { .. }))
            && let Ok(v1::GetStateResponse {
                state: Some(state), ..
            }) = client.state().await
        {
            self.0.extend(Self::of(&state).0);
        }
    }

    /// Returns a node's name, or its id if the node is unknown.
    pub fn name(&self, node: NodeId) -> String {
        self.0
            .get(&node)
            .map_or_else(|| format!("node {node}"), |(name, _)| name.clone())
    }

    /// Returns a node's site; empty if the node is unknown.
    pub fn site(&self, node: NodeId) -> String {
        self.0
            .get(&node)
            .map(|(_, site)| site.clone())
            .unwrap_or_default()
    }
}

/// Describes the state of a trial in one line.
pub fn describe_trial(
    Trial {
        revision,
        by,
        until,
        needs_confirmation,
        outcome,
        failure,
    }: &Trial,
) -> String {
    let failure = one_line(failure);
    match outcome {
        None if *needs_confirmation => format!(
            "the change by {by} is on trial, and is undone at {until} without `twinsite spec \
             confirm {revision}`"
        ),
        None => format!("the change by {by} is on trial until {until}"),
        Some(TrialOutcome::Kept) => format!("the change by {by} has passed its trial, and stays"),
        Some(TrialOutcome::Undone) => {
            format!("the change by {by} failed its trial, and was undone: {failure}")
        }
        Some(TrialOutcome::Failed) => {
            format!(
                "the change by {by} failed its trial, but the former specification no longer \
                 fits: {failure}"
            )
        }
        Some(TrialOutcome::Superseded) => {
            format!("a later change ended the trial of the change by {by}")
        }
    }
}

/// Describes an event in one line.
pub fn describe_event(names: &NodeNames, event: &Event) -> String {
    describe_event_with(&|node| names.name(node), event)
}

/// Like [`describe_event`], with any source of names.
pub fn describe_event_with(name: &dyn Fn(NodeId) -> String, event: &Event) -> String {
    match event {
        Event::SpecApplied { by } if by.is_empty() => "a new specification was applied".to_owned(),
        Event::SpecApplied { by } => format!("a new specification was applied by {by}"),
        Event::EntranceChanged {
            ip,
            is_open: true,
            why,
        } => format!("{ip}: opens again: {}", one_line(why)),
        Event::EntranceChanged { ip, why, .. } => format!("{ip}: CLOSES: {}", one_line(why)),
        Event::WriterChanged {
            route,
            upstream,
            is_active: true,
        } => format!("route {route}: {upstream} gets the clients"),
        Event::WriterChanged {
            route, upstream, ..
        } => {
            format!("route {route}: {upstream} is the new writer; other servers lose their clients")
        }
        Event::ApplicationMoved { to, why } => {
            format!("the application now runs at {to}: {}", one_line(why))
        }
        Event::TrialChanged(trial) => describe_trial(trial),
        Event::OutageRecorded(
            outage @ Outage {
                began,
                ended: None,
                cause,
                ..
            },
        ) => {
            format!(
                "{}: DOWN since {began}: {}",
                outage.subject(),
                one_line(cause)
            )
        }
        Event::OutageRecorded(outage) => {
            let length = outage_length(
                convert::outage_to_pb(outage).length_ms(0),
                outage.is_lower_bound,
            );
            format!(
                "{}: served again after an outage of {length}: {}",
                outage.subject(),
                one_line(&outage.cause)
            )
        }
        Event::RedisGivenUp { .. }
        | Event::RedisFenced { .. }
        | Event::RedisAppointed { .. }
        | Event::RedisModeSet { .. } => event::describe_redis(event, name).unwrap_or_default(),
        Event::TicketKeyRotated => "the TLS session ticket key was rotated".to_owned(),
        Event::CertificateWithdrawn { serial, by, reason } => {
            format!(
                "certificate {serial} was withdrawn by {by}: {}",
                one_line(reason)
            )
        }
        Event::CertificateIssued {
            hosts,
            serial,
            expires,
        } => {
            format!(
                "certificate {hosts} was issued: serial {}, valid until {expires}",
                one_line(serial)
            )
        }
        Event::CertificateOrderFailed { hosts, error } => {
            format!(
                "certificate {hosts} could not be ordered: {}",
                one_line(error)
            )
        }
        Event::CertificateUpdated { hosts, status } => {
            format!("certificate {hosts}: {}", one_line(status))
        }
        Event::UpstreamResolved {
            upstream,
            addresses,
        } => {
            let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
            format!(
                "upstream {upstream} has the addresses {}",
                addresses.join(", ")
            )
        }
        Event::NodePut(node) => format!("{} was added or changed", name(*node)),
        Event::NodeRetired(node) => format!("{} was removed permanently", name(*node)),
        Event::FormatRaised(format) => format!("the cluster uses encoding {}", format.0),
        Event::NodeStarted { node, .. } => format!("{} started", name(*node)),
        Event::VerdictChanged {
            upstream,
            from,
            to,
            evidence,
        } => {
            let why = if evidence.is_empty() {
                String::new()
            } else {
                format!(" ({})", evidence.join("; "))
            };
            format!("{upstream}: {} -> {}{why}", from.as_str(), to.as_str())
        }
        Event::OperationBegan {
            ip,
            operation,
            kind,
            reason,
            target,
            evidence,
        } => {
            let why = if evidence.is_empty() {
                String::new()
            } else {
                format!(" ({})", evidence.join("; "))
            };
            let target = name(*target);
            format!(
                "{ip}: {} {operation} to {target} begins: {}{why}",
                kind.title(*reason),
                reason.as_str()
            )
        }
        Event::Retargeted {
            ip,
            operation,
            target,
        } => {
            format!("{ip}: operation {operation} now goes to {}", name(*target))
        }
        Event::StepStarted { ip, step, .. } => format!("{ip}: {step} begins"),
        Event::StepFinished {
            ip,
            step,
            result,
            detail,
            ..
        } => {
            let detail = if detail.is_empty() {
                String::new()
            } else {
                format!(": {detail}")
            };
            format!("{ip}: {step} {}{detail}", result.as_str())
        }
        Event::Fenced {
            ip, token, fence, ..
        } => {
            let token = token.map_or_else(String::new, |token| format!(" token {token}"));
            format!("{ip}: fenced{token} ({})", fence.as_str())
        }
        Event::OwnerChanged { ip, owner } => {
            format!(
                "{ip}: OWNER is {} with token {}",
                name(owner.node),
                owner.token
            )
        }
        Event::OperationEnded {
            ip,
            operation,
            outcome,
        } => {
            format!("{ip}: operation {operation} ended: {}", outcome.as_str())
        }
        Event::Paused { until, by, reason } => {
            let reason = if reason.is_empty() {
                String::new()
            } else {
                format!(": {}", one_line(reason))
            };
            format!("automatic moves are paused until {until} by {by}{reason}")
        }
        Event::Resumed { expired: true, .. } => "the pause expired".to_owned(),
        Event::Resumed { by, .. } => format!("the pause was ended by {by}"),
        Event::ClockCorrected { from, to } => {
            format!("the cluster's time was set from {from} to {to}")
        }
        Event::BreakerReset { by } => format!("the breaker was closed by {by}"),
        Event::GenerationRaised {
            generation,
            statement,
        } => {
            format!("FORCED RECOVERY: generation {generation}; {statement}")
        }
        Event::AnnouncedChanged {
            upstream,
            address,
            token,
        } => {
            format!("{upstream} announces {address} (token {token})")
        }
        Event::RoomPinned { room, upstream, .. } => {
            format!("room {} is on {upstream}", &room.to_string()[..8])
        }
        Event::RoomsExpired { count } => format!("{count} unused rooms were forgotten"),
        Event::ProviderCallSent { ip, call } => format!(
            "{ip}: {} calls the provider to route it to {} (call {}, token {})",
            name(call.by),
            name(call.to),
            call.id,
            call.token
        ),
        Event::ProviderCallRecalled { ip, call } => {
            format!("{ip}: provider call {call} was cancelled")
        }
        Event::ProviderCallEnded { ip, call, end } => {
            format!("{ip}: provider call {call} ended: {}", end.as_str())
        }
        Event::DrillBegan {
            drill,
            name: title,
            by,
            runner,
            until,
        } => {
            format!(
                "drill {drill} ({title}) begins on {} for {by}, until {until} at most",
                name(*runner)
            )
        }
        Event::DrillStopped { drill, by, reason } => {
            let reason = if reason.is_empty() {
                String::new()
            } else {
                format!(": {}", one_line(reason))
            };
            format!("{by} requested an abort of drill {drill}{reason}")
        }
        Event::DrillEnded {
            drill,
            name,
            outcome,
        } => {
            format!("drill {drill} ({name}) ended: {}", outcome.as_str())
        }
    }
}
