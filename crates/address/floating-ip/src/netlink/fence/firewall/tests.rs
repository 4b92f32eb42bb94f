//! Tests of the rules in a real kernel, in a private network namespace.

use super::*;
use crate::clock::{Lease, boot_now};
use crate::netlink::fence::layers::{Layer, Layers};
use crate::netlink::fence::rule_set::read_generation;
use crate::netlink::kernel::socket::NetlinkSocket;
use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_netfilter::nftables::{NfTablesMessage, RuleAttribute, RuleMessage};
use netlink_sys::protocols::NETLINK_NETFILTER;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::process::Command;
use std::thread;
use twinsite_model::Token;
use twinsite_test_support::skip;

const ADDRESS: &str = "192.0.2.7";
const LONG: Duration = Duration::from_hours(1);

fn ip(arguments: &str) -> bool {
    let output = Command::new("ip").args(arguments.split(' ')).output();
    output.is_ok_and(|output| output.status.success())
}

/// Runs `work` in a new namespace whose loopback interface has the address. Skips the test if
/// that is impossible.
fn on_a_host(what: &str, work: impl FnOnce() + Send + 'static) {
    let namespace = format!("twfw{}-{}", std::process::id(), what.len());
    if !rustix::process::geteuid().is_root() || !ip(&format!("netns add {namespace}")) {
        return skip("network namespaces need root and `ip`");
    }

    assert!(ip(&format!("-n {namespace} link set lo up")));
    assert!(ip(&format!(
        "-n {namespace} address add {ADDRESS}/32 dev lo"
    )));

    let file = File::open(format!("/run/netns/{namespace}")).unwrap();
    let done = thread::spawn(move || {
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        work();
    });
    let done = done.join();
    ip(&format!("netns delete {namespace}"));
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

/// Whether a packet from the address to itself passes.
fn passes() -> bool {
    let socket = UdpSocket::bind((ADDRESS, 0)).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_millis(30)))
        .unwrap();
    let sent = socket.send_to(b"?", socket.local_addr().unwrap());
    sent.is_ok() && socket.recv(&mut [0]).is_ok()
}

/// The process stalls between checking the lease and writing to the kernel. The late set element is
/// valid, but the deadline written with it has passed.
#[test]
#[ignore = "needs root"]
fn the_deadline_blocks_a_late_unblock() {
    on_a_host("the_deadline_blocks_a_late_unblock", || {
        let mut firewall = Firewall::establish("public", ADDRESS.parse().unwrap(), "lo").unwrap();
        assert!(!passes(), "it begins dark");

        let mut unblock = |layers: Layers, is_late: bool| {
            let (lease, moment) = loop {
                let length = if is_late {
                    Duration::from_millis(300)
                } else {
                    LONG
                };
                let lease = Lease::new(Token::new(1, 1), boot_now() + length);
                if let Some(moment) = layers.window(&lease) {
                    break (lease, moment);
                }
            };

            let unblocked = firewall.unblock(|| {
                if is_late {
                    thread::sleep(Duration::from_millis(400));
                }
                // The element must not expire before the test has sent its packet.
                Some(UnblockWindow {
                    timeout: Some(LONG),
                    ..moment
                })
            });
            assert!(unblocked.unwrap(), "the kernel has the deadline");

            let passes = (passes(), lease.holds());
            firewall.block().unwrap();
            passes
        };

        assert_eq!(unblock(Layers::ALL, false), (true, true), "in time");
        assert_eq!(unblock(Layers::ALL, true), (false, false), "too late");

        let without_deadline = Layers::only(&[Layer::Element, Layer::Lifetime]);
        assert_eq!(
            unblock(without_deadline, true),
            (true, false),
            "the same without the deadline"
        );
        assert!(!passes(), "it ends dark");
    });
}

/// Returns a window that outlasts the test.
fn a_window() -> Option<UnblockWindow> {
    let window = Layers::ALL.window(&Lease::new(Token::new(1, 1), boot_now() + LONG))?;
    Some(UnblockWindow {
        timeout: Some(LONG),
        ..window
    })
}

/// The transactions of one address do not make the others verify their rules. A change by another
/// program does.
#[test]
#[ignore = "needs root"]
fn addresses_share_the_generation_and_each_detects_a_foreign_change() {
    on_a_host(
        "addresses_share_the_generation_and_each_detects_a_foreign_change",
        || {
            let establish = |name, address: &str| {
                Firewall::establish(name, address.parse().unwrap(), "lo").unwrap()
            };
            let mut first = establish("first", ADDRESS);
            let mut second = establish("second", "192.0.2.8");
            let period = first.verified;
            for _ in 0..3 {
                assert!(first.unblock(a_window).unwrap());
                assert!(second.unblock(a_window).unwrap());
                second.block().unwrap();
                second.block().unwrap();
                drop(establish("second", "192.0.2.8"));
                Firewall::install_once("first", ADDRESS.parse().unwrap(), "lo").unwrap();
                assert!(passes(), "a late installation keeps the window");
            }
            assert_eq!((first.verified, second.verified), (period, period));

            // Another program deletes the rules that lead to the gate, right after a block without
            // an effect.
            second.block().unwrap();
            let chain = vec![
                RuleAttribute::Table(first.name.clone()),
                RuleAttribute::Chain("out".to_owned()),
            ];
            let flush = (
                NetfilterProtoFamily::Inet,
                NfTablesMessage::DeleteRule(RuleMessage { attributes: chain }),
                0,
            );
            nftables::commit(
                &mut NetlinkSocket::open(NETLINK_NETFILTER).unwrap(),
                None,
                vec![flush],
            )
            .unwrap();
            assert!(
                second.unblock(a_window).unwrap(),
                "the rules of the second address are complete"
            );
            assert!(matches!(
                first.unblock(a_window),
                Err(UnblockError::Unprotected)
            ));
            let mut successor = establish("first", ADDRESS);
            assert!(
                matches!(successor.unblock(a_window), Err(UnblockError::Unprotected)),
                "kept tables are verified"
            );
        },
    );
}

/// A refresh within one lease keeps the deadline rule. The rule follows a renewal, a shorter lease
/// and a block.
#[test]
#[ignore = "needs root"]
fn the_deadline_rule_is_rewritten_only_when_it_changes() {
    on_a_host(
        "the_deadline_rule_is_rewritten_only_when_it_changes",
        || {
            let mut firewall =
                Firewall::establish("public", ADDRESS.parse().unwrap(), "lo").unwrap();
            let later = a_window().unwrap().deadline;
            let unblock = |firewall: &mut Firewall, deadline| {
                assert!(
                    firewall
                        .unblock(|| Some(UnblockWindow {
                            timeout: None,
                            deadline,
                            deadline_min: deadline
                        }))
                        .unwrap()
                );

                (
                    firewall.rule_set.lock().deadlines[&firewall.key] + DEADLINE_MARGIN,
                    passes(),
                )
            };
            assert_eq!(unblock(&mut firewall, later), (later, true));
            assert_eq!(unblock(&mut firewall, later - 1_000), (later, true));
            assert_eq!(
                unblock(&mut firewall, 2 * DEADLINE_MARGIN),
                (2 * DEADLINE_MARGIN, false)
            );
            assert_eq!(unblock(&mut firewall, later), (later, true));
            firewall.block().unwrap();
            assert_eq!(unblock(&mut firewall, later + 1_000), (later + 1_000, true));

            // A renewal leaves a rule that outlasts the timeout.
            let renewed = UnblockWindow {
                timeout: None,
                deadline: 2 * later,
                deadline_min: later,
            };
            assert!(firewall.unblock(|| Some(renewed)).unwrap());
            assert_eq!(
                firewall.rule_set.lock().deadlines[&firewall.key] + DEADLINE_MARGIN,
                later + 1_000
            );
        },
    );
}

/// Sixty addresses need three transactions. An address without a window stays blocked, and so do
/// all after a foreign change.
#[test]
#[ignore = "needs root"]
fn addresses_are_unblocked_in_shared_transactions() {
    on_a_host("addresses_are_unblocked_in_shared_transactions", || {
        let establish =
            |n: u8| Firewall::establish(&format!("ip-{n}"), [192, 0, 2, n].into(), "lo").unwrap();
        let mut firewalls: Vec<_> = (1..=60).map(establish).collect();

        // Each new shared table has made the earlier verifications invalid.
        for firewall in &mut firewalls {
            assert!(firewall.verify().unwrap());
        }

        let mut addresses: Vec<(_, WindowSource<'_>)> =
            firewalls.iter().map(|it| (it, &a_window as _)).collect();
        let generation = || read_generation(&mut firewalls[0].rule_set.lock().socket).unwrap();
        addresses[6].1 = &|| None;
        let before = generation();
        assert_eq!(
            unblock_together(&addresses),
            (1..=60).map(|n| n != 7).collect::<Vec<_>>()
        );
        assert_eq!((generation() - before, passes()), (3, false));

        addresses[6].1 = &|| {
            Some(UnblockWindow {
                timeout: None,
                deadline: u64::MAX,
                deadline_min: 0,
            })
        };
        assert_eq!(
            (unblock_together(&addresses), passes()),
            (vec![true; 60], true)
        );

        firewalls[6].block().unwrap();
        let table = (
            NetfilterProtoFamily::Inet,
            NfTablesMessage::NewTable(nftables::named("other")),
            NLM_F_CREATE,
        );
        nftables::commit(
            &mut NetlinkSocket::open(NETLINK_NETFILTER).unwrap(),
            None,
            vec![table],
        )
        .unwrap();
        assert_eq!(
            (unblock_together(&addresses), passes()),
            (vec![false; 60], false)
        );
    });
}
