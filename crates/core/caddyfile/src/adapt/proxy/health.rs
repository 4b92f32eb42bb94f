//! Timing of health checks. Caddy has one timing per `reverse_proxy`; twinsite probes each upstream
//! once for all routes.

use crate::adapt::diagnostics::Diagnostics;
use crate::adapt::values::{duration, line};
use crate::document::Directive;
use crate::location::SourceLocation;
use std::time::Duration;
use twinsite_model::spec::{HealthSpec, HumanDuration};

/// The longest time to detect a dead upstream that a Caddyfile may ask for.
const SLOW: Duration = Duration::from_secs(10);

/// The health settings of one `reverse_proxy`, each with its source location.
#[derive(Debug, Default)]
pub(crate) struct ParsedHealth {
    interval: Option<(Duration, SourceLocation)>,
    timeout: Option<(Duration, SourceLocation)>,
    rise: Option<(u32, SourceLocation)>,
    fall: Option<(u32, SourceLocation)>,
    eject_after: Option<(u32, SourceLocation)>,
    eject_for: Option<(Duration, SourceLocation)>,
}

impl ParsedHealth {
    /// Whether failed requests count.
    pub(crate) const fn counts_failures(&self) -> bool {
        self.eject_for.is_some() || self.eject_after.is_some()
    }

    /// Warns where Caddy's defaults are more patient with a health page than twinsite's.
    pub(crate) fn warn_of_defaults(&self, place: &SourceLocation, notes: &mut Diagnostics) {
        let ours = HealthSpec::default();
        if self.timeout.is_none() {
            let what = format!(
                "Caddy waits 5s for the health page, and twinsite {}",
                ours.timeout
            );
            notes.warn_unless_meeting(
                place,
                what,
                "keep this if the page is fast, or write `health_timeout`",
            );
        }

        if self.interval.is_none() {
            let what = format!(
                "Caddy probes every 30s, and each node of twinsite every {}",
                ours.interval
            );
            notes.warn_unless_meeting(
                place,
                what,
                "keep this if the page is cheap, or write `health_interval`",
            );
        }
    }

    /// Parses a line if it is a health setting, and returns whether it was.
    pub(crate) fn line(&mut self, line: &Directive, notes: &mut Diagnostics) -> bool {
        const MS: Duration = Duration::from_millis(1);
        const HOUR: Duration = Duration::from_secs(3_600);

        let place = || line.name.place.clone();
        match line.name.text.as_str() {
            "health_interval" => {
                self.interval =
                    duration::of_line(line, 50 * MS..=HOUR, notes).map(|it| (it, place()));
            }
            "health_timeout" => {
                self.timeout =
                    duration::of_line(line, 10 * MS..=HOUR / 12, notes).map(|it| (it, place()));
            }
            "health_passes" => self.rise = count(line, 100, notes).map(|it| (it, place())),
            "health_fails" => self.fall = count(line, 100, notes).map(|it| (it, place())),
            "max_fails" => self.eject_after = count(line, 10_000, notes).map(|it| (it, place())),
            "fail_duration" => {
                self.eject_for =
                    duration::of_line(line, 100 * MS..=HOUR, notes).map(|it| (it, place()));
            }
            _ => return false,
        }

        true
    }
}

fn count(line: &Directive, max: u32, notes: &mut Diagnostics) -> Option<u32> {
    let form = format!("{} NUMBER", line.name.text);
    let number = line::number(line, &form, notes)?;
    if !(1..=max).contains(&number) {
        return notes.error(
            &line.name.place,
            format!("{number} is out of bounds"),
            format!("use 1 to {max}"),
        );
    }
    Some(number)
}

/// The health settings for all upstreams. The first value of each setting wins.
#[derive(Debug, Default)]
pub(crate) struct Health {
    first: Option<ParsedHealth>,
}

impl Health {
    /// Returns the source location of the first setting.
    pub(crate) fn place(&self) -> Option<&SourceLocation> {
        let parsed = self.first.as_ref()?;
        let durations = [&parsed.interval, &parsed.timeout, &parsed.eject_for];
        let counts = [&parsed.rise, &parsed.fall, &parsed.eject_after];
        let places = durations.into_iter().flatten().map(|(_, place)| place);
        places
            .chain(counts.into_iter().flatten().map(|(_, place)| place))
            .next()
    }

    /// Merges the settings of one `reverse_proxy`. Earlier values win.
    pub(crate) fn add(&mut self, parsed: ParsedHealth, notes: &mut Diagnostics) {
        if let (Some((_, place)), None) = (&parsed.eject_after, &parsed.eject_for) {
            let what = "without `fail_duration` Caddy counts no failures; twinsite counts them, \
                 and ejects an upstream for 5s";
            notes.note(place, what, "write `fail_duration`, or remove `max_fails`");
        }

        if let (Some((2.., place)), Some(_)) = (&parsed.eject_after, &parsed.eject_for) {
            let what = "twinsite counts failures in a row; Caddy counts all within `fail_duration`";
            notes.warn_unless_meeting(
                place,
                what,
                "write a lower `max_fails` if occasional failures should eject an upstream",
            );
        }

        let Some(first) = &mut self.first else {
            self.first = Some(parsed);
            return;
        };

        keep(&mut first.interval, parsed.interval, notes);
        keep(&mut first.timeout, parsed.timeout, notes);
        keep(&mut first.rise, parsed.rise, notes);
        keep(&mut first.fall, parsed.fall, notes);
        keep(&mut first.eject_after, parsed.eject_after, notes);
        keep(&mut first.eject_for, parsed.eject_for, notes);
    }

    /// Drops an interval with which a failover would come too late. With Caddy on one server, no
    /// failover depended on the probes.
    pub(crate) fn drop_slow_interval(&mut self, notes: &mut Diagnostics) {
        let Some(spec) = self.spec() else { return };
        let found = spec.interval.0 * spec.fall;
        let default = HealthSpec::default().interval;
        if found <= SLOW || spec.interval.0 <= default.0 {
            return;
        }

        let Some((interval, place)) = self.first.as_mut().and_then(|it| it.interval.as_mut())
        else {
            return;
        };
        *interval = default.0;
        let what = format!(
            "with a probe every {}, a dead upstream would be found only after {}, so each node \
             probes every {default}",
            spec.interval,
            HumanDuration(found)
        );
        let remedy = "keep this if the page is cheap, or set `interval` under [health]";
        notes.warn_unless_meeting(place, what, remedy);
    }

    /// Converts the settings to a `HealthSpec`. Unset values keep twinsite's defaults.
    pub(crate) fn spec(&self) -> Option<HealthSpec> {
        self.place()?;
        let parsed = self.first.as_ref()?;
        let mut spec = HealthSpec::default();
        let duration = |setting: &Option<(Duration, SourceLocation)>| {
            setting.as_ref().map(|(it, _)| HumanDuration(*it))
        };
        let count = |setting: &Option<(u32, SourceLocation)>| setting.as_ref().map(|(it, _)| *it);
        spec.interval = duration(&parsed.interval).unwrap_or(spec.interval);
        spec.timeout = duration(&parsed.timeout).unwrap_or(spec.timeout);
        spec.rise = count(&parsed.rise).unwrap_or(spec.rise);
        spec.fall = count(&parsed.fall).unwrap_or(spec.fall);
        spec.eject_for = duration(&parsed.eject_for).unwrap_or(spec.eject_for);

        // Caddy's default is one failure if `fail_duration` enables counting.
        let ejects = parsed.eject_for.as_ref().map(|_| 1);
        spec.eject_after = count(&parsed.eject_after)
            .or(ejects)
            .unwrap_or(spec.eject_after);
        Some(spec)
    }
}

fn keep<T: PartialEq>(
    first: &mut Option<(T, SourceLocation)>,
    setting: Option<(T, SourceLocation)>,
    notes: &mut Diagnostics,
) {
    match (&first, setting) {
        (Some((is, place)), Some((other, at))) if *is != other => {
            let what = format!(
                "twinsite checks each upstream once for all routes, and line {} sets a \
                 different value, which applies",
                place.line
            );
            notes.warn(
                &at,
                what,
                "use the same value for all routes, or set it under [health]",
            );
        }
        (None, setting) => *first = setting,
        _ => {}
    }
}
