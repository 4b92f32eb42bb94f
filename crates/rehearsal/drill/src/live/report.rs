//! Builds the report of a live drill, and the summary that the cluster replicates.

use crate::audit::{Audit, audit};
use crate::check::Check;
use crate::cluster_api::DrillEvent;
use crate::measure::hosts::Period;
use crate::measure::{Kind, Recording, gap};
use crate::report::verdict::{MeasurementContext, judge_on};
use crate::report::{
    Attempts, DrillReport, DrillVerdict, GapMs, Origin, Requests, RunReport, TimelineEntry,
    TunnelReport,
};
use crate::report::{phases, spans};
use crate::scenario::{Limits, Scenario};
use crate::time::{now, since, whole_ms};
use std::time::Instant;
use twinsite_model::drill::SUMMARY_BYTES_MAX;
use twinsite_model::spec::SessionStoreKind;
use twinsite_model::{ClusterSpec, Event, FloatingIpName, WallTime};

pub(super) struct ReportInput<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) spec: &'a ClusterSpec,
    pub(super) ip: &'a FloatingIpName,
    pub(super) limits: Limits,
    pub(super) began: WallTime,
    pub(super) fault: (Instant, WallTime),
    pub(super) recording: Recording,
    pub(super) journal: Vec<DrillEvent>,
    pub(super) actions: Vec<(Instant, String)>,
    pub(super) expectations: Vec<Check>,
    pub(super) broken: Vec<String>,
    pub(super) aborted: bool,
    /// The owner before the first step and after the cluster settled.
    pub(super) owners: (Option<String>, Option<String>),
}

impl ReportInput<'_> {
    /// Builds the report. The gap also covers the return phase, because that affects users too.
    pub(super) fn report(self) -> DrillReport {
        let (fault, fault_wall) = self.fault;
        let journal: Vec<_> = self
            .journal
            .iter()
            .filter(|item| is_about(&item.event, self.ip))
            .cloned()
            .collect();

        let observed = Period {
            from: fault,
            to: now(),
        };
        let gap = gap::http(
            &self.recording.answers,
            Kind::NewConnection,
            observed.from,
            observed.to,
        );
        let mut spans = spans::of_clients(&self.recording, observed, |at| since(fault, at));

        // A live drill has no keep-alive or WebSocket clients.
        spans.gaps.retain(|gap| gap.clients == "new connections");
        spans.phases = phases::spans(&journal, fault_wall);

        let run = RunReport {
            run: 1,
            gap_ms: GapMs {
                http: gap.map(|gap| whole_ms(gap.to - gap.from)),
                ..GapMs::default()
            },
            phases_ms: phases::of(&spans.phases),
            requests: Requests::from(&self.recording.requests),
            connects: Requests::from(&self.recording.connects),
            attempts: Attempts::of(&self.recording.requests, &self.recording.connects),
            tunnels: TunnelReport::default(),
            logins_lost: 0,
            participants_lost: 0,
            answering: None,
            owner_before: self.owners.0.clone(),
            owner_after: self.owners.1.clone(),
            timeline: self.timeline(),
            // The logs are on other machines.
            logs: Vec::new(),
            machine_stalled_ms: None,
            expectations: self.expectations,
            broken: self.broken,
            aborted: self.aborted,
            spans,
        };

        let audit = audit(&self.recording, &journal, &[], &[], self.fault.0);
        let is_clean = audit.broken().is_empty();
        let on = measured_on(self.spec, self.limits);
        let mut report = judge_on(self.scenario, &on, self.began, vec![run], audit);

        // As in a local drill, only the audit decides the verdict of an aborted drill.
        if self.aborted && is_clean {
            report.verdict = DrillVerdict::Aborted;
        }
        report
    }

    fn timeline(&self) -> Vec<TimelineEntry> {
        let (fault, fault_wall) = self.fault;
        let name = |id| {
            let node = self.spec.node(id);
            node.map_or_else(|| format!("node {id}"), |node| node.name.to_string())
        };
        let entry = |at_ms, source: &'static str, what| TimelineEntry {
            at_ms,
            source: source.into(),
            what,
        };
        let done = self
            .actions
            .iter()
            .map(|(at, what)| entry(since(fault, *at), "drill", what.clone()));

        let events = self
            .journal
            .iter()
            .filter(|item| is_about(&item.event, self.ip))
            .filter_map(|item| {
                let at = item.at.0.cast_signed() - fault_wall.0.cast_signed();
                Some(entry(
                    at,
                    "cluster",
                    phases::describe_event(&item.event, name)?,
                ))
            });

        let answered = phases::owner_response_lines(&self.recording.answers, fault);
        let answered = answered
            .into_iter()
            .map(|(at, what)| entry(since(fault, at), "clients", what));
        let mut entries: Vec<_> = done.chain(events).chain(answered).collect();
        entries.sort_by_key(|entry| entry.at_ms);
        entries
    }
}

fn measured_on(spec: &ClusterSpec, limits: Limits) -> MeasurementContext {
    MeasurementContext {
        origin: Origin::Live,
        profile: spec.profile,
        embedded: spec.sessions.store == SessionStoreKind::Embedded,
        limits,
        aborted: false,
    }
}

/// Whether an event concerns this address, or no particular address.
pub(super) fn is_about(event: &Event, ip: &FloatingIpName) -> bool {
    match event {
        Event::OperationBegan { ip: of, .. }
        | Event::Retargeted { ip: of, .. }
        | Event::StepStarted { ip: of, .. }
        | Event::StepFinished { ip: of, .. }
        | Event::Fenced { ip: of, .. }
        | Event::OwnerChanged { ip: of, .. }
        | Event::OperationEnded { ip: of, .. }
        | Event::ProviderCallSent { ip: of, .. }
        | Event::ProviderCallRecalled { ip: of, .. }
        | Event::ProviderCallEnded { ip: of, .. } => of == ip,
        _ => true,
    }
}

/// Returns the result of a drill that failed to get its first cluster status.
pub(super) fn not_begun(
    scenario: &Scenario,
    spec: &ClusterSpec,
    began: WallTime,
    why: &str,
) -> super::LiveDrillResult {
    let mut report = judge_on(
        scenario,
        &measured_on(spec, Limits::default()),
        began,
        Vec::new(),
        Audit::clean(),
    );
    report.broken.insert(0, format!("aborted: {why}"));
    report.verdict = DrillVerdict::Aborted;
    super::LiveDrillResult {
        outcome: twinsite_model::DrillOutcome::Aborted,
        report,
    }
}

/// Returns the report as the cluster stores it: compact JSON within the size limit. To make it fit,
/// lines in the middle of the timeline are replaced by a note.
pub fn summary(report: &DrillReport) -> String {
    let mut report = report.clone();
    let mut left_out = 0_u64;

    loop {
        // Serialising a report cannot fail.
        let json = serde_json::to_string(&report).unwrap_or_default();
        if json.len() <= SUMMARY_BYTES_MAX {
            return json;
        }

        let longest = report
            .runs
            .iter_mut()
            .map(|run| &mut run.timeline)
            .max_by_key(|timeline| timeline.len());
        let Some(timeline) = longest.filter(|timeline| timeline.len() > 2) else {
            return shortened_summary(report);
        };

        let middle = timeline.len() / 2;
        let half = (timeline.len() / 4).max(1);
        let removed: Vec<_> = timeline.drain(middle - half..middle).collect();

        // Do not count an earlier omission note as a line.
        let lines = removed
            .iter()
            .filter(|entry| entry.source != LEFT_OUT)
            .count() as u64;

        // Only the note was left in the middle, so the timeline is not the cause of the size.
        if lines == 0 {
            return shortened_summary(report);
        }

        left_out += lines;
        timeline.retain(|entry| entry.source != LEFT_OUT);
        let at_ms = removed.first().map_or(0, |entry| entry.at_ms);
        let what = format!("{left_out} lines are left out here");
        timeline.insert(
            (middle - half).min(timeline.len()),
            TimelineEntry {
                at_ms,
                source: LEFT_OUT.into(),
                what,
            },
        );
    }
}

/// Source of the timeline note about omitted lines.
const LEFT_OUT: &str = "report";

/// Shortens the findings and drops the timeline. Returns an empty string if the report is still too
/// long.
fn shortened_summary(mut report: DrillReport) -> String {
    let lines = 8;
    report.broken.truncate(lines);
    report.audit.evidence.truncate(lines);
    for run in &mut report.runs {
        run.broken.truncate(lines);
        run.timeline.clear();
    }

    let evidence = report.audit.evidence.iter_mut();
    let broken = report.runs.iter_mut().flat_map(|run| &mut run.broken);
    for line in report.broken.iter_mut().chain(evidence).chain(broken) {
        *line = line.chars().take(200).collect();
    }

    let json = serde_json::to_string(&report).unwrap_or_default();
    if json.len() <= SUMMARY_BYTES_MAX {
        json
    } else {
        String::new()
    }
}
