//! The fixture of all DNS services: one name, and two hosts.

mod zone_server;

pub(crate) use zone_server::{Software, ZoneServer};

use super::published::NameServers;
use super::records::RecordType;
use super::route::NameRoute;
use super::{DnsClient, NameHost, NameTargets};
use crate::{RoutedApi, RoutedError};
use std::net::UdpSocket;
use std::time::Duration;
use twinsite_floating_ip::boot_now;
use twinsite_model::{Incarnation, NodeId, ProviderCall, ProviderCallId, Token, WallTime};

pub(crate) const NAME: &str = "wiki.example.org";
pub(crate) const LEFT: NodeId = NodeId(1);
pub(crate) const RIGHT: NodeId = NodeId(2);
pub(crate) const LEFT_ADDRESS: &str = "192.0.2.10";
pub(crate) const RIGHT_ADDRESS: &str = "198.51.100.10";
pub(crate) const FOREIGN_ADDRESS: &str = "203.0.113.99";
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the targets for the A record of these names.
pub(crate) fn targets(names: &[&str]) -> NameTargets {
    let host = |node: NodeId, site: &str, address: &str| NameHost {
        node,
        site: site.parse().unwrap(),
        public_addresses: [address, &format!("2001:db8:{node}::1")]
            .map(|address| address.parse().unwrap())
            .into(),
        peer_address: format!("10.{node}.0.1").parse().unwrap(),
    };

    NameTargets {
        ip: "public".parse().unwrap(),
        names: names.iter().map(|name| (*name).to_owned()).collect(),
        kinds: vec![RecordType::A],
        hosts: vec![
            host(LEFT, "left", LEFT_ADDRESS),
            host(RIGHT, "right", RIGHT_ADDRESS),
        ],
        former_addresses: Vec::new(),
        is_spare: false,
    }
}

/// Returns a route that reads from these name servers.
pub(crate) fn route_with(
    client: &DnsClient,
    to: NameTargets,
    name_servers: NameServers,
) -> impl RoutedApi + use<> {
    NameRoute::new(client.0.clone(), to, name_servers)
}

/// Returns a route for which no name server responds, so that it reads from the service.
pub(crate) fn route(client: &DnsClient, name: &str) -> impl RoutedApi + use<> {
    let closed = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr();
    route_with(
        client,
        targets(&[name]),
        NameServers::behind(closed.unwrap()),
    )
}

pub(crate) async fn target_of(route: &impl RoutedApi) -> Option<NodeId> {
    route.routing().await.unwrap().to
}

pub(crate) async fn move_to(route: &impl RoutedApi, to: NodeId) -> Result<(), RoutedError> {
    move_within(route, to, CALL_TIMEOUT).await
}

pub(crate) async fn move_within(
    route: &impl RoutedApi,
    to: NodeId,
    timeout: Duration,
) -> Result<(), RoutedError> {
    let call = ProviderCall {
        id: ProviderCallId(3),
        by: LEFT,
        incarnation: Incarnation(1),
        token: Token::new(1, 7),
        to,
        timeout,
        since: WallTime(0),
        recalled: false,
    };
    route.route(&call, boot_now() + timeout).await
}

/// Returns the cause of a call that has certainly changed nothing.
#[track_caller]
pub(crate) fn refusal(result: Result<(), RoutedError>) -> String {
    match result {
        Err(RoutedError::Refused(why)) => why,
        other => panic!("no refusal: {other:?}"),
    }
}

/// Expects one line for each of these phrases, in their order.
#[track_caller]
pub(crate) fn assert_lines(lines: &[String], phrases: &[&str]) {
    let all_match = lines.len() == phrases.len()
        && std::iter::zip(lines, phrases).all(|(line, phrase)| line.contains(phrase));
    assert!(all_match, "expected {phrases:#?}, but got {lines:#?}");
}
