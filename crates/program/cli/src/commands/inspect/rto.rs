//! `rto`: the duration of past moves by phase, as an estimate for the next one.

use super::quorum::read;
use crate::commands::arguments::QueryArguments;
use crate::commands::connect::connect;
use crate::error::{CliError, Exit};
use crate::{format, output};
use serde_json::{Value, json};
use twinsite_api::v1;

/// `twinsite rto`.
pub(crate) async fn run(arguments: &QueryArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let (
        v1::GetLedgerResponse {
            rows, availability, ..
        },
        exit,
    ) = read(&client, async |client| client.failover_stats().await).await?;
    if arguments.client.json {
        output::json(&Value::Array(rows.iter().map(row_json).collect()))?;
        return Ok(exit);
    }

    for address in &availability {
        output::line(&format!(
            "availability of {}: {}",
            address.floating_ip,
            address.text()
        ))?;
    }

    if rows.is_empty() {
        output::line(
            "no address has moved from one owner to another yet; `twinsite drill` rehearses it",
        )?;
    } else {
        output::line(&text(&rows))?;
    }

    Ok(exit)
}

fn row_json(row: &v1::LedgerRow) -> Value {
    let steps = row.steps.iter().map(|step| {
        let mut value = spread_json(step.spread.as_ref());
        value["step"] = json!(format::step(step.step()));
        value
    });
    json!({
        "way": format::trigger(row.way()),
        "steps": steps.collect::<Vec<_>>(),
        "handover": spread_json(row.handover.as_ref()),
        "outage": spread_json(row.outage.as_ref()),
        "whole": spread_json(row.whole.as_ref()),
    })
}

fn spread_json(spread: Option<&v1::Spread>) -> Value {
    spread.map_or(Value::Null, |spread| {
        json!({
            "count": spread.count,
            "median_ms": spread.median_ms,
            "p90_ms": spread.p90_ms,
            "p99_ms": spread.p99_ms,
            "max_ms": spread.max_ms,
        })
    })
}

/// Formats the durations for each move trigger, followed by a legend.
fn text(rows: &[v1::LedgerRow]) -> String {
    let mut table = output::table(&["MOVES", "PHASE", "COUNT", "MEDIAN", "P90", "P99", "LONGEST"]);
    for row in rows {
        let way = format::trigger(row.way());
        let steps = row
            .steps
            .iter()
            .map(|step| (format::step(step.step()), step.spread.as_ref()));
        let sums = [
            ("= handover", row.handover.as_ref()),
            ("= outage", row.outage.as_ref()),
            ("= whole", row.whole.as_ref()),
        ];

        for (phase, spread) in steps.chain(sums) {
            let Some(spread) = spread else { continue };
            let ms = |ms: u64| format!("{ms} ms");

            // A percentile of few moves only repeats the longest one.
            let percentile = |least, value| {
                if spread.count < least {
                    "-".to_owned()
                } else {
                    ms(value)
                }
            };

            table.add_row([
                way.to_owned(),
                phase.to_owned(),
                spread.count.to_string(),
                ms(spread.median_ms),
                percentile(10, spread.p90_ms),
                percentile(100, spread.p99_ms),
                percentile(2, spread.max_ms),
            ]);
        }
    }

    format!(
        "{table}\n\n\
         handover: from the fence until the new owner holds the address; outage: the time \
         without service;\n\
         whole: from the decision to the external verification.\n\
         planned: the owner released the address; released: its process had ended; silent: its \
         lease expired first; attested: by an operator."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_its_phases_and_sums() {
        let spread = |ms| {
            Some(v1::Spread {
                count: 3,
                median_ms: ms,
                p90_ms: ms,
                p99_ms: ms,
                max_ms: ms,
            })
        };
        let fence = v1::LedgerStep {
            step: v1::Step::Fence.into(),
            spread: spread(5),
        };

        let row = v1::LedgerRow {
            way: v1::MoveWay::Released.into(),
            steps: vec![fence],
            handover: spread(9),
            outage: spread(12),
            whole: spread(70),
        };

        let text = text(std::slice::from_ref(&row));
        let lines: Vec<Vec<_>> = text
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(
            lines[1],
            ["released", "fence", "3", "5", "ms", "-", "-", "5", "ms"]
        );
        assert_eq!(lines[2][..5], ["released", "=", "handover", "3", "9"]);

        let json = row_json(&row);
        assert_eq!(
            (&json["way"], &json["steps"][0]["step"]),
            (&json!("released"), &json!("fence"))
        );
        assert_eq!(json["whole"]["p99_ms"], 70);
    }
}
