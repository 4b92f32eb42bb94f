//! The relay's cost in processor time and delay. These limits are meant for an optimised program.

use super::fixture::{Fixture, SOON};
use super::traffic::Kind;
use super::{SECOND, start, start_without_clients, with_clients};
use rustix::process::{Resource, getrlimit};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use twinsite_lab::layout::PEER_PORT;
use twinsite_tests::{in_namespace, is_strict, time_limit};

/// Prints the processor time, which includes the proxy. The limit on open files may allow fewer
/// WebSockets. Only a strict run has the full number, because that saturates two cores unless the
/// program is optimised.
#[test]
fn ten_thousand_websockets_outlast_a_move() {
    let files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let wanted = if is_strict() { 9_900 } else { 3_000 };
    let sockets = (files.saturating_sub(2_000) / 2).min(wanted) as usize;
    let Some(fixture) = start_without_clients(false, false) else {
        return;
    };

    // A busy machine delays relayed packets by seconds. A stream can then pause for longer than
    // the lab's short `body_idle_timeout`, so the routes get the default.
    fixture.set_body_idle_timeout(60 * SECOND);
    let fixture = with_clients(fixture, sockets);

    let measure = |when| {
        let time = || ["gra-1", "sbg-1"].map(|node| processor_time(&fixture, node));
        let before = time();
        let began = Instant::now();
        std::thread::sleep(10 * SECOND);

        let after = time();
        let took = began.elapsed();
        let cores = [0, 1].map(|node| {
            after[node]
                .saturating_sub(before[node])
                .div_duration_f64(took)
        });
        println!("{sockets} {when}: cores of gra-1 and sbg-1 {cores:.2?}");
    };
    measure("direct");
    fixture.switch_to("sbg-1");
    measure("relayed");

    let mut closed = fixture.wait_for_data(SOON);
    closed.retain(|(_, record)| record.closes > 0);
    assert!(
        closed.is_empty(),
        "{} were closed, first {:?}",
        closed.len(),
        closed.first()
    );
}

/// The lab delays each packet by up to a millisecond more than its link should. So the link is
/// measured too, with many samples and in the same seconds as the messages.
#[test]
fn a_relayed_message_takes_one_more_round_trip_between_the_sites() {
    let Some(fixture) = start(false, false, 200) else {
        return;
    };

    let direct = sample_round_trips(&fixture);
    fixture.switch_to("sbg-1");
    fixture.wait_for_data(SOON);
    let relayed = sample_round_trips(&fixture);

    let added = relayed.message.saturating_sub(direct.message);
    let link = relayed.link;
    println!("the relay adds {added:.1?} in the median; the link takes {link:.1?}");
    assert!(added < time_limit(link + Duration::from_millis(1)));
}

/// The median round trips of one period.
struct RoundTrips {
    /// From a WebSocket's client to its upstream.
    message: Duration,
    /// Between the two sites.
    link: Duration,
}

fn sample_round_trips(fixture: &Fixture) -> RoundTrips {
    const ROUNDS: usize = 5;
    const CONNECTS_PER_ROUND: usize = 40;

    let peer = SocketAddr::new(fixture.private_address("gra-1"), PEER_PORT);
    let other_site = fixture.lab.namespace("sbg-1");
    let connect = move |_| {
        // Without a random pause, each connect would begin just after a tick of the lab's timer.
        std::thread::sleep(Duration::from_micros(fastrand::u64(..20_000)));
        let began = Instant::now();
        TcpStream::connect(peer).ok()?;
        Some(began.elapsed())
    };

    let mut messages = Vec::new();
    let mut links = Vec::new();
    for _ in 0..ROUNDS {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let connects = move || (0..CONNECTS_PER_ROUND).filter_map(connect).collect();
                links.append(&mut in_namespace(&other_site, connects));
            });

            let records = fixture.wait_for_data(SOON).into_iter();
            let talking = records.filter(|(kind, _)| *kind == Kind::Talking);
            messages.extend(talking.map(|(_, record)| record.last_pause));
        });
    }

    RoundTrips {
        message: median(messages),
        link: median(links),
    }
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// Returns the processor time of all processes on a host.
fn processor_time(fixture: &Fixture, host: &str) -> Duration {
    let pids = fixture.lab.run_on(
        host,
        &format!("ip netns pids {}", fixture.lab.namespace(host)),
    );
    let ticks = pids.lines().filter_map(|pid| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        Some(
            stat.rsplit(')')
                .next()?
                .split(' ')
                .skip(12)
                .take(2)
                .map(|ticks| ticks.parse::<u64>().unwrap())
                .sum::<u64>(),
        )
    });
    Duration::from_millis(10 * ticks.sum::<u64>())
}
