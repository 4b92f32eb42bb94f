//! Tests on a loopback address, which every Linux host has.

use super::*;
use crate::clock::boot_now;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::AtomicUsize;
use twinsite_test_support::{passed_in_own_process, until};

const SOON: Duration = Duration::from_secs(30);

/// Responds with the token under which it serves.
struct TokenResponder(ServePermit);

impl ConnectionAcceptor for TokenResponder {
    fn accept(&self, mut stream: TcpStream, _: SocketAddr, _: SocketAddr) {
        stream.set_nonblocking(false).unwrap();
        // The client may have closed already.
        write!(stream, "{}", self.0.token()).ok();
    }
}

struct Host {
    address: SocketAddr,
    provider: RoutedAddress,
    admission: Arc<AtomicUsize>,
    serving: ServePermit,
}

fn free_port(address: IpAddr) -> u16 {
    std::net::TcpListener::bind((address, 0))
        .unwrap()
        .local_addr()
        .unwrap()
        .port()
}

fn host(address: &str) -> Host {
    let ip: IpAddr = address.parse().unwrap();
    let port = if ip.is_loopback() { free_port(ip) } else { 80 };
    let admission = Arc::new(AtomicUsize::new(0));
    let says = Arc::clone(&admission);
    let mut serving = None;
    let provider = RoutedAddress::start(
        &"public".parse().unwrap(),
        Entrance::Shared {
            address: ip,
            interface: None,
        },
        &[port],
        |right| {
            serving = Some(right.clone());
            Arc::new(TokenResponder(right))
        },
        move || {
            [Admission::Open, Admission::NothingNew, Admission::Closed]
                [says.load(Ordering::Relaxed)]
        },
    );

    Host {
        address: SocketAddr::new(ip, port),
        provider,
        admission,
        serving: serving.unwrap(),
    }
}

impl Host {
    /// Returns the host's response; `None` if the connection fails.
    fn answers(&self) -> Option<String> {
        let mut response = String::new();
        TcpStream::connect(self.address)
            .ok()?
            .read_to_string(&mut response)
            .ok()?;
        Some(response)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_without_a_lease_but_attaches_only_with_one() {
    if passed_in_own_process() {
        return;
    }
    let host = host("127.0.0.1");
    until("it listens", || {
        host.answers().is_some() && host.provider.observe().error.is_none()
    })
    .await;
    assert_eq!(host.answers().unwrap(), "0.0", "before it was ever held");
    assert_eq!(host.provider.observe(), Observation::default());

    let first = Token::new(1, 1);
    let second = Token::new(1, 2);
    host.provider.hold(first, boot_now() + SOON).await.unwrap();
    assert_eq!(
        (host.provider.observe().attached, host.answers().unwrap()),
        (Some(first), "1.1".to_owned())
    );
    assert!(host.provider.until(first).is_some() && host.provider.until(second).is_none());

    // The lease ends, and arriving clients are still served.
    host.provider.end(first);
    host.provider.close().await;
    host.provider.release().await.unwrap();
    assert_eq!(
        (host.provider.observe().attached, host.answers().unwrap()),
        (None, "1.1".to_owned())
    );
    // The lease is renewed after all, and then a newer token arrives.
    host.provider.hold(first, boot_now() + SOON).await.unwrap();
    assert_eq!(host.provider.observe().attached, Some(first));
    host.provider.hold(second, boot_now() + SOON).await.unwrap();
    assert_eq!(
        (host.provider.observe().attached, host.answers().unwrap()),
        (Some(second), "1.2".to_owned())
    );
    host.provider.end(first);
    assert_eq!(
        host.provider.observe().attached,
        Some(second),
        "an older token stops no holder"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn admission_controls_which_clients_are_served() {
    if passed_in_own_process() {
        return;
    }

    let host = host("127.0.0.1");
    until("it listens", || {
        host.answers().is_some() && host.provider.observe().error.is_none()
    })
    .await;
    host.admission.store(1, Ordering::Relaxed);
    until("no new client is admitted", || {
        host.answers().is_none() && host.provider.observe().error.is_some()
    })
    .await;

    assert!(host.serving.holds(), "connected clients may stay");
    assert!(
        host.provider
            .hold(Token::new(1, 1), boot_now() + SOON)
            .await
            .is_err()
    );

    host.admission.store(2, Ordering::Relaxed);
    until("no client gets a response", || !host.serving.holds()).await;
    host.admission.store(0, Ordering::Relaxed);
    until("it listens again", || host.answers().is_some()).await;
    assert!(host.serving.holds());

    let Host {
        address,
        provider,
        serving,
        ..
    } = host;
    drop(provider);
    until("it is over", || {
        TcpStream::connect(address).is_err() && !serving.holds()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_address_is_reported_with_its_remedy() {
    if passed_in_own_process() {
        return;
    }

    let host = host("203.0.113.251");
    until("it was looked for", || {
        host.provider
            .observe()
            .error
            .is_some_and(|why| why.contains("ip address add 203.0.113.251 dev lo"))
    })
    .await;

    let refused = host
        .provider
        .hold(Token::new(1, 1), boot_now() + SOON)
        .await;
    assert!(refused.is_err() && host.provider.observe().attached.is_none());
}
