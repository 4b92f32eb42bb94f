//! Tests with hosts whose blocked and unblocked periods are known, probed over a network with
//! arbitrary delays.

use super::*;
use proptest::prelude::{Strategy, prop_assert, prop_assert_eq};

const MS: Duration = Duration::from_millis(1);
const US: Duration = Duration::from_micros(1);

fn name(host: usize) -> NodeName {
    format!("gra-{}", host + 1).parse().unwrap()
}

/// The unblocked periods of each host, in microseconds.
type UnblockedPeriods = Vec<Vec<(u64, u64)>>;

/// The network between the prober and the hosts. Times are in microseconds.
#[derive(Debug, Clone)]
struct Network {
    /// Intervals between probes.
    every: Vec<u64>,
    /// Delays of a probe and of its reply.
    late: Vec<(u64, u64)>,
    lost: Vec<bool>,
}

impl Network {
    fn prompt() -> Self {
        Self {
            every: vec![1_000],
            late: vec![(50, 50)],
            lost: vec![false],
        }
    }

    /// Probes each host until `end`.
    fn ask(&self, start: Instant, lights: &UnblockedPeriods, end: u64) -> ProbeRecording {
        let mut hosts: Vec<_> = (0..lights.len())
            .map(|host| HostProbeLog::new(name(host)))
            .collect();
        let mut late = self.late.iter().cycle();
        let mut lost = self.lost.iter().cycle();
        let mut now = 0;
        let mut last = 0;
        let mut rounds = 0;

        let mut apart = 0;
        for every in self.every.iter().cycle() {
            if now > end {
                break;
            }

            for (host, lights) in hosts.iter_mut().zip(lights) {
                let (there, back) = *late.next().unwrap();
                let arrives = now + there;
                let is_unblocked = lights
                    .iter()
                    .any(|(from, to)| (*from..*to).contains(&arrives));
                let answered = is_unblocked && !lost.next().unwrap();
                let answered =
                    answered.then(|| start + u32::try_from(arrives + back).unwrap() * US);
                host.probe(Probe {
                    sent: start + u32::try_from(now).unwrap() * US,
                    answered,
                });
            }

            rounds += 1;
            apart = apart.max(*every);
            last = now;
            now += every;
        }

        let between = Some((start, start + u32::try_from(last).unwrap() * US));
        ProbeRecording {
            hosts,
            rounds,
            between,
            apart: Duration::from_micros(apart),
        }
    }
}

fn whole(start: Instant) -> Period {
    Period {
        from: start,
        to: start + Duration::from_secs(1_000),
    }
}

fn analyse(lights: UnblockedPeriods, end: u64) -> HostProbeAnalysis {
    let start = Instant::now();
    find(&Network::prompt().ask(start, &lights, end), whole(start))
}

#[test]
fn a_handover_shows_an_outage_but_no_overlap() {
    let found = analyse(vec![vec![(0, 100_000)], vec![(150_000, 300_000)]], 299_000);
    assert_eq!(found.two_hosts, DurationSummary::default());
    assert_eq!(
        found.nobody,
        DurationSummary {
            longest: 50 * MS,
            total: 50 * MS
        }
    );

    assert_eq!((found.every, found.apart), (MS, MS));
    assert_eq!(
        found
            .hosts
            .iter()
            .map(|host| host.periods.len())
            .collect::<Vec<_>>(),
        [1, 1]
    );
    assert_eq!((found.hosts[0].answers, found.hosts[0].probes), (100, 300));
    assert!(!found.unproven && found.evidence.is_empty(), "{found:?}");
}

#[test]
fn two_hosts_are_found_for_as_long_as_both_answered() {
    let found = analyse(vec![vec![(0, 200_000)], vec![(150_000, 300_000)]], 299_000);
    // The new host's first reply was read at 150.1 ms. The old host's last answered probe was sent
    // at 199 ms.
    assert_eq!(found.two_hosts.total, Duration::from_micros(48_900));
    assert_eq!(
        found.evidence[0].line,
        "gra-1 and gra-2 both answered probes for 48.9ms"
    );
    assert_eq!(found.evidence.len(), 1);
}

/// A thawed owner that answers one more probe.
#[test]
fn a_single_answer_within_the_time_of_another_host_is_found() {
    let found = analyse(
        vec![
            vec![(0, 100_000), (200_000, 200_500)],
            vec![(150_000, 300_000)],
        ],
        299_000,
    );
    assert_eq!(
        found.two_hosts,
        DurationSummary {
            longest: MS,
            total: MS
        }
    );
}

/// Two single replies do not prove an overlap, because either may have come before the other.
#[test]
fn single_replies_of_two_hosts_prove_no_overlap() {
    let found = analyse(
        vec![vec![(100_000, 100_900)], vec![(100_000, 100_900)]],
        200_000,
    );
    assert_eq!(found.two_hosts, DurationSummary::default());
    assert_eq!(
        found
            .hosts
            .iter()
            .map(|host| host.answers)
            .collect::<Vec<_>>(),
        [1, 1]
    );
}

/// The address moved away and back between two probes.
#[test]
fn a_period_without_probes_proves_no_overlap() {
    let start = Instant::now();
    let mut network = Network::prompt();
    network.every = [vec![1_000; 100], vec![100_000], vec![1_000; 100]].concat();
    let lights = vec![
        vec![(0, 110_000), (180_000, 400_000)],
        vec![(120_000, 170_000)],
    ];
    let probing = network.ask(start, &lights, 298_000);
    let found = find(&probing, whole(start));
    assert_eq!(found.two_hosts, DurationSummary::default());
    assert_eq!(found.apart, 100 * MS);
    assert_eq!(found.hosts[0].periods.len(), 1, "no probe shows an outage");
}

#[test]
fn a_lost_probe_does_not_split_a_period() {
    let start = Instant::now();
    let network = Network {
        lost: [vec![false; 50], vec![true], vec![false; 49]].concat(),
        ..Network::prompt()
    };
    let found = find(
        &network.ask(start, &vec![vec![(0, 100_000)]], 99_000),
        whole(start),
    );
    assert_eq!(found.hosts[0].periods.len(), 1);
    assert_eq!(
        found.nobody,
        DurationSummary {
            longest: MS,
            total: MS
        },
        "it may as well have been dark"
    );
}

#[test]
fn outages_are_counted_only_in_the_window() {
    let start = Instant::now();
    let probing = Network::prompt().ask(start, &vec![vec![(100_000, 200_000)], vec![]], 299_000);
    let window = Period {
        from: start + 90 * MS,
        to: start + 205 * MS,
    };
    assert_eq!(
        find(&probing, window).nobody,
        DurationSummary {
            longest: 10 * MS,
            total: 15 * MS
        }
    );
}

#[test]
fn without_any_reply_the_result_is_unproven() {
    assert!(analyse(vec![vec![], vec![]], 100_000).unproven);
}

#[test]
fn frames_of_a_blocked_host_count_unless_merely_delayed() {
    let start = Instant::now();
    let lights = vec![vec![(0, 100_000), (300_000, 400_000)]];
    let with = |frame, moments: &[u32]| {
        let mut probing = Network::prompt().ask(start, &lights, 399_000);
        for moment in moments {
            probing.hosts[0].frame(frame, start + *moment * MS);
        }
        find(&probing, whole(start))
    };

    let every_4_ms = |from, to| (from..to).step_by(4).collect::<Vec<u32>>();
    assert_eq!(
        with(Frame::Packet, &every_4_ms(0, 120)).dark_frames,
        0,
        "its earlier report"
    );
    assert_eq!(
        with(Frame::Packet, &every_4_ms(296, 400)).dark_frames,
        0,
        "when it becomes light again"
    );
    assert_eq!(with(Frame::Packet, &every_4_ms(0, 400)).dark_frames, 1);
    assert_eq!(with(Frame::Packet, &every_4_ms(0, 130)).dark_frames, 1);

    let found = with(Frame::ArpRequest, &[0, 250]);
    assert_eq!(found.dark_frames, 1);
    let line = "gra-1 sent an ARP request with the address after being blocked for 150ms";
    assert_eq!(found.evidence[0].line, line);
    assert_eq!(found.evidence.len(), 1);
}

/// Generates consecutive unblocked periods with outages between them. Each period is longer than
/// the longest reply delay.
fn handovers() -> impl Strategy<Value = (UnblockedPeriods, u64)> {
    proptest::collection::vec((0_usize..3, 30_000_u64..80_000, 0_u64..20_000), 1..8).prop_map(
        |tenures| {
            let mut lights = vec![Vec::new(); 3];
            let mut now = 0;
            for (host, unblocked_for, blocked_for) in tenures {
                lights[host].push((now, now + unblocked_for));
                now += unblocked_for + blocked_for;
            }
            (lights, now)
        },
    )
}

proptest::proptest! {
    /// A correct handover never shows an overlap, regardless of delays, reordering and losses.
    #[test]
    fn correct_handovers_never_show_an_overlap(
        (lights, end) in handovers(),
        every in proptest::collection::vec(200_u64..40_000, 1..50),
        late in proptest::collection::vec((0_u64..30_000, 0_u64..30_000), 1..50),
        lost in proptest::collection::vec(proptest::bool::weighted(0.2), 1..50),
    ) {
        let start = Instant::now();
        let found = find(&Network { every, late, lost }.ask(start, &lights, end), whole(start));
        prop_assert_eq!(found.two_hosts, DurationSummary::default());
    }

    /// The reported overlap never exceeds the real one, and falls short by at most the documented
    /// bound.
    #[test]
    fn overlaps_are_found_and_never_overestimated(
        from in 0_u64..50_000,
        both in 5_000_u64..100_000,
        late in proptest::collection::vec((0_u64..800, 0_u64..800), 1..50),
    ) {
        let start = Instant::now();
        let network = Network { late, ..Network::prompt() };
        let lights = vec![vec![(0, from + both)], vec![(from, 400_000)]];
        let found = find(&network.ask(start, &lights, 200_000), whole(start)).two_hosts.total;
        let there_was = Duration::from_micros(both);
        // At each end: one probe interval plus one reply time.
        let unseen = 2 * (MS + Duration::from_micros(1_600));
        prop_assert!(found <= there_was && found + unseen >= there_was, "{found:?} of {there_was:?}");
    }
}
