//! `explain`: the reasons for the current placement, and the failover forecast.

use super::quorum::read;
use crate::commands::arguments::ExplainArguments;
use crate::commands::connect::connect;
use crate::error::{CliError, Exit};
use crate::{format, output};
use serde_json::{Value, json};
use std::fmt::Write;
use twinsite_api::v1;

/// `twinsite explain`.
pub(crate) async fn run(arguments: &ExplainArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let ((state, all), exit) = read(&client, async |client| {
        let state = client.state().await?.state.unwrap_or_default();
        let ips: Vec<_> = match &arguments.ip {
            Some(ip) => vec![ip.to_string()],
            None => state
                .floating_ips
                .iter()
                .map(|ip| ip.name.clone())
                .collect(),
        };
        let mut all = Vec::new();
        for ip in ips {
            all.push(client.explain(Some(&ip)).await?);
        }
        Ok((state, all))
    })
    .await?;

    if arguments.client.json {
        output::json(&Value::Array(all.iter().map(to_json).collect()))?;
    } else {
        for explanation in &all {
            output::escaped(&text(explanation))?;
        }
        if !state.without_media {
            output::line(&announced_text(&state.upstreams))?;
        }
    }
    Ok(exit)
}

pub(crate) fn text(explained: &v1::Explanation) -> String {
    let mut text = format!("{}\n", explained.floating_ip);
    let mut say = |head: &str, line: String| {
        let _ = writeln!(text, "  {head:<12}{line}"); // writing to a string cannot fail
    };

    match explained
        .owner
        .as_ref()
        .and_then(|owner| Some((owner, owner.owner.as_ref()?)))
    {
        None => say("owner", "nobody".to_owned()),
        Some((why, owner)) => {
            say(
                "owner",
                format!(
                    "{} at {}, token {}",
                    owner.node_name,
                    owner.site,
                    format::token(owner.token.as_ref())
                ),
            );
            if why.operation > 0 {
                let kind = format::kind(why.kind());
                let reason = format::reason(why.reason());
                say("because", format!("{kind} {}: {reason}", why.operation));
            }

            let lease = match why.last_grant_age_ms {
                Some(age) => format!("last renewed {age} ms ago"),
                None => "not renewed in this leader's term yet".to_owned(),
            };
            if explained.by_leader {
                say(
                    "lease",
                    if why.heard {
                        lease
                    } else {
                        format!("{lease}; the owner DOES NOT REPORT")
                    },
                );
            }
        }
    }

    if let Some(moving) = &explained.moving {
        let kind = format::kind(moving.kind());
        let step = format::step(moving.step());
        let waiting = &moving.waiting_for;
        say(
            "moving",
            format!(
                "{kind} {} to {}: {step}, waiting for {waiting}",
                moving.operation, moving.target_name
            ),
        );
    }

    for quiet in &explained.quiet {
        say("no move", quiet.text.clone());
        for rule in quiet.rules.iter().filter(|rule| !rule.satisfied) {
            say("", format!("rule {}: {}", rule.rule, rule.detail));
        }
    }

    if let Some(forecast) = &explained.failover {
        match forecast.possible {
            Some(true) => {
                say(
                    "on failure",
                    format!(
                        "{} would take over: {}",
                        forecast.target_name,
                        forecast.outages()
                    ),
                );
            }
            Some(false) => {
                say(
                    "on failure",
                    format!("NO NODE would take over: {}", forecast.why_not.join("; ")),
                );
            }
            None => {}
        }
    }

    for candidate in &explained.candidates {
        match candidate.rank {
            Some(rank) => say(
                "candidate",
                format!("{}. {}", rank + 1, candidate.node_name),
            ),
            None => say("not", candidate.unfit.clone()),
        }
    }

    for candidate in explained
        .candidates
        .iter()
        .filter(|it| explained.tolerated_failures.is_some() && !it.grade.is_empty())
    {
        let v1::Candidate {
            node_name,
            grade,
            grade_cause,
            grade_age_ms,
            ..
        } = candidate;
        let cause = if grade_cause.is_empty() {
            String::new()
        } else {
            format!(" for {} s: {grade_cause}", grade_age_ms / 1_000)
        };
        say("grade", format!("{node_name}: {grade}{cause}"));
    }

    for proof in &explained.proofs {
        let head = if proof.has_failed() {
            "FAILED"
        } else {
            &proof.finding
        };
        say(head, proof.text());
    }

    if let Some(tolerated) = explained.tolerated_failures {
        let failures = if tolerated == 1 {
            "failure"
        } else {
            "failures"
        };
        say(
            "tolerates",
            format!("{tolerated} more voter {failures} while keeping a quorum"),
        );
    }

    text
}

/// Formats the media address that each instance announces, its age, and the expected address if
/// that differs.
pub(crate) fn announced_text(upstreams: &[v1::UpstreamState]) -> String {
    let mut text = "announced for media\n".to_owned();
    for upstream in upstreams.iter().filter(|upstream| !upstream.tcp) {
        let v1::UpstreamState {
            name,
            site,
            announced_ip,
            announced_since_ms,
            expected_ip,
            ..
        } = upstream;

        let what = match (announced_ip.as_str(), expected_ip.as_str()) {
            ("", expected) if upstream.invalid_announcement.is_some() => {
                let expected = if expected.is_empty() {
                    "an address"
                } else {
                    expected
                };
                format!(
                    "{}, and SHOULD BE {expected}",
                    super::upstream_text::announcement(upstream)
                )
            }
            ("", _) => "unknown: the instance does not report it".to_owned(),
            (announced, expected) => {
                let since = if *announced_since_ms > 0 {
                    format::ago(*announced_since_ms)
                } else {
                    "?".to_owned()
                };
                let differs = !expected.is_empty() && announced != expected;
                let wrong = if differs {
                    format!(", and SHOULD BE {expected}")
                } else {
                    String::new()
                };
                format!("{announced} for {since}{wrong}")
            }
        };
        let _ = writeln!(text, "  {name} at {site}: {what}"); // writing to a string cannot fail
    }
    text
}

fn to_json(explained: &v1::Explanation) -> Value {
    json!({
        "floating_ip": explained.floating_ip,
        "by_leader": explained.by_leader,
        "owner": explained.owner.as_ref().map(|why| json!({
            "node": why.owner.as_ref().map(|owner| &owner.node_name),
            "token": why.owner.as_ref().map(|owner| format::token(owner.token.as_ref())),
            "operation": (why.operation > 0).then_some(why.operation),
            "reason": format::reason(why.reason()),
            "last_grant_age_ms": why.last_grant_age_ms,
            "heard": why.heard,
        })),
        "moving": explained.moving.as_ref().map(|moving| json!({
            "operation": moving.operation,
            "kind": format::kind(moving.kind()),
            "to": moving.target_name,
            "step": format::step(moving.step()),
            "waiting_for": moving.waiting_for,
        })),
        "quiet": explained.quiet.iter().map(|quiet| json!({
            "code": quiet.code,
            "text": quiet.text,
            "rules": quiet.rules.iter().map(rule_json).collect::<Vec<_>>(),
        })).collect::<Vec<_>>(),
        "failover": explained.failover.as_ref().map(|forecast| json!({
            "possible": forecast.possible,
            "to": forecast.target_name,
            "after_crash_ms": forecast.after_crash_ms,
            "after_silence_ms": forecast.after_silence_ms,
            "after_crash_moves": forecast.after_crash_moves,
            "after_silence_moves": forecast.after_silence_moves,
            "why_not": forecast.why_not,
        })),
        "candidates": explained.candidates.iter().map(|candidate| json!({
            "node": candidate.node_name,
            "rank": candidate.rank,
            "unfit": (!candidate.unfit.is_empty()).then_some(&candidate.unfit),
            "grade": (!candidate.grade.is_empty()).then_some(&candidate.grade),
            "grade_cause": (!candidate.grade_cause.is_empty()).then_some(&candidate.grade_cause),
            "grade_age_ms": candidate.grade_age_ms,
        })).collect::<Vec<_>>(),
        "proofs": explained.proofs.iter().map(|proof| json!({
            "node": proof.node_name,
            "kind": proof.kind,
            "part": proof.part,
            "finding": proof.finding,
            "age_ms": proof.age_ms,
            "why": (!proof.why.is_empty()).then_some(&proof.why),
            "remedy": (!proof.remedy.is_empty()).then_some(&proof.remedy),
        })).collect::<Vec<_>>(),
        "tolerated_failures": explained.tolerated_failures,
    })
}

pub(crate) fn rule_json(rule: &v1::RuleResult) -> Value {
    json!({
        "rule": rule.rule,
        "satisfied": rule.satisfied,
        "overridden": rule.overridden,
        "detail": rule.detail,
    })
}
