//! Tests the dead-man switch of a frozen holder: all layers together, each alone, and each left
//! out.

use crate::holder::{self, ALL, HolderProcess, LEASE};
use crate::hosts::Hosts;
use crate::measured::{Times, count};
use crate::outside::{FrameKind, Watch};
use crate::{ALL_KINDS, GRANULARITY, SOON, UNBLOCK_WINDOW_MAX, V4, V6};
use std::fmt::Debug;
use std::net::{IpAddr, TcpStream};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};
use twinsite_floating_ip::Layer;
use twinsite_model::{Profile, Timing};
use twinsite_test_support::{is_strict, skip};

const WAN: Timing = Timing::of(Profile::Wan);
/// Longest time that an address may outlive a freeze without the packet filter. With `wan`, the
/// leader's wait ends no sooner, because it began with the last renewal.
const ADDRESS_OUTLIVES: Duration = WAN
    .lease
    .saturating_add(WAN.slack)
    .saturating_sub(WAN.renew);
/// Time within which the holder's open sockets would resolve their peer or retransmit.
const AFTERWARDS: Duration = Duration::from_millis(500);

/// Runs `work` concurrently for all variants, such as address families. Each has its own hosts, and
/// mostly waits.
pub(crate) fn run_concurrently<T: Copy + Debug + Sync>(
    test: &str,
    kinds: &[T],
    work: impl Fn(&Hosts, T) + Sync,
) {
    let hosts: Result<Vec<_>, _> = kinds
        .iter()
        .map(|kind| Hosts::for_test(&format!("{test} {kind:?}")))
        .collect();
    let hosts = match hosts {
        Ok(hosts) => hosts,
        Err(why) => return skip(&why),
    };
    thread::scope(|scope| {
        for (hosts, kind) in hosts.iter().zip(kinds) {
            // A holder takes the test's name from the thread.
            let thread = thread::Builder::new().name(thread::current().name().unwrap().to_owned());
            thread.spawn_scoped(scope, || work(hosts, *kind)).unwrap();
        }
    });
}

/// A just-frozen holder with a streaming client. Its kernel would resolve the peer and retransmit
/// unacknowledged data.
struct FrozenHolder {
    holder: HolderProcess,
    _client: TcpStream,
    at: Instant,
}

impl FrozenHolder {
    fn new(
        hosts: &Hosts,
        watch: &Watch,
        mut holder: HolderProcess,
        address: IpAddr,
        epoch: u64,
    ) -> Self {
        holder.hold_with(epoch, LEASE);
        Self::freeze(hosts, watch, holder, address)
    }

    fn freeze(hosts: &Hosts, watch: &Watch, holder: HolderProcess, address: IpAddr) -> Self {
        watch.forget();
        let unblocked_at = Instant::now();
        watch.wait("it answers", hosts, |watch| {
            watch.seen_after(FrameKind::Answer, unblocked_at) > 0
        });

        let client = hosts.connect(address);
        let signalled = Instant::now();
        holder.freeze();

        // On a busy machine, the holder may still renew before the signal takes effect.
        let at = if is_strict() {
            signalled
        } else {
            Instant::now()
        };
        Self {
            holder,
            _client: client,
            at,
        }
    }

    /// Returns how long the host kept sending from the address. Observes for `limit` and a little
    /// longer.
    fn kept_sending_for(&self, watch: &Watch, limit: Duration) -> Duration {
        sleep((limit + AFTERWARDS).saturating_sub(self.at.elapsed()));
        watch
            .last(FrameKind::Anything)
            .unwrap()
            .saturating_duration_since(self.at)
    }

    /// Resumes the holder after its lease has expired, and checks that it sends no frames.
    fn thaw(self, watch: &Watch) -> HolderProcess {
        sleep((LEASE + GRANULARITY).saturating_sub(self.at.elapsed()));
        let thawed = Instant::now();
        self.holder.thaw();
        sleep(Duration::from_millis(100));
        assert_eq!(
            watch.seen_after(FrameKind::Anything, thawed),
            0,
            "after its lease"
        );
        self.holder
    }
}

/// The process is frozen, so only the kernel can block the address.
#[test]
fn the_kernel_blocks_a_frozen_holder() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "the_kernel_blocks_a_frozen_holder",
        &ALL_KINDS,
        |hosts, address| {
            let watch = Watch::start(hosts, address);
            let mut holder = HolderProcess::start(hosts, "a", address);
            let limit = UNBLOCK_WINDOW_MAX + GRANULARITY;
            let mut times = Times::new(
                format!("{address}: spoke after its holder was frozen"),
                limit,
            );
            for round in 0..count("TWINSITE_FREEZES", 2) {
                let frozen =
                    FrozenHolder::new(hosts, &watch, holder, address, 2 * round as u64 + 1);
                times.note(frozen.kept_sending_for(&watch, limit));
                holder = frozen.thaw(&watch);
                holder.release();
            }
        },
    );
}

/// The flush comes at once, or when the window has ended. The host must not speak again.
#[test]
fn a_flush_does_not_unblock_a_frozen_holder() {
    if holder::run_if_child() {
        return;
    }

    let test = "a_flush_does_not_unblock_a_frozen_holder";
    run_concurrently(test, &ALL_KINDS, |hosts, address| {
        let watch = Watch::start(hosts, address);
        let mut holder = HolderProcess::start(hosts, "a", address);
        let limit = UNBLOCK_WINDOW_MAX + GRANULARITY;
        let mut times = Times::new(format!("{address}: spoke despite the second gate"), limit);

        for (epoch, delay) in [(1, Duration::ZERO), (2, limit)] {
            // This lease gives the address its longest lifetime.
            holder.hold(epoch);
            let frozen = FrozenHolder::freeze(hosts, &watch, holder, address);
            sleep(delay);
            hosts.at("a", "nft flush ruleset");
            times.note(frozen.kept_sending_for(&watch, LEASE));

            holder = frozen.holder;
            holder.thaw();
            assert_eq!(hosts.served_within(address, SOON), Some("a".to_owned()));
            holder.release();
        }
    });
}

/// In a reload, the former process still runs while its successor holds the address.
#[test]
fn the_second_gate_of_a_former_process_does_not_block_its_successor() {
    if holder::run_if_child() {
        return;
    }

    let test = "the_second_gate_of_a_former_process_does_not_block_its_successor";
    run_concurrently(test, &[V4, V6], |hosts, address| {
        let mut former = HolderProcess::start(hosts, "a", address);
        former.hold(1);
        former.release();
        sleep(UNBLOCK_WINDOW_MAX);

        let mut successor = HolderProcess::start(hosts, "a", address);
        successor.hold(2);
        assert_eq!(hosts.served_within(address, SOON), Some("a".to_owned()));
    });
}

/// The packet filter is flushed while the holder is frozen, on a kernel without the second gate. So
/// the address's lifetime must end it before the wait.
#[test]
fn a_frozen_holder_is_fenced_even_without_its_rules() {
    if holder::run_if_child() {
        return;
    }

    run_concurrently(
        "a_frozen_holder_is_fenced_even_without_its_rules",
        &[V4, V6],
        |hosts, address| {
            let watch = Watch::start(hosts, address);
            let layers = [Layer::Element, Layer::Deadline, Layer::Lifetime];
            let mut holder = HolderProcess::with_layers(hosts, "a", address, &layers);
            let what =
                format!("{address}: spoke after its holder was frozen and its rules were flushed");
            let mut times = Times::new(what, ADDRESS_OUTLIVES);
            for round in 0..count("TWINSITE_FREEZES", 1) {
                holder.hold_with(2 * round as u64 + 1, WAN.lease);
                let frozen = FrozenHolder::freeze(hosts, &watch, holder, address);
                hosts.at("a", "nft flush ruleset");
                times.note(frozen.kept_sending_for(&watch, ADDRESS_OUTLIVES));
                holder = frozen.thaw(&watch);
                holder.release();
            }
        },
    );
}

/// Each timer alone blocks the address within its granularity. The second gate has no timer of its
/// own kind.
#[test]
fn each_layer_alone_ends_a_frozen_holder() {
    if holder::run_if_child() {
        return;
    }

    let limits = [
        UNBLOCK_WINDOW_MAX + GRANULARITY,
        LEASE + GRANULARITY,
        ADDRESS_OUTLIVES,
    ];

    let layers = ALL.into_iter().zip(limits);
    let kinds: Vec<_> = layers
        .flat_map(|layer| ALL_KINDS.map(|address| (address, layer)))
        .collect();
    run_concurrently(
        "each_layer_alone_ends_a_frozen_holder",
        &kinds,
        |hosts, (address, (layer, limit))| {
            let watch = Watch::start(hosts, address);
            let what = format!("{address}: spoke after its holder was frozen, {layer:?} alone");
            let mut times = Times::new(what, limit);
            for epoch in 1..=count("TWINSITE_FREEZES", 1) as u64 {
                let holder = HolderProcess::with_layers(hosts, "a", address, &[layer]);
                let frozen = FrozenHolder::new(hosts, &watch, holder, address, epoch);
                times.note(frozen.kept_sending_for(&watch, limit));
                // Only the deadline covers a freeze between the check of the lease and the write to
                // the kernel.
                if layer == Layer::Deadline {
                    frozen.thaw(&watch).release();
                }
            }
        },
    );
}

/// Without the element's timeout, the address answers until the lease expires. The other layers are
/// no faster.
#[test]
fn without_its_element_a_frozen_holder_answers_until_its_lease_ends() {
    if holder::run_if_child() {
        return;
    }

    let test = "without_its_element_a_frozen_holder_answers_until_its_lease_ends";
    run_concurrently(test, &[V4, V6], |hosts, address| {
        let watch = Watch::start(hosts, address);
        let mut holder =
            HolderProcess::with_layers(hosts, "a", address, &[Layer::Deadline, Layer::Lifetime]);
        holder.hold_with(1, WAN.lease);
        let frozen = FrozenHolder::freeze(hosts, &watch, holder, address);
        let spoke = frozen.kept_sending_for(&watch, WAN.lease + GRANULARITY);
        assert!(spoke > LEASE / 2, "{address}: {spoke:?}");
        assert!(spoke <= WAN.lease + GRANULARITY, "{address}: {spoke:?}");
        frozen.thaw(&watch).release();
    });
}

/// Without its lifetime and the second gate, the address stays active once the rules are gone.
#[test]
fn without_the_lifetime_a_flush_leaves_a_frozen_holder_answering() {
    if holder::run_if_child() {
        return;
    }

    let test = "without_the_lifetime_a_flush_leaves_a_frozen_holder_answering";
    run_concurrently(test, &[V4, V6], |hosts, address| {
        let watch = Watch::start(hosts, address);
        let holder =
            HolderProcess::with_layers(hosts, "a", address, &[Layer::Element, Layer::Deadline]);
        let frozen = FrozenHolder::new(hosts, &watch, holder, address, 1);
        hosts.at("a", "nft flush ruleset");
        watch.wait("it still answers", hosts, |watch| {
            watch.seen_after(FrameKind::Answer, frozen.at + ADDRESS_OUTLIVES) > 0
        });
    });
}
