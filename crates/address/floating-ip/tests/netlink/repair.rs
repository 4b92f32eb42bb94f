//! An owner repairs what its neighbours know, and sees whether its clients receive data.

use crate::holder::{self, HolderProcess};
use crate::hosts::PORT;
use crate::layers::run_concurrently;
use crate::outside::{FrameKind, Watch};
use crate::{SOON, V4, V6};
use std::io::Read;
use std::thread::sleep;
use std::time::{Duration, Instant};
use twinsite_floating_ip::open_connections;

#[test]
fn a_request_or_a_foreign_claim_causes_an_announcement() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "a_request_or_a_foreign_claim_causes_an_announcement",
        &[V4, V6],
        |hosts, address| {
            hosts.keep_neighbours();
            let watch = Watch::start(hosts, address);
            let [mut owner, mut foreign] =
                ["a", "b"].map(|host| HolderProcess::start(hosts, host, address));
            owner.hold(1);
            // After the first announcements, the next one is 30 s away.
            sleep(Duration::from_millis(5_500));
            let began = Instant::now();
            let frames = if address.is_ipv4() { 2 } else { 1 };
            while watch.seen_after(FrameKind::Announcement, began) < 3 * frames {
                assert!(
                    began.elapsed() < SOON / 2,
                    "{address}: requests have no effect"
                );
                owner.announce_again();
                sleep(Duration::from_millis(10));
            }
            assert!(
                began.elapsed() >= Duration::from_secs(1),
                "{address}: requests have no limit"
            );
            drop(watch); // its probes would correct the client's entry
            sleep(Duration::from_millis(1_500));

            foreign.hold(2);
            sleep(Duration::from_millis(20));
            foreign.release();
            assert_eq!(
                hosts.served_within(address, SOON / 2),
                Some("a".to_owned()),
                "{address}"
            );

            owner.release();
            let watch = Watch::start(hosts, address);
            owner.announce_again();
            sleep(Duration::from_millis(1_300));
            assert_eq!(
                watch.seen(FrameKind::Anything),
                0,
                "{address}: it is announced without a lease"
            );
        },
    );
}

/// The claim is false here, so the owner's connection must outlast it.
#[test]
fn another_nodes_claim_blocks_the_address_until_a_later_renewal() {
    if holder::run_if_child() {
        return;
    }

    let test = "another_nodes_claim_blocks_the_address_until_a_later_renewal";
    run_concurrently(test, &[V4, V6], |hosts, address| {
        hosts.keep_neighbours();
        let [mut owner, mut other] = ["a", "b"].map(|it| HolderProcess::start(hosts, it, address));
        owner.add_node(hosts, "b");
        owner.hold(1);
        let mut client = hosts.connect_silently(address);
        let watch = Watch::start(hosts, address);

        let claimed_at = Instant::now();
        other.hold(2);
        watch.wait("the other node claims the address", hosts, |watch| {
            watch.seen_after(FrameKind::Announcement, claimed_at) > 0
        });
        sleep(Duration::from_millis(100));
        other.release();

        sleep(Duration::from_secs(1));
        let yielded_at = Instant::now();
        owner.announce_again();
        owner.confirm(1, claimed_at.elapsed() + Duration::from_secs(1));
        sleep(Duration::from_millis(1_200));
        let frames = watch.seen_after(FrameKind::Anything, yielded_at);
        assert_eq!(frames, 0, "{address}: an earlier renewal proves nothing");

        drop(watch); // its probes would correct the client's entry
        owner.confirm(1, Duration::ZERO);
        assert_eq!(hosts.served_within(address, SOON), Some("a".to_owned()));
        owner.send_byte();
        client.set_read_timeout(Some(SOON)).unwrap();
        let mut byte = [0];
        client.read_exact(&mut byte).unwrap();
        assert_eq!(byte, *b"!", "{address}");
    });
}

#[test]
fn only_delivered_data_counts_as_acknowledged() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "only_delivered_data_counts_as_acknowledged",
        &[V4, V6],
        |hosts, address| {
            let mut owner = HolderProcess::start(hosts, "a", address);
            owner.hold(1);
            let client = hosts.connect_silently(address);
            let read =
                |address| hosts.inside("a", move || open_connections(&[address].into()).unwrap());
            owner.send_byte();

            let began = Instant::now();
            while read(address)[0].bytes_acked != 2 {
                assert!(began.elapsed() < SOON, "{:?}", read(address));
                sleep(Duration::from_millis(10));
            }
            hosts.at("client", "ip link set port-a down");
            owner.send_byte();
            sleep(Duration::from_millis(300));
            let [found] = read(address)[..] else {
                panic!("{:?}", read(address))
            };

            assert_eq!(
                (found.local.port(), found.peer, found.bytes_acked),
                (PORT, client.local_addr().unwrap(), 2)
            );
            assert!(
                (Duration::from_millis(250)..2 * SOON).contains(&found.last_ack_age),
                "{found:?}"
            );
            assert_eq!(read([10, 77, 0, 2].into()), []);
        },
    );
}
