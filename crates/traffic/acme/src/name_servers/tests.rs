use super::*;
use simple_dns::rdata::{CNAME, NS, RData, TXT};
use simple_dns::{CLASS, Name, Packet, PacketFlag, ResourceRecord};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::UdpSocket;
use twinsite_connector::name_servers::{RESPONSE_BYTES_MAX, resolvers};

const NAME: &str = "_acme-challenge.meet.example.org";
/// A limit that no passing test reaches.
const LONG: Duration = Duration::from_mins(1);

fn txt(value: &'static str) -> RData<'static> {
    RData::TXT(TXT::new().with_string(value).unwrap())
}

fn ns(host: &'static str) -> RData<'static> {
    RData::NS(NS(Name::new_unchecked(host)))
}

fn alias(name: &'static str) -> RData<'static> {
    RData::CNAME(CNAME(Name::new_unchecked(name)))
}

fn response(id: u16, flags: PacketFlag, name: &str, answers: Vec<RData<'static>>) -> Vec<u8> {
    let mut packet = Packet::new_reply(id);
    packet.set_flags(flags);
    let record = |data| ResourceRecord::new(Name::new_unchecked(name), CLASS::IN, 60, data);
    packet.answers.extend(answers.into_iter().map(record));
    packet.build_bytes_vec_compressed().unwrap()
}

/// Serves `example.org` at a socket. `values` gets the number of earlier TXT queries, and the
/// result counts them.
fn serve(socket: UdpSocket, values: fn(usize) -> Vec<RData<'static>>) -> Arc<AtomicUsize> {
    let queries = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&queries);

    tokio::spawn(async move {
        let mut buffer = [0; RESPONSE_BYTES_MAX];
        loop {
            let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
            let request = Packet::parse(&buffer[..length]).unwrap();
            let name = request.questions[0].qname.to_string();
            let kind = request.questions[0].qtype;
            let answers = match name.as_str() {
                // Addresses in place of host names keep this host's resolver out of the test. The
                // last one is closed.
                "example.org" if kind == TYPE::NS.into() => {
                    ["127.0.0.1", "127.0.0.2", "127.0.0.3"].map(ns).into()
                }
                NAME if kind == TYPE::TXT.into() => values(counter.fetch_add(1, Ordering::Relaxed)),
                "acme.example.org" if kind == TYPE::TXT.into() => vec![txt("new")],
                _ => Vec::new(),
            };

            let bytes = response(
                request.id(),
                PacketFlag::AUTHORITATIVE_ANSWER,
                &name,
                answers,
            );
            socket.send_to(&bytes, client).await.unwrap();
        }
    });
    queries
}

/// Waits for the value `new`, which the first name server has immediately. Returns the number of
/// queries at the second.
async fn queries_until_done(second: fn(usize) -> Vec<RData<'static>>, limit: Duration) -> usize {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let first = socket.local_addr().unwrap();
    serve(socket, |_| vec![txt("new")]);
    let queries = serve(
        UdpSocket::bind(("127.0.0.2", first.port())).await.unwrap(),
        second,
    );

    let closed = SocketAddr::from(([127, 0, 0, 3], first.port()));
    let record = TxtRecord {
        name: NAME.to_owned(),
        value: "new".to_owned(),
    };
    let servers = NameServers::new(vec![closed, first], first.port());
    timeout(LONG / 2, servers.wait_for(&[record], limit))
        .await
        .unwrap();
    queries.load(Ordering::Relaxed)
}

#[tokio::test]
async fn the_wait_ends_when_the_slowest_name_server_has_the_record() {
    let late = |earlier| match earlier {
        0 => Vec::new(),
        1 | 2 => vec![txt("old")],
        _ => vec![txt("old"), txt("new")],
    };
    assert_eq!(queries_until_done(late, LONG).await, 4);
}

#[tokio::test]
async fn an_alias_or_a_record_that_never_arrives_blocks_no_order() {
    assert_eq!(
        queries_until_done(|_| vec![alias("acme.example.org")], LONG).await,
        1
    );
    queries_until_done(|_| vec![alias(NAME)], Duration::from_millis(300)).await;
    queries_until_done(|_| Vec::new(), Duration::from_millis(300)).await;
}

#[tokio::test]
async fn the_alias_of_a_wildcard_does_not_end_the_wait() {
    let late = |earlier| match earlier {
        0 => vec![alias("www.example.org")],
        1 => vec![alias("unknown.example.net")],
        _ => vec![txt("new")],
    };
    assert_eq!(queries_until_done(late, LONG).await, 3);
}

#[test]
fn only_a_whole_authoritative_response_shows_that_a_record_is_missing() {
    let is_complete = |id, flags| {
        DnsResponse::parse(&response(id, flags, NAME, Vec::new()), 7, NAME).map(|it| it.is_complete)
    };
    assert_eq!(is_complete(7, PacketFlag::AUTHORITATIVE_ANSWER), Some(true));
    assert_eq!(
        is_complete(7, PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::TRUNCATION),
        Some(false)
    );
    assert_eq!(is_complete(7, PacketFlag::RECURSION_AVAILABLE), Some(false));
    assert_eq!(is_complete(8, PacketFlag::AUTHORITATIVE_ANSWER), None);
}

#[test]
fn resolvers_are_read_from_their_lines() {
    let text = "# nameserver 192.0.2.9\n\
         search example.org\n\
         nameserver 192.0.2.1 # first\n\
         nameserver\t::1\n\
         nameserver";
    assert_eq!(
        resolvers(text),
        ["192.0.2.1:53", "[::1]:53"].map(|it| it.parse().unwrap())
    );
}

proptest::proptest! {
    #![proptest_config(twinsite_fuzz::config())]

    #[test]
    fn fuzz_dns_response(bytes in twinsite_fuzz::mutated(vec![
        response(7, PacketFlag::AUTHORITATIVE_ANSWER, NAME, vec![txt("old"), txt("new")]),
        response(7, PacketFlag::RECURSION_AVAILABLE, NAME, vec![ns("a.example.org"), ns("b.example.org")]),
        b"nameserver 192.0.2.1\nnameserver ::1\n".to_vec(),
    ])) {
        let values = DnsResponse::parse(&bytes, 7, NAME).unwrap_or_default().values;
        proptest::prop_assert!(values.len() + resolvers(&String::from_utf8_lossy(&bytes)).len() <= bytes.len());
    }
}
