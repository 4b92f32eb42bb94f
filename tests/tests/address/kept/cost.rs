//! The relay's cost in processor time and delay. These limits are meant for an optimised program.

use super::fixture::{Fixture, SOON};
use super::traffic::Kind;
use super::{SECOND, start};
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
    let Some(fixture) = start(false, false, sockets) else {
        return;
    };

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

#[test]
fn a_relayed_message_takes_one_more_round_trip_between_the_sites() {
    let Some(fixture) = start(false, false, 200) else {
        return;
    };

    let round_trips = || {
        let records = fixture
            .wait_for_data(SOON)
            .into_iter()
            .filter(|(kind, _)| *kind == Kind::Talking);
        records
            .map(|(_, record)| record.last_pause)
            .collect::<Vec<_>>()
    };
    let direct = round_trips();
    fixture.switch_to("sbg-1");
    fixture.wait_for_data(SOON);

    let mut added: Vec<_> = round_trips()
        .iter()
        .zip(direct)
        .map(|(relayed, direct)| relayed.saturating_sub(direct))
        .collect();
    added.sort_unstable();

    let peer = SocketAddr::new(fixture.private_address("gra-1"), PEER_PORT);
    let connect = move || {
        let began = Instant::now();
        TcpStream::connect(peer).ok()?;
        Some(began.elapsed())
    };
    let mut link: Vec<_> = in_namespace(&fixture.lab.namespace("sbg-1"), move || {
        (0..21).filter_map(|_| connect()).collect()
    });
    link.sort_unstable();

    let link = link[10];
    println!(
        "the relay adds {:.1?} in the median; the link takes {link:.1?}",
        added[100]
    );
    assert!(added[100] < time_limit(link + Duration::from_millis(1)));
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
