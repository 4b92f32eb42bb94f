//! Two outboxes on a line with a deep queue, in steps of a millisecond.

use super::*;
use crate::relay::tests::flow;
use std::collections::VecDeque;

const MILLISECOND: Duration = Duration::from_millis(1);
const ECHO_BYTES: usize = 100;

/// Returns the share of the line that 20 downloads use, and the longest wait in the line's queue,
/// in milliseconds.
fn downloads(bytes_per_step: usize, delay_steps: u32) -> (f64, usize) {
    let sender = Outbox::default();
    let receiver = Outbox::default();
    let mut there = VecDeque::new();
    let mut back = VecDeque::new();
    let mut queued = 0_usize;
    let mut longest_wait = 0;
    let mut arrived = 0;
    sender.acknowledge(&receiver.take(BootTime::default()), BootTime::default());

    for step in 0..3_000 {
        let now = BootTime(step * MILLISECOND);
        (0..=bytes_per_step / 1_000).for_each(|index| {
            sender.push(flow((step as usize + index) as u16 % 20), vec![0; 1_280]);
        });
        sender.push(flow(99), vec![0; ECHO_BYTES]);

        let mut is_first = true;
        while sender.content.lock().is_due() {
            let message = sender.take(now);
            assert!(
                !std::mem::take(&mut is_first) || message.packets[0].len() == ECHO_BYTES,
                "step {step}"
            );
            queued += message.packets.iter().map(Vec::len).sum::<usize>();
            there.push_back((
                step + delay_steps + (queued / bytes_per_step) as u32,
                message,
            ));
        }

        longest_wait = longest_wait.max(queued / bytes_per_step);
        queued = queued.saturating_sub(bytes_per_step);
        while let Some((_, message)) = there.pop_front_if(|(due, _)| *due <= step) {
            if step >= 2_000 {
                arrived += message.packets.iter().map(Vec::len).sum::<usize>();
            }
            receiver.acknowledge(&message, now);
        }

        if receiver.content.lock().is_due() {
            back.push_back((step + delay_steps, receiver.take(now)));
        }
        while let Some((_, message)) = back.pop_front_if(|(due, _)| *due <= step) {
            sender.acknowledge(&message, now);
        }
    }

    (
        arrived as f64 / (1_000 * bytes_per_step) as f64,
        longest_wait,
    )
}

#[test]
fn downloads_use_the_line_and_fill_no_queue() {
    for (megabits, delay_steps) in [(10, 5), (100, 5), (100, 25)] {
        let (share, longest_wait) = downloads(megabits * 125, delay_steps);
        assert!(
            share > 0.9 && longest_wait < 50,
            "{megabits} Mbit/s: {share:.2} of it, {longest_wait} ms"
        );
    }
}

#[test]
fn a_link_that_cannot_keep_up_is_late_although_each_message_is_prompt() {
    let sender = Outbox::default();
    let receiver = Outbox::default();
    let mut lateness = Vec::new();
    for step in 0..300 {
        let now = BootTime(10 * step * MILLISECOND);
        (0..if step < 150 { 500 } else { 0 })
            .for_each(|port| sender.push(flow(port), vec![0; 1_280]));
        while step >= 150 && sender.content.lock().is_due() {
            receiver.acknowledge(&sender.take(now), now);
            sender.acknowledge(&receiver.take(now), now);
        }
        receiver.acknowledge(&sender.take(now), now);
        sender.acknowledge(&receiver.take(now), now);
        lateness.push(sender.is_late(now, 1_000 * MILLISECOND));
    }

    assert_eq!(
        [lateness[50], lateness[149], lateness[299]],
        [false, true, false]
    );
}

#[test]
fn small_packets_that_fill_the_window_starve_no_download() {
    let sender = Outbox::default();
    let receiver = Outbox::default();
    let mut in_transit = VecDeque::new();
    let mut large_bytes = 0;
    sender.acknowledge(&receiver.take(BootTime::default()), BootTime::default());

    for step in 0..2_000 {
        let now = BootTime(step * MILLISECOND);
        (0..10).for_each(|port| sender.push(flow(port), vec![0; ECHO_BYTES]));
        sender.push(flow(99), vec![0; 1_280]);

        // After a quick start, a busy host lengthens each round trip.
        in_transit.push_back((step + if step < 100 { 10 } else { 100 }, sender.take(now)));
        while let Some((_, message)) = in_transit.pop_front_if(|(due, _)| *due <= step) {
            let sizes = message.packets.iter().map(Vec::len);
            large_bytes += sizes
                .filter(|size| step >= 1_000 && *size > ECHO_BYTES)
                .sum::<usize>();
            receiver.acknowledge(&message, now);
            sender.acknowledge(&receiver.take(now), now);
        }
    }

    assert!(
        (900_000..1_100_000).contains(&large_bytes),
        "{large_bytes} bytes beside a million in small packets"
    );
}

#[test]
fn a_change_of_the_list_waits_for_no_long_queue_of_small_packets() {
    let outbox = Outbox::default();
    let now = BootTime::default();
    (0..4_000).for_each(|port| outbox.push(flow(port), vec![0; ECHO_BYTES]));
    let ahead = outbox.take(now).packets.len();
    outbox.write(|message| message.version = Some(1));
    assert_eq!(outbox.take(now).version, Some(1));
    assert!(ahead < 200, "{ahead}");
}
