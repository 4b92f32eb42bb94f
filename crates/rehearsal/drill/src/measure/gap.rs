//! How long clients got no answer.

use super::hosts::Period;
use super::{Kind, ResponseRecord, Tunnel};
use std::time::{Duration, Instant};

/// Returns the longest period without a response that touches the window. `moments` are the times
/// of all responses, in any order. A gap may start at the last response before the window, and ends
/// at the window's end at the latest.
pub fn longest(moments: impl IntoIterator<Item = Instant>, from: Instant, to: Instant) -> Period {
    let mut moments: Vec<_> = moments.into_iter().filter(|moment| *moment <= to).collect();
    moments.sort_unstable();
    let first_inside = moments.partition_point(|moment| *moment <= from);
    let before = first_inside
        .checked_sub(1)
        .and_then(|index| moments.get(index))
        .copied()
        .unwrap_or(from);
    let mut last = before;
    let mut longest = Period {
        from: before,
        to: before,
    };

    for moment in moments.drain(..).skip(first_inside).chain([to]) {
        if moment.duration_since(last) > longest.lasts() {
            longest = Period {
                from: last,
                to: moment,
            };
        }
        last = moment;
    }
    longest
}

/// Returns the longest period in which no HTTP client of this kind got a response.
pub fn http(answers: &[ResponseRecord], kind: Kind, from: Instant, to: Instant) -> Option<Period> {
    let mut moments = answers
        .iter()
        .filter(|answer| answer.kind == kind && answer.floating)
        .peekable();
    moments.peek()?;
    Some(longest(moments.map(|answer| answer.received), from, to))
}

/// Returns the longest period in which no participant got an echo of its messages.
pub fn websocket(answers: &[ResponseRecord], from: Instant, to: Instant) -> Option<Period> {
    let answers = answers
        .iter()
        .filter(|answer| answer.kind == Kind::Tunnel && answer.sent.is_some());
    let mut moments = answers.map(|answer| answer.received).peekable();
    moments.peek()?;
    Some(longest(moments, from, to))
}

/// Statistics of lost and re-established WebSocket connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tunnels {
    /// Number of connections lost within the window.
    pub lost: usize,
    /// Number of affected participants that had reconnected by the end of the window.
    pub back: usize,
    /// The longest time that a participant was disconnected.
    pub longest: Duration,
}

/// Counts the tunnels that were lost between `from` and `to`, and those that were re-established.
pub fn tunnels(tunnels: &[Tunnel], from: Instant, to: Instant) -> Tunnels {
    let mut found = Tunnels::default();
    for tunnel in tunnels {
        let Some(lost) = tunnel.lost.filter(|lost| (from..=to).contains(lost)) else {
            continue;
        };

        found.lost += 1;
        let successors = tunnels.iter().filter(|other| {
            other.participant == tunnel.participant
                && other.opened > tunnel.opened
                && other.opened <= to
        });

        // For the participant the outage starts at the last message, not when the loss is detected.
        let silent_since = tunnel.last.min(lost).max(from);
        let back = successors.map(|other| other.opened).min();
        found.back += usize::from(back.is_some());
        found.longest = found
            .longest
            .max(back.unwrap_or(to).duration_since(silent_since));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_gap_is_between_the_last_answer_before_and_the_first_after() {
        let start = Instant::now();
        let at = |ms: u32| start + ms * MS;
        let moments = [10, 12, 14, 380, 382].map(at);
        assert_eq!(
            longest(moments, at(15), at(400)),
            Period {
                from: at(14),
                to: at(380)
            }
        );

        // An earlier gap does not belong to this fault.
        let moments = [10, 200, 202, 230, 240].map(at);
        assert_eq!(longest(moments, at(203), at(241)).lasts(), 28 * MS);
    }

    #[test]
    fn an_outage_without_end_counts_to_the_end_of_the_window() {
        let start = Instant::now();
        let at = |ms: u32| start + ms * MS;
        assert_eq!(
            longest([at(10)], at(11), at(500)),
            Period {
                from: at(10),
                to: at(500)
            }
        );
        assert_eq!(longest([], at(100), at(500)).lasts(), 400 * MS);

        // Responses after the window are ignored.
        assert_eq!(
            longest([at(10), at(900)], at(11), at(500)).lasts(),
            490 * MS
        );
    }

    #[test]
    fn a_disconnection_lasts_from_last_message_to_next_welcome() {
        let start = Instant::now();
        let at = |ms: u32| start + ms * MS;
        let tunnel = |participant, opened, last, lost: Option<u32>| Tunnel {
            participant,
            room: 0,
            instance: "gra-meet-1".parse().unwrap(),
            opened: at(opened),
            last: at(last),
            lost: lost.map(at),
        };

        let seen = [
            tunnel(0, 0, 100, Some(150)),
            tunnel(0, 400, 900, None),
            tunnel(1, 0, 900, None),
            tunnel(2, 0, 100, Some(120)),
        ];
        let found = tunnels(&seen, at(100), at(900));
        assert_eq!(
            found,
            Tunnels {
                lost: 2,
                back: 1,
                longest: 800 * MS
            }
        );
    }
}
