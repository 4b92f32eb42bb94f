//! Many addresses in one process, which share their transactions, their ARP socket and their lists
//! of connections.

use crate::holder::{self, HolderProcess};
use crate::hosts::{Hosts, PORT, hosts_or_return};
use crate::{SHARED, SOON, eth0};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use twinsite_floating_ip::{AddressProvider, ConnectionAcceptor, Netlink, boot_now, install_rules};
use twinsite_model::{FloatingIpName, Token};

/// Long enough for a whole test, also on a busy machine.
const LEASE: Duration = Duration::from_hours(1);

/// Responds with the host's name, and keeps the connections that stay silent.
#[derive(Default)]
struct Service(Mutex<Vec<TcpStream>>);

impl ConnectionAcceptor for Service {
    fn accept(&self, mut stream: TcpStream, _: std::net::SocketAddr, _: std::net::SocketAddr) {
        let mut request = [0];
        stream.set_nonblocking(false).unwrap();
        if stream.read_exact(&mut request).is_ok() && request == *b"s" {
            let mut open = self.0.lock();
            stream.write_all(b".").ok();
            open.push(stream);
        } else {
            stream.write_all(b"a").ok();
        }
    }
}

fn address(number: u8) -> IpAddr {
    [10, 77, 0, 100 + number].into()
}

fn name(number: u8) -> FloatingIpName {
    FloatingIpName::new(format!("ip-{number}")).unwrap()
}

/// The addresses of host `a`.
struct Owner {
    runtime: Arc<Runtime>,
    addresses: Vec<Arc<Netlink>>,
    service: Arc<Service>,
}

impl Owner {
    fn new(hosts: &Hosts, count: u8) -> Self {
        hosts.inside("a", move || {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            let runtime = Arc::new(builder.worker_threads(1).enable_all().build().unwrap());
            let service = Arc::<Service>::default();
            let _entered = runtime.enter();
            let provider = |number| {
                let service = Arc::clone(&service);
                let accepted = move |_| Arc::clone(&service) as Arc<dyn ConnectionAcceptor>;
                Netlink::new(
                    &name(number),
                    address(number),
                    &eth0(),
                    &[PORT],
                    accepted,
                    |_| Vec::new(),
                )
            };
            let addresses = (0..count).map(provider).map(Arc::new).collect();
            Self {
                runtime: Arc::clone(&runtime),
                addresses,
                service,
            }
        })
    }

    /// Runs an operation on the runtime's thread, which is in the host's namespace.
    fn run<F: Future<Output: Send> + Send + 'static>(
        &self,
        number: u8,
        work: impl FnOnce(Arc<Netlink>) -> F,
    ) {
        let work = work(Arc::clone(&self.addresses[usize::from(number)]));
        self.runtime.block_on(self.runtime.spawn(work)).unwrap();
    }

    fn hold(&self, number: u8, epoch: u64) {
        self.run(number, async move |ip| {
            ip.hold(Token::new(1, epoch), boot_now() + LEASE)
                .await
                .unwrap();
        });
    }

    fn release(&self, number: u8) {
        self.run(number, async |ip| ip.release().await.unwrap());
    }
}

/// Returns the number of unblocked addresses.
fn unblocked(hosts: &Hosts) -> usize {
    hosts.list("a", "inet twinsite").matches("elements").count()
}

fn wait_for_unblocked(hosts: &Hosts, count: usize) {
    let deadline = Instant::now() + SOON;
    while unblocked(hosts) != count {
        assert!(
            Instant::now() < deadline,
            "{} addresses are unblocked, not {count}",
            unblocked(hosts)
        );
    }
}

#[test]
fn one_address_of_many_ends_alone_and_all_survive_a_flush() {
    let hosts = hosts_or_return!("one_address_of_many_ends_alone_and_all_survive_a_flush");
    let owner = Owner::new(&hosts, 30);
    hosts.inside("a", || {
        (0..30).for_each(|n| install_rules(&name(n), address(n), &eth0()).unwrap());
    });
    assert_eq!(
        hosts.at("a", "nft list tables inet").lines().count(),
        10 + 16
    );
    assert_eq!(unblocked(&hosts), 0, "installed rules block");

    (0..30).for_each(|number| owner.hold(number, 1));
    owner.addresses[7].end(Token::new(1, 1));
    for damage in ["nft add table inet others", "nft flush ruleset"] {
        hosts.at("a", damage);
        wait_for_unblocked(&hosts, 29);
        for number in (0..30).filter(|number| *number != 7) {
            assert_eq!(
                hosts.served_within(address(number), SOON),
                Some("a".to_owned()),
                "{damage}"
            );
        }
        assert_eq!(hosts.served(address(7)), None, "{damage}");
    }
}

/// The rules of an address without a lease are not restored, so only its absence keeps the host
/// silent.
#[test]
fn an_ended_address_leaves_its_interface_before_the_release() {
    let hosts = hosts_or_return!("an_ended_address_leaves_its_interface_before_the_release");
    let owner = Owner::new(&hosts, 1);
    owner.hold(0, 1);
    assert_eq!(hosts.served_within(address(0), SOON), Some("a".to_owned()));

    owner.addresses[0].end(Token::new(1, 1));
    // The kernel would remove it only after ten seconds.
    let deadline = Instant::now() + Duration::from_secs(8);
    while hosts
        .at("a", "ip address show dev eth0")
        .contains(&address(0).to_string())
    {
        assert!(
            Instant::now() < deadline,
            "the ended address is still on its interface"
        );
    }

    hosts.at("a", "nft flush ruleset");
    assert_eq!(hosts.served(address(0)), None);
    owner.hold(0, 2);
    assert_eq!(hosts.served_within(address(0), SOON), Some("a".to_owned()));
}

#[test]
fn rules_are_not_installed_for_an_address_of_the_host() {
    let hosts = hosts_or_return!("rules_are_not_installed_for_an_address_of_the_host");
    hosts.at("a", &format!("ip address add {}/24 dev eth0", address(1)));
    hosts.inside("a", || {
        install_rules(&name(1), address(1), &eth0()).unwrap();
    });
    assert_eq!(hosts.at("a", "nft list tables").trim(), "");
}

/// The list of the first hold is still fresh at the second, and lacks the connection.
#[test]
fn a_quick_second_hold_destroys_the_connections_of_the_first() {
    let hosts = hosts_or_return!("a_quick_second_hold_destroys_the_connections_of_the_first");
    let owner = Owner::new(&hosts, 1);
    owner.hold(0, 1);
    let _client = hosts.connect_silently(address(0));
    owner.release(0);
    owner.hold(0, 2);
    let error = owner.service.0.lock()[0].take_error().unwrap();
    assert_eq!(
        error.map(|error| error.kind()),
        Some(std::io::ErrorKind::ConnectionAborted)
    );
}

#[test]
fn the_tables_of_a_former_name_are_deleted() {
    let hosts = hosts_or_return!("the_tables_of_a_former_name_are_deleted");
    // The first table stands for a leftover of an earlier process. The second is for another
    // address.
    for (table, number) in [("twinsite-left", 0), ("twinsite-kept", 1)] {
        let ip = address(number);
        hosts.at("a", &format!("nft add table inet {table}"));
        hosts.at(
            "a",
            &format!("nft add chain inet {table} in {{ type filter hook input priority 0 ; }}"),
        );
        hosts.at(
            "a",
            &format!(
                "nft add rule inet {table} in ip daddr {ip} drop comment \"to the address {ip}\""
            ),
        );
    }

    hosts.inside("a", || {
        install_rules(&name(9), address(0), &eth0()).unwrap();
    });
    let owner = Owner::new(&hosts, 1);
    owner.hold(0, 1);
    assert_eq!(hosts.served_within(address(0), SOON), Some("a".to_owned()));

    let tables = hosts.tables("a");
    let names: BTreeSet<_> = tables
        .iter()
        .filter_map(|line| line.split(' ').next_back())
        .filter(|name| !name.starts_with("twgate"))
        .collect();
    assert_eq!(names, ["twinsite-ip-0", "twinsite-kept"].into());
}

/// Addresses 10 and 26 share their tables.
#[test]
fn damage_to_a_shared_table_is_repaired_for_all_its_addresses() {
    let hosts = hosts_or_return!("damage_to_a_shared_table_is_repaired_for_all_its_addresses");
    let owner = Owner::new(&hosts, 27);
    hosts.inside("a", || {
        (0..10).for_each(|n| install_rules(&name(n), address(n), &eth0()).unwrap());
    });

    // The first ten only use up the places for own tables. Their rules would make `nft` slow.
    hosts.at("a", "nft flush ruleset");
    for n in [10, 26] {
        hosts.inside("a", move || {
            install_rules(&name(n), address(n), &eth0()).unwrap();
        });
    }

    let rules = || {
        let mut lines: Vec<_> = hosts
            .rules("a")
            .lines()
            .map(|line| line.trim().to_owned())
            .collect();
        lines.retain(|line| !line.is_empty());
        lines.sort_unstable();
        lines
    };
    owner.hold(10, 1);
    assert_eq!(hosts.served_within(address(10), SOON), Some("a".to_owned()));

    hosts.at("a", &format!("ip address add {}/32 dev eth0", address(26)));
    let reaches_neighbour = || {
        hosts.inside("a", || {
            UdpSocket::bind((address(26), 0))?.send_to(b"?", (address(10), 9))
        })
    };
    assert!(
        reaches_neighbour().is_err(),
        "an unblocked address does not unblock its neighbour"
    );

    owner.hold(26, 1);
    let deadline = Instant::now() + SOON;
    while let Err(error) = reaches_neighbour() {
        assert!(Instant::now() < deadline, "{error}");
    }

    let whole = rules();
    for damage in [
        "nft flush table inet twinsite_14",
        "nft flush chain inet twinsite_14 in",
        "nft flush chain inet twinsite_14 gate-out-10.77.0.110",
        "nft flush chain netdev twinsite_14_eth0 out",
        "nft delete table arp twinsite_14",
        "nft add table inet twinsite_14 { flags dormant ; }",
        "nft insert rule inet twinsite_14 out accept",
    ] {
        hosts.at("a", damage);
        let deadline = Instant::now() + SOON;
        while rules() != whole {
            assert!(
                Instant::now() < deadline,
                "after `{damage}`: {}",
                hosts.rules("a")
            );
        }

        for number in [10, 26] {
            assert_eq!(
                hosts.served_within(address(number), SOON),
                Some("a".to_owned()),
                "{number} after `{damage}`: {}",
                hosts.describe("a")
            );
        }
    }
}

/// The order of the addresses differs between two starts of a node.
#[test]
fn an_address_changes_between_own_and_shared_tables() {
    if holder::run_if_child() {
        return;
    }

    let hosts = hosts_or_return!("an_address_changes_between_own_and_shared_tables");
    let ip = SHARED[0];
    let entries = || {
        hosts
            .rules("a")
            .matches("to the address 10.77.0.101")
            .count()
    };

    // The second start finds the rules of the first.
    for epoch in 1..=2 {
        let mut holder = HolderProcess::start(&hosts, "a", ip);
        holder.hold(epoch);
        assert_eq!(
            (hosts.served_within(ip, SOON), entries()),
            (Some("a".to_owned()), 1)
        );
        holder.kill();
    }

    let owner = Owner::new(&hosts, 2);
    owner.hold(1, 3);
    assert_eq!(
        (hosts.served_within(ip, SOON), entries()),
        (Some("a".to_owned()), 1)
    );

    owner.release(1);
    let mut holder = HolderProcess::start(&hosts, "a", ip);
    holder.hold(4);
    assert_eq!(
        (hosts.served_within(ip, SOON), entries()),
        (Some("a".to_owned()), 1)
    );
    assert!(!hosts.tables("a").concat().contains("twinsite-ip-1"));
}
