//! The overview as lines for a terminal, the most important first.

use crate::overview::{Fact, Overview, Severity, TimelineEntry, counted, duration};
use anstyle::{AnsiColor, Style};
use twinsite_api::view::outage_length;
use twinsite_diagnostics::one_line;

/// Width of the bars of the timeline, in columns.
const BAR_COLUMNS: u64 = 30;

/// Returns the lines of an overview. Long texts are wrapped at `width` columns.
pub fn lines(overview: &Overview, width: usize) -> Vec<String> {
    let mut screen = Screen {
        lines: Vec::new(),
        width: width.max(40),
    };
    screen.fact(&overview.cluster, &overview.headline);
    screen.fact("quorum", &overview.quorum);
    for address in &overview.addresses {
        screen.heading(&format!("{} {}", address.name, address.address));
        screen.fact("owner", &address.owner);
        screen.fact("served", &address.served);
        screen.fact("failover", &address.failover);
        if let Some(availability) = &address.availability {
            screen.fact("available", availability);
        }
    }

    if !overview.problems.is_empty() {
        screen.heading("Problems");
    }

    for problem in &overview.problems {
        let cause = format!("{}. {}", problem.title, problem.consequence);
        screen.row("", problem.severity, &cause);
        screen.row("", problem.severity, &problem.remedy);
        for line in &problem.details {
            screen.row("", problem.severity, &format!("- {line}"));
        }
        if let Some(runbook) = &problem.runbook {
            screen.row(
                "",
                problem.severity,
                &format!("- Runbook: {}", runbook.path),
            );
        }
    }

    for site in &overview.sites {
        screen.heading(&format!("Site {}", site.name));
        for node in &site.nodes {
            let counts = [
                (node.rooms.filter(|rooms| *rooms > 0), "room"),
                (node.connections, "connection"),
            ]
            .into_iter();
            let counts = counts.filter_map(|(count, noun)| Some(counted(count?, noun)));
            let load: String = counts
                .chain(node.carrying.clone())
                .flat_map(|part| [", ".to_owned(), part])
                .collect();
            screen.row(
                &node.name,
                node.status.severity,
                &format!("{}, {}{load}", node.kind, node.status.text),
            );
        }

        let is_healthy = |severity| severity == Severity::Good;
        let others: Vec<_> = site
            .upstreams
            .iter()
            .filter(|it| !is_healthy(it.status.severity))
            .collect();
        if others.len() < site.upstreams.len() {
            let healthy = site.upstream_count - others.len();
            screen.row(
                "upstreams",
                Severity::Good,
                &format!("{healthy} of {} healthy", site.upstream_count),
            );
        }

        for upstream in others {
            screen.fact(&upstream.name, &upstream.status);
        }
    }

    screen.heading("Links, Redis and certificates");
    overview
        .links
        .iter()
        .for_each(|link| screen.fact(&link.sites.join("-"), &link.status));
    overview
        .redis
        .iter()
        .for_each(|fact| screen.fact("redis", fact));

    overview
        .certificates
        .iter()
        .for_each(|fact| screen.fact("certificate", fact));
    screen.heading("Timeline");
    for drill in &overview.drills {
        screen.row(
            "drill",
            drill.outcome.severity,
            &format!("{}: {}", drill.name, drill.outcome.text),
        );
    }

    let longest = overview
        .timeline
        .iter()
        .map(|entry| entry.duration_ms)
        .max()
        .unwrap_or(0);

    for entry in &overview.timeline {
        let age = format!(
            "{} ago",
            duration(overview.now_ms.saturating_sub(entry.began_ms))
        );

        let text = format!(
            "{} {} {}, {}",
            bar(entry, longest),
            entry.title,
            entry.outage_ms.map_or_else(
                || duration(entry.duration_ms),
                |ms| match ms {
                    0 => "(no outage)".to_owned(),
                    _ => format!(
                        "(outage {})",
                        outage_length(ms, entry.is_outage_lower_bound)
                    ),
                }
            ),
            entry.outcome.text
        );
        screen.row(&age, entry.outcome.severity, &text);
    }

    screen.lines
}

/// Draws the duration of an entry to scale.
fn bar(entry: &TimelineEntry, longest_ms: u64) -> String {
    let filled = (entry.duration_ms * BAR_COLUMNS).div_ceil(longest_ms.max(1));
    (0..BAR_COLUMNS)
        .map(|column| if column < filled { '#' } else { '.' })
        .collect()
}

struct Screen {
    lines: Vec<String>,
    width: usize,
}

impl Screen {
    fn heading(&mut self, text: &str) {
        let bold = Style::new().bold();
        self.lines.push(format!("{bold}{}{bold:#}", one_line(text)));
    }

    fn fact(&mut self, label: &str, fact: &Fact) {
        self.row(label, fact.severity, &fact.text);
    }

    /// Adds a row. Its mark repeats the colour, for terminals without colours.
    fn row(&mut self, label: &str, severity: Severity, text: &str) {
        let (mark, colour) = match severity {
            Severity::Good => ("ok", AnsiColor::Green),
            Severity::Unknown => ("??", AnsiColor::White),
            Severity::Warning => ("! ", AnsiColor::Yellow),
            Severity::Critical => ("!!", AnsiColor::Red),
        };
        let style = colour.on_default().bold();
        let label = format!("{:<12}", one_line(label));
        let indent = label.chars().count() + 4;
        let mut line = format!(" {style}{mark}{style:#} {label}");

        let mut columns = indent;
        for word in one_line(text).split(' ') {
            let length = word.chars().count() + 1;
            if columns + length > self.width && columns > indent {
                self.lines
                    .push(std::mem::replace(&mut line, " ".repeat(indent)));
                columns = indent;
            }
            line += &format!(" {word}");
            columns += length;
        }
        self.lines.push(line);
    }
}
