//! Logins of NTLM and Negotiate, which authenticate a connection instead of a request. An upstream
//! connection that has carried one serves only the client connection that sent it.

use super::Exchange;
use super::http1::Http1Connection;
use super::pool::{Connection, IdleConnection, Sender};
use crate::route::table::{Route, RoutingTable, Upstream};
use http::{HeaderMap, header};
use std::net::IpAddr;
use std::sync::Arc;
use twinsite_connector::ConnectTarget;
use twinsite_model::UpstreamName;

/// Whether a request has a step of such a login.
#[inline]
pub(crate) fn is_in(headers: &HeaderMap) -> bool {
    headers.get_all(header::AUTHORIZATION).iter().any(|value| {
        let mut words = value.as_bytes().split(u8::is_ascii_whitespace);
        let scheme = words.next().unwrap_or_default();
        [&b"NTLM"[..], b"Negotiate", b"Nego2", b"Kerberos"]
            .iter()
            .any(|name| scheme.eq_ignore_ascii_case(name))
    })
}

/// The upstream connection of one client connection's latest login.
pub(crate) struct BoundConnection {
    /// A trusted proxy may send the requests of several clients on one connection.
    pub(super) client: IpAddr,
    pub(super) upstream: UpstreamName,
    pub(super) target: Arc<ConnectTarget>,
    /// `None` while a request uses it.
    pub(super) idle: Option<IdleConnection>,
}

impl Exchange {
    /// Makes a connection that is about to carry a login the client's own.
    #[cold]
    pub(super) fn bind_login(&self, connection: &mut Http1Connection, upstream: &Upstream) {
        let client = self.request.client_ip;
        connection.login = Some(client);
        self.finish
            .context
            .login
            .replace(Some(Box::new(BoundConnection {
                client,
                upstream: upstream.name.clone(),
                target: Arc::clone(&upstream.target),
                idle: None,
            })));
    }

    /// Returns the upstream at which the client has an open login, if the route may use it.
    #[inline]
    pub(super) fn upstream_of_login<'t>(
        &self,
        table: &'t RoutingTable,
        route: &Route,
    ) -> Option<&'t Upstream> {
        let login = self.finish.context.login.borrow();
        let is_open =
            |it: &&BoundConnection| it.client == self.request.client_ip && it.idle.is_some();
        let upstream = table.of_route(route, &login.as_deref().filter(is_open)?.upstream)?;
        table.keeps_rooms(route, upstream).then_some(upstream)
    }

    /// Takes the connection of the client's login at this upstream.
    #[inline]
    pub(super) fn connection_of_login(&self, upstream: &Upstream) -> Option<Connection> {
        let mut login = self.finish.context.login.borrow_mut();
        let login = login.as_mut()?;
        if login.client != self.request.client_ip || login.target != upstream.target {
            return None;
        }

        // The idle timeout of the pool does not apply, because the login would end with it.
        let connection = login.idle.take()?.into_open()?;
        Some(Connection {
            sender: Sender::Http1(connection),
            reused: true,
        })
    }
}
