//! Builds the report of a real incident.

use super::recorder::{IncidentSubject, LineKind, TimelineLine};
use std::collections::BTreeMap;
use twinsite_api::describe::NodeNames;
use twinsite_drill::audit::Audit;
use twinsite_drill::report::spans::{GapSpan, NodeSpans, PhaseSpan, Spans};
use twinsite_drill::report::{
    DrillReport, DrillVerdict, GapMs, Origin, PhasesMs, REPORT_VERSION, RunReport, TimelineEntry,
};
use twinsite_model::spec::SessionStoreKind;
use twinsite_model::{FloatingIpName, Operation, Outcome, Profile, State, Step, WallTime};

/// Builds a report from this node's timeline, whose `lines` must be oldest first. `zero` is the
/// start of the incident by this node's clock.
///
/// A real incident has the format of a drill's report, with one run. The longest silence of this
/// node's probes serves as the HTTP gap. No limits are checked and no audit runs, so `audit` only
/// carries the evidence.
pub(super) fn build(
    subject: &IncidentSubject,
    lines: &[&TimelineLine],
    zero: WallTime,
    state: &State,
    names: &NodeNames,
) -> DrillReport {
    let text = match subject {
        IncidentSubject::Moved(operation) => moved(operation, names),
        IncidentSubject::Nearly {
            ip,
            owner,
            silent_for,
            lease,
        } => IncidentText {
            title: "near-failover",
            description: format!(
                "{ip}: {} was silent for {} ms and recovered; after {} ms it would have been \
                 replaced",
                names.name(*owner),
                silent_for.as_millis(),
                lease.as_millis()
            ),
            ..IncidentText::default()
        },
        IncidentSubject::Blocked { ip, reason, why } => IncidentText {
            title: "blocked-failover",
            description: format!("{ip} should move ({reason}), but the move is blocked"),
            broken: why.clone(),
            ..IncidentText::default()
        },
    };

    let answers = answers(ip(subject), lines);
    let silence = longest_silence(&answers, zero);
    let end = lines.last().map_or(zero, |line| line.at);
    let run = RunReport {
        run: 1,
        gap_ms: GapMs {
            http: silence.map(|(from, to)| to.0.saturating_sub(from.0)),
            ..GapMs::default()
        },
        phases_ms: text.phases,
        owner_before: text.owner_before,
        owner_after: text.owner_after,
        spans: spans(subject, &answers, silence, (zero, end)),
        timeline: lines.iter().map(|line| entry(line, zero)).collect(),
        ..RunReport::default()
    };

    let spec = state.spec.as_ref();
    let embedded = spec.is_none_or(|spec| spec.sessions.store == SessionStoreKind::Embedded);

    DrillReport {
        version: REPORT_VERSION,
        origin: Origin::Real,
        began_ms: zero.0,
        scenario: text.title.to_owned(),
        description: text.description,
        verdict: if text.broken.is_empty() {
            DrillVerdict::Pass
        } else {
            DrillVerdict::Fail
        },
        profile: spec
            .map_or_else(Profile::default, |spec| spec.profile)
            .to_string(),
        store: if embedded {
            "embedded".into()
        } else {
            "redis".into()
        },
        broken: text.broken,
        limits: Vec::new(),
        counts: Vec::new(),
        runs: vec![run],
        audit: Audit {
            evidence: text.evidence,
            ..Audit::clean()
        },
    }
}

/// The parts of a report that depend on the kind of incident.
#[derive(Default)]
struct IncidentText {
    title: &'static str,
    description: String,
    /// The reasons for which the report fails.
    broken: Vec<String>,
    phases: PhasesMs,
    owner_before: Option<String>,
    owner_after: Option<String>,
    evidence: Vec<String>,
}

/// Describes a move. Every end other than a verified one fails the report.
fn moved(operation: &Operation, names: &NodeNames) -> IncidentText {
    let from = operation.from.as_ref();
    let to = names.name(operation.target);
    let description = format!(
        "{}: {} -> {to} by {}, because {}",
        operation.ip,
        from.map_or_else(|| "nobody".to_owned(), |owner| names.name(owner.node)),
        if operation.by.is_empty() {
            "the cluster"
        } else {
            &operation.by
        },
        operation.reason.as_str()
    );

    let broken = match operation.ended {
        Some((_, Outcome::Verified)) => None,
        Some((_, Outcome::Unverified)) => Some("no probe reached the address with its new token"),
        Some((_, Outcome::Aborted)) => Some("the move was aborted"),
        None => Some("the move has not ended"),
    };

    let details = operation
        .steps
        .iter()
        .filter(|record| !record.detail.is_empty());
    let details = details.map(|record| format!("{}: {}", record.step, record.detail));
    IncidentText {
        title: operation.kind.as_str(),
        description,
        broken: broken.map(str::to_owned).into_iter().collect(),
        phases: phases(operation),
        owner_before: from.map(|owner| format!("{} ({})", names.name(owner.node), owner.token)),
        owner_after: operation.token.map(|token| format!("{to} ({token})")),
        evidence: operation.evidence.iter().cloned().chain(details).collect(),
    }
}

/// Returns the duration of each step, from the journal.
fn phases(operation: &Operation) -> PhasesMs {
    let of_step = |step| {
        let record = operation.step(step)?;
        let (finished, _) = record.finished?;
        Some(finished.0.saturating_sub(record.started.0))
    };
    PhasesMs {
        detect: None,
        drain: of_step(Step::Drain),
        fence: of_step(Step::Fence),
        r#move: of_step(Step::Move),
        observe: of_step(Step::Observe),
        announce: of_step(Step::Announce),
        verify: of_step(Step::Verify),
    }
}

fn ip(subject: &IncidentSubject) -> &FloatingIpName {
    match subject {
        IncidentSubject::Moved(operation) => &operation.ip,
        IncidentSubject::Nearly { ip, .. } | IncidentSubject::Blocked { ip, .. } => ip,
    }
}

/// Returns the sequence of nodes that responded to this node's probes of the address, each with its
/// start time.
fn answers<'a>(
    ip: &FloatingIpName,
    lines: &[&'a TimelineLine],
) -> Vec<(WallTime, Option<&'a str>)> {
    let answers = lines.iter().filter_map(|line| match &line.kind {
        LineKind::Answers(of, node) if of == ip => Some((line.at, node.as_deref())),
        _ => None,
    });
    answers.collect()
}

/// Returns the longest gap without a response among those that ended after `zero`.
fn longest_silence(
    answers: &[(WallTime, Option<&str>)],
    zero: WallTime,
) -> Option<(WallTime, WallTime)> {
    let pairs = answers.windows(2).filter_map(|pair| {
        let [(from, None), (to, Some(_))] = pair else {
            return None;
        };
        (*to >= zero).then_some((*from, *to))
    });
    pairs.max_by_key(|(from, to)| to.since(*from))
}

/// Returns the spans for drawing the timeline to scale, in milliseconds from `zero`, the incident's
/// start. Earlier times are negative.
///
/// `answers` has each change of the responding node, with `None` for no response. Only `silence`,
/// the longest time without a response, is listed as a gap.
fn spans(
    subject: &IncidentSubject,
    answers: &[(WallTime, Option<&str>)],
    silence: Option<(WallTime, WallTime)>,
    (zero, end): (WallTime, WallTime),
) -> Spans {
    let since = |at: WallTime| since(at, zero);
    let mut nodes: BTreeMap<&str, Vec<(i64, i64)>> = BTreeMap::new();

    // Each probe result lasts until the next one, and the last until the end of the timeline.
    let ends = answers.iter().skip(1).map(|(at, _)| *at).chain([end]);
    for ((from, node), to) in answers.iter().zip(ends) {
        if let Some(node) = node {
            nodes
                .entry(node)
                .or_default()
                .push((since(*from), since(to)));
        }
    }

    let phases = match subject {
        IncidentSubject::Moved(operation) => phase_spans(operation),
        IncidentSubject::Nearly { .. } | IncidentSubject::Blocked { .. } => Vec::new(),
    };
    let gap = silence.map(|(from, to)| GapSpan {
        clients: "this node's probes".into(),
        from_ms: since(from),
        to_ms: since(to),
    });

    Spans {
        observed_ms: since(end),
        phases,
        gaps: gap.into_iter().collect(),
        nodes: nodes
            .into_iter()
            .map(|(node, answered)| NodeSpans {
                node: node.to_owned(),
                answered,
            })
            .collect(),
    }
}

/// Returns each step's span relative to the decision. All these times are from the leader's clock.
fn phase_spans(operation: &Operation) -> Vec<PhaseSpan> {
    let Some(zero) = operation.steps.first().map(|record| record.started) else {
        return Vec::new();
    };

    let spans = operation
        .steps
        .iter()
        .filter(|record| record.step != Step::Decide)
        .filter_map(|record| {
            let (finished, _) = record.finished?;
            let from_ms = since(record.started, zero);
            let to_ms = since(finished, zero);
            Some(PhaseSpan {
                of_move: 1,
                phase: record.step.as_str().into(),
                from_ms,
                to_ms,
            })
        });
    spans.collect()
}

/// Returns the milliseconds since `zero`.
fn since(at: WallTime, zero: WallTime) -> i64 {
    at.0.cast_signed().saturating_sub(zero.0.cast_signed())
}

fn entry(line: &TimelineLine, zero: WallTime) -> TimelineEntry {
    TimelineEntry {
        at_ms: since(line.at, zero),
        source: line.source.into(),
        what: line.what.clone(),
    }
}
