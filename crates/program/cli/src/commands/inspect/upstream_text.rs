//! Upstreams with their verdicts, as a table and as JSON.

use crate::{format, output};
use comfy_table::ColumnConstraint;
use serde_json::{Value, json};
use twinsite_api::v1;

/// Announced address as the instance reports it; empty if unknown.
pub(crate) fn announcement(upstream: &v1::UpstreamState) -> String {
    match upstream.invalid_announcement.as_deref() {
        None => upstream.announced_ip.clone(),
        Some("") => "nothing".to_owned(),
        Some(text) => format!("`{text}`, which is no address"),
    }
}

/// Formats the upstreams with their verdicts and the evidence.
pub(crate) fn upstreams_text(state: &v1::State) -> String {
    let mut table = output::table(&[
        "UPSTREAM",
        "SITE",
        "ADDRESS",
        "VERDICT",
        "FOR",
        "ANNOUNCES",
        "EVIDENCE",
    ]);
    if state.without_media
        && let Some(column) = table.column_mut(5)
    {
        column.set_constraint(ColumnConstraint::Hidden);
    }

    for upstream in &state.upstreams {
        let since = format::ago(upstream.since_ms);

        // Without the leader, the evidence is that of the last change of the verdict.
        let age = upstream
            .evidence_age_ms
            .map_or_else(|| since.clone(), |age| format!("{}s", age.div_ceil(1_000)));
        let evidence = if upstream.evidence.is_empty() {
            String::new()
        } else {
            format!("{} [{age} ago]", group_evidence(&upstream.evidence))
        };

        table.add_row([
            &*upstream.name,
            &upstream.site,
            &upstream.address,
            &verdict_text(upstream),
            &since,
            &announcement(upstream),
            &evidence,
        ]);
    }

    table.to_string()
}

/// Returns the verdict, with the server's role in a database.
fn verdict_text(upstream: &v1::UpstreamState) -> String {
    let verdict = format::verdict(upstream.verdict());
    if !upstream.writer_of.is_empty() {
        format!("{verdict}, writer")
    } else if upstream.claims_primary {
        format!("{verdict}, unused primary")
    } else if upstream.not_primary {
        "not primary".to_owned()
    } else if upstream.not_replica {
        "not replica".to_owned()
    } else if upstream.lacks_media {
        format!("{verdict}; no new rooms: no media node works")
    } else if let Some(deadline) = drain_deadline(upstream) {
        format!("{verdict}, deadline {}", format::time(deadline))
    } else {
        verdict.to_owned()
    }
}

fn drain_deadline(upstream: &v1::UpstreamState) -> Option<u64> {
    Some(upstream.drain.as_ref()?.deadline_ms).filter(|deadline| *deadline > 0)
}

/// Groups the observers by their result: `good (answers): gra-1 gra-2`. Lines in another format are
/// kept.
fn group_evidence(evidence: &[String]) -> String {
    let mut opinions: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in evidence {
        let (who, opinion) = line.split_once(": ").unwrap_or(("", line));
        match opinions.iter_mut().find(|(known, _)| *known == opinion) {
            Some((_, observers)) => observers.push(who),
            None => opinions.push((opinion, vec![who])),
        }
    }

    let texts = opinions
        .iter()
        .map(|(opinion, observers)| format!("{opinion}: {}", observers.join(" ")));
    texts.collect::<Vec<_>>().join("; ")
}

pub(crate) fn upstream_json(upstream: &v1::UpstreamState) -> Value {
    json!({
        "name": upstream.name,
        "site": upstream.site,
        "address": upstream.address,
        "verdict": format::verdict(upstream.verdict()),
        "tcp": upstream.tcp,
        "lacks_media": upstream.lacks_media,
        "not_primary": upstream.not_primary,
        "not_replica": upstream.not_replica,
        "writer_of": upstream.writer_of,
        "claims_primary": upstream.claims_primary,
        "since_ms": upstream.since_ms,
        "evidence": upstream.evidence,
        "evidence_age_ms": upstream.evidence_age_ms,
        "invalid_announcement": upstream.invalid_announcement,
        "drain": upstream.drain.is_some(),
        "drain_deadline_ms": drain_deadline(upstream),
        "announced": (!upstream.announced_ip.is_empty()).then_some(&upstream.announced_ip),
        "announced_since_ms": (upstream.announced_since_ms > 0)
            .then_some(upstream.announced_since_ms),
        "should_announce": (!upstream.expected_ip.is_empty()).then_some(&upstream.expected_ip),
    })
}

#[cfg(test)]
mod tests {
    use super::group_evidence;

    #[test]
    fn identical_evidence_is_grouped() {
        let evidence = [
            "gra-1: good (answers)",
            "gra-2: bad (503)",
            "sbg-1: good (answers)",
        ]
        .map(str::to_owned);
        assert_eq!(
            group_evidence(&evidence),
            "good (answers): gra-1 sbg-1; bad (503): gra-2"
        );
        assert_eq!(group_evidence(&[]), "");
    }
}
