//! Checks the link to a reachable node: round-trip time, delivery of large messages, and clock
//! offset.

use std::time::Duration;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_model::{NodeId, WallTime};
use twinsite_node::peer::{PeerClient, PingResult};
use twinsite_node::tasks::LARGE_PACKETS_LOST;

/// Number of small messages, sent in sequence. The fastest counts, because the aim is to measure
/// distance.
const ECHOES: usize = 5;
/// Timeout for each message.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Size of the large message. It exceeds one packet, even a jumbo frame (9,000 bytes).
const LARGE: usize = 16 << 10;
/// Clock offset that causes a warning. twinsite needs no precise wall clock, but operators who
/// compare logs do.
const CLOCKS_DIFFER_MAX: Duration = Duration::from_secs(1);

/// Problems and warnings about the link.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Findings {
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// Measures the link to a node that has already responded.
pub(super) async fn check_link(
    peers: &PeerClient,
    node: NodeId,
    round_trip_max: Duration,
) -> Findings {
    let mut quickest: Option<(PingResult, WallTime)> = None;
    for _ in 0..ECHOES {
        if let Ok(echo) = peers.echo(node, 0, TIMEOUT).await
            && quickest.is_none_or(|(known, _)| echo.took < known.took)
        {
            quickest = Some((echo, TokioRuntime::wall_now()));
        }
    }

    let large_pass = peers.echo(node, LARGE, TIMEOUT).await.is_ok();
    quickest
        .map(|(echo, now)| evaluate(echo, now, large_pass, round_trip_max))
        .unwrap_or_default()
}

/// Evaluates the measurements. `now` is this host's clock when the response arrived.
fn evaluate(
    echo: PingResult,
    now: WallTime,
    large_pass: bool,
    round_trip_max: Duration,
) -> Findings {
    let mut found = Findings::default();
    if echo.took >= round_trip_max {
        found.problems.push(format!(
            "messages take {:.1} ms for a round trip; at {:.1} ms or more, leases may expire: \
             `profile = \"wan\"` allows more",
            echo.took.as_secs_f64() * 1e3,
            round_trip_max.as_secs_f64() * 1e3
        ));
    }

    if !large_pass {
        found.problems.push(LARGE_PACKETS_LOST.to_owned());
    }

    // Assume that the peer read its clock halfway through the round trip.
    let here = WallTime(
        now.0
            .saturating_sub(u64::try_from(echo.took.as_millis()).unwrap_or(u64::MAX) / 2),
    );

    let there = echo.clock;
    let (differ, word) = match there.since(here) {
        Duration::ZERO => (here.since(there), "behind"),
        ahead => (ahead, "ahead of"),
    };

    // The offset is uncertain by half the round-trip time.
    if differ > CLOCKS_DIFFER_MAX + echo.took / 2 {
        found.warnings.push(format!(
            "its clock is {:.1} s {word} this host's: enable NTP on both (`timedatectl \
             set-ntp true`)",
            differ.as_secs_f64()
        ));
    }

    found
}

#[cfg(test)]
mod tests {
    use crate::commands::check::network::link_quality::*;

    const NOW: WallTime = WallTime(1_800_000_000_000);
    const MAX: Duration = Duration::from_millis(250);

    fn echo(took: u64, ahead: i64) -> PingResult {
        PingResult {
            took: Duration::from_millis(took),
            clock: WallTime(NOW.0.saturating_add_signed(ahead)),
            caller_incarnation: None,
        }
    }

    #[test]
    fn a_good_link_has_no_findings() {
        assert_eq!(evaluate(echo(12, -6), NOW, true, MAX), Findings::default());
    }

    #[test]
    fn high_latency_or_a_small_mtu_is_a_problem() {
        let found = evaluate(echo(250, 0), NOW, true, MAX);
        assert!(found.problems[0].contains("take 250.0 ms"), "{found:?}");
        let found = evaluate(echo(12, 0), NOW, false, MAX);
        assert!(found.problems[0].contains("MTU"), "{found:?}");
    }

    #[test]
    fn clock_offset_warns_in_both_directions() {
        for (ahead, expected) in [(-5_006, "5.0 s behind"), (4_994, "5.0 s ahead of")] {
            let found = evaluate(echo(12, ahead), NOW, true, MAX);
            assert!(found.warnings[0].contains(expected), "{found:?}");
            assert_eq!(found.problems, Vec::<String>::new());
        }
    }
}
