//! A holder in a separate process that can be frozen and killed: this test program, run again on a
//! host.

use crate::hosts::{Hosts, PORT};
use crate::{SHARED, eth0, name};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use socket2::Socket;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use twinsite_floating_ip::{
    AddressProvider, ConnectionAcceptor, ConnectionTuple, HardwareAddresses, Layer, Lease, Netlink,
    boot_now, install_rules,
};
use twinsite_model::{HardwareAddress, NodeId, Token};

/// Environment variable with the holder's host and address.
const ROLE: &str = "TWINSITE_HOLDER";
/// The lease in tests that wait for its expiry.
pub(crate) const LEASE: Duration = Duration::from_secs(1);
const RENEW_EVERY: Duration = Duration::from_millis(25);
const WORD: &str = "holder: ";
/// All layers of the dead-man switch.
pub(crate) const ALL: [Layer; 4] = [
    Layer::Element,
    Layer::Deadline,
    Layer::Lifetime,
    Layer::SecondGate,
];

/// The test's handle of a holder process.
pub(crate) struct HolderProcess {
    child: Child,
    orders: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
}

impl HolderProcess {
    /// Starts a holder on a host, without holding the address yet.
    pub(crate) fn start(hosts: &Hosts, host: &str, address: IpAddr) -> Self {
        Self::with_layers(hosts, host, address, &ALL)
    }

    /// Starts a holder with only some layers of the dead-man switch.
    pub(crate) fn with_layers(
        hosts: &Hosts,
        host: &str,
        address: IpAddr,
        layers: &[Layer],
    ) -> Self {
        let test = thread::current().name().unwrap().to_owned();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &hosts.namespace(host)]);
        command
            .arg(std::env::current_exe().unwrap())
            .args(["--exact", &test, "--nocapture"]);

        let layers = layers
            .iter()
            .map(|layer| format!("{layer:?}"))
            .collect::<Vec<_>>()
            .join(",");
        command
            .env(ROLE, format!("{host} {address} {layers}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());

        let mut child = command.spawn().unwrap();
        let orders = child.stdin.take();
        let answers = BufReader::new(child.stdout.take().unwrap());
        let mut holder = Self {
            child,
            orders,
            answers,
        };
        holder.answer();
        holder
    }

    fn answer(&mut self) -> String {
        loop {
            let mut line = String::new();
            assert!(
                self.answers.read_line(&mut line).unwrap() > 0,
                "the holder has ended"
            );
            if let Some((_, word)) = line.trim().split_once(WORD) {
                return word.to_owned();
            }
        }
    }

    fn order(&mut self, order: &str) {
        writeln!(self.orders.as_mut().unwrap(), "{order}").unwrap();
        assert_eq!(self.answer(), "done", "{order}");
    }

    /// Holds the address under an epoch, with a lease that outlasts the test.
    pub(crate) fn hold(&mut self, epoch: u64) {
        self.hold_with(epoch, Duration::from_hours(1));
    }

    /// Holds the address, and renews the lease until its expiry or the next order.
    pub(crate) fn hold_with(&mut self, epoch: u64, lease: Duration) {
        self.order(&format!("hold {epoch} {}", lease.as_millis()));
    }

    /// Holds the address for one lease without renewal. Returns the latest possible expiry.
    pub(crate) fn hold_once(&mut self, epoch: u64, lease: Duration) -> Instant {
        self.order(&format!("once {epoch} {}", lease.as_millis()));
        Instant::now() + lease
    }

    /// Registers a client of an earlier owner.
    pub(crate) fn add_stale_client(&mut self, client: SocketAddr) {
        self.order(&format!("orphan {client}"));
    }

    pub(crate) fn announce_again(&mut self) {
        self.order("announce");
    }

    /// Makes another host a node of the holder's cluster.
    pub(crate) fn add_node(&mut self, hosts: &Hosts, host: &str) {
        let hardware = hosts.at(host, "cat /sys/class/net/eth0/address");
        self.order(&format!("node {}", hardware.trim().replace(':', " ")));
    }

    /// Reports the grant of a renewal that was sent this long ago.
    pub(crate) fn confirm(&mut self, epoch: u64, age: Duration) {
        self.order(&format!("confirm {epoch} {}", age.as_millis()));
    }

    /// Resets the idle connections.
    pub(crate) fn reset(&mut self) {
        self.order("reset");
    }

    /// Sends one byte on each idle connection.
    pub(crate) fn send_byte(&mut self) {
        self.order("say");
    }

    /// Stops accepting, and blocks the address if the lease has expired.
    pub(crate) fn close(&mut self) {
        self.order("close");
    }

    /// Returns the clients of the idle connections.
    pub(crate) fn clients(&mut self) -> Vec<SocketAddr> {
        writeln!(self.orders.as_mut().unwrap(), "clients").unwrap();
        self.answer()
            .split_whitespace()
            .map(|client| client.parse().unwrap())
            .collect()
    }

    pub(crate) fn conflicting_host(&mut self) -> String {
        writeln!(self.orders.as_mut().unwrap(), "conflict").unwrap();
        self.answer()
    }

    /// Releases the address.
    pub(crate) fn release(&mut self) {
        self.order("release");
    }

    /// Returns when all threads have stopped.
    pub(crate) fn freeze(&self) {
        self.signal(Signal::STOP);
        waitpid(Some(Pid::from_child(&self.child)), WaitOptions::UNTRACED).unwrap();
    }

    pub(crate) fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    pub(crate) fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.child.wait().unwrap();
    }

    fn signal(&self, signal: Signal) {
        // `ip netns exec` execs the program, so the PID is the holder's.
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Shuts the process down cleanly.
    pub(crate) fn end(mut self) {
        self.orders = None;
        assert!(self.child.wait().unwrap().success());
    }
}

impl Drop for HolderProcess {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Runs the holder to completion if this process was started as one, and returns whether it was.
pub(crate) fn run_if_child() -> bool {
    let Ok(role) = std::env::var(ROLE) else {
        return false;
    };
    let [host, address, layers] = role.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{role}")
    };

    let layers = layers
        .split(',')
        .map(|layer| *ALL.iter().find(|one| format!("{one:?}") == layer).unwrap());
    run_holder(
        host.to_owned(),
        address.parse().unwrap(),
        &layers.collect::<Vec<_>>(),
    );
    true
}

fn run_holder(host: String, address: IpAddr, layers: &[Layer]) {
    // The threads inherit the priority, so that a busy machine delays no renewal.
    twinsite_scheduling::raise_thread_priority();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();

    let guard = runtime.enter();
    let open = IdleConnections::default();
    let accepted = {
        let open = Arc::clone(&open);
        move |lease| {
            Arc::new(Service {
                host: host.clone(),
                open: Arc::clone(&open),
                lease,
            }) as Arc<dyn ConnectionAcceptor>
        }
    };

    let orphans = StaleConnections::default();
    let earlier = {
        let orphans = Arc::clone(&orphans);
        move |_| orphans.lock().clone()
    };

    if SHARED.contains(&address) {
        for number in 0..10 {
            let other = format!("other-{number}").parse().unwrap();
            install_rules(&other, [192, 0, 2, number].into(), &eth0()).unwrap();
        }
    }

    let nodes = HardwareAddresses::default();
    let netlink = Netlink::new(&name(), address, &eth0(), &[PORT], accepted, earlier)
        .yielding_to(nodes.clone());
    #[allow(clippy::disallowed_methods, reason = "this is the test that it is for")]
    let netlink = Arc::new(if *layers == ALL {
        netlink
    } else {
        netlink.with_layers_only(layers)
    });
    drop(guard);

    let mut renewing: Option<JoinHandle<()>> = None;
    println!("{WORD}ready");

    for order in std::io::stdin().lines() {
        let order = order.unwrap();
        let words: Vec<_> = order.split(' ').collect();
        if let Some(renewing) = renewing.take() {
            renewing.abort();
        }

        match words[..] {
            ["hold", epoch, millis] => {
                let lease = Duration::from_millis(millis.parse().unwrap());
                let token = Token::new(1, epoch.parse().unwrap());
                hold(&runtime, &netlink, token, lease);
                renewing = Some(runtime.spawn(renew(Arc::clone(&netlink), token, lease)));
            }
            ["once", epoch, millis] => {
                let lease = Duration::from_millis(millis.parse().unwrap());
                hold(
                    &runtime,
                    &netlink,
                    Token::new(1, epoch.parse().unwrap()),
                    lease,
                );
            }
            ["orphan", client] => {
                orphans
                    .lock()
                    .push(ConnectionTuple::new(client.parse().unwrap(), PORT));
            }
            ["reset"] => {
                for stream in open.lock().drain(..) {
                    Socket::from(stream)
                        .set_linger(Some(Duration::ZERO))
                        .unwrap();
                }
            }
            ["say"] => {
                for stream in open.lock().iter_mut() {
                    stream.write_all(b"!").unwrap();
                }
            }
            ["conflict"] => {
                let foreign_host = netlink.observe().foreign_host;
                println!(
                    "{WORD}{}",
                    foreign_host.map_or_else(|| "nobody".to_owned(), |one| one.to_string())
                );
                continue;
            }
            ["clients"] => {
                let open = open.lock();
                let clients: Vec<_> = open
                    .iter()
                    .map(|one| one.peer_addr().unwrap().to_string())
                    .collect();
                println!("{WORD}{}", clients.join(" "));
                continue;
            }
            ["node", ref octets @ ..] => {
                let octets = std::array::from_fn(|at| u8::from_str_radix(octets[at], 16).unwrap());
                nodes.set(NodeId(2), [HardwareAddress(octets)]);
            }
            ["confirm", epoch, age] => {
                let sent_at = boot_now() - Duration::from_millis(age.parse().unwrap());
                netlink.confirm(Token::new(1, epoch.parse().unwrap()), sent_at);
            }
            ["announce"] => netlink.announce_again(),
            ["close"] => runtime.block_on(netlink.close()),
            ["release"] => runtime.block_on(netlink.release()).unwrap(),
            _ => panic!("{order}"),
        }
        println!("{WORD}done");
    }

    runtime.block_on(netlink.release()).unwrap();
    drop(netlink);
    thread::sleep(Duration::from_millis(100)); // lets its thread clean up
}

/// Grants leases until half of one remains, because the first hold may wait long for a busy kernel.
fn hold(runtime: &Runtime, netlink: &Netlink, token: Token, lease: Duration) {
    let began = Instant::now();
    loop {
        let granted = boot_now();
        let held = runtime.block_on(netlink.hold(token, granted + lease));
        if boot_now().since(granted) < lease / 2 {
            return held.unwrap();
        }
        assert!(began.elapsed() < crate::SOON, "{held:?}");
    }
}

/// Renews like a node: an expired lease is never renewed.
async fn renew(netlink: Arc<Netlink>, token: Token, lease: Duration) {
    loop {
        let sent = boot_now();
        if netlink.until(token).is_none() {
            return;
        }
        if let Err(error) = netlink.hold(token, sent + lease).await {
            eprintln!("{error}");
        }
        tokio::time::sleep(RENEW_EVERY).await;
    }
}

type StaleConnections = Arc<Mutex<Vec<ConnectionTuple>>>;
type IdleConnections = Arc<Mutex<Vec<TcpStream>>>;

/// Test service. On request it returns the host's name, streams data, or stays idle. Like the
/// proxy, it checks the lease before each write to a stream.
struct Service {
    host: String,
    open: IdleConnections,
    lease: Lease,
}

impl ConnectionAcceptor for Service {
    fn accept(&self, mut stream: TcpStream, _: SocketAddr, _: SocketAddr) {
        let host = self.host.clone();
        let open = Arc::clone(&self.open);

        let lease = self.lease.clone();
        thread::spawn(move || {
            stream.set_nonblocking(false).ok();
            let mut request = [0];
            if stream.read_exact(&mut request).is_err() {
                return;
            }

            match request {
                [b'w'] => drop(stream.write_all(host.as_bytes())),
                [b's'] => {
                    // a client that has read the response is already in the list
                    let mut open = open.lock();
                    stream.write_all(b".").ok();
                    open.push(stream);
                }
                _ => {
                    while lease.holds() && stream.write_all(b".").is_ok() {
                        thread::sleep(Duration::from_millis(10));
                    }
                    // Closing the socket would send a packet too.
                    loop {
                        thread::park();
                    }
                }
            }
        });
    }
}
