//! The destination of commands, and its validity period.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::{BootTime, PrimaryToken};
use twinsite_rooms::RedisServer;

/// Sending stops this long before a permit expires, so that the last replies arrive in time.
const REPLY_MARGIN: Duration = Duration::from_millis(100);

/// The current destination of commands.
#[derive(Clone)]
pub enum Route {
    /// No server is available, so commands wait.
    Nowhere {
        /// The reason, in one line.
        why: String,
    },
    /// Commands go to a server.
    To {
        /// Connection settings of the server.
        server: Arc<RedisServer>,
        /// The permit to use the server, if the cluster decides which one is primary.
        under: Option<Permit>,
    },
}

/// The right to use a server as the primary. After its expiry, another server may be primary. The
/// expiry is checked on the reply, not just on sending, so that a process that stalls in between
/// stays safe.
#[derive(Clone)]
pub struct Permit {
    pub token: PrimaryToken,
    /// Expiry time, on this machine's clock.
    pub until: BootTime,
    /// `None` if a write's reply waits for no replica.
    pub barrier: Option<BarrierRoute>,
}

/// The terms of a barrier, which `twinsite_model::redis` explains, with the ways to its replicas.
#[derive(Clone)]
pub struct BarrierRoute {
    pub version: u64,
    pub replicas: BTreeMap<SocketAddr, Arc<RedisServer>>,
    /// Whether the primary has every write of the previous one, also the unacknowledged ones.
    pub has_all_writes: bool,
}

impl Permit {
    /// Whether this permit is for the very next appointment after `former`.
    pub(crate) fn follows(&self, former: &Self) -> bool {
        let last = former.token;
        self.token == PrimaryToken::new(last.generation.0, last.epoch.0 + 1)
    }
}

impl Route {
    /// Whether both routes can share a connection, because they differ at most in the permit's
    /// expiry.
    pub(crate) fn is_same_target(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::To { server, under },
                Self::To {
                    server: other,
                    under: other_permit,
                },
            ) => {
                Arc::ptr_eq(server, other)
                    && under.as_ref().map(|it| it.token) == other_permit.as_ref().map(|it| it.token)
            }
            _ => false,
        }
    }

    /// Returns why the route cannot be used, assuming that it cannot.
    pub(crate) fn unavailable_reason(&self) -> String {
        match self {
            Self::Nowhere { why } => why.clone(),
            Self::To { .. } => "no quorum has recently confirmed which Redis is primary".to_owned(),
        }
    }

    const fn permit(&self) -> Option<&Permit> {
        match self {
            Self::To { under, .. } => under.as_ref(),
            Self::Nowhere { .. } => None,
        }
    }

    /// Returns the server, unless the permit has expired.
    pub(crate) fn usable_server(&self, now: BootTime) -> Option<&RedisServer> {
        let Self::To { server, under } = self else {
            return None;
        };
        under
            .as_ref()
            .is_none_or(|permit| now < permit.until)
            .then_some(server)
    }

    /// Whether the handshake must check the server's role: under a permit, or if Sentinels named
    /// the server.
    pub(crate) fn needs_primary(&self) -> bool {
        matches!(self, Self::To { server, under } if under.is_some() || server.must_be_primary)
    }

    /// Whether another primary may have been in use between `former` and this route.
    pub(crate) fn has_primary_since(&self, former: &Self) -> bool {
        let permits = self.permit().zip(former.permit());
        permits.is_some_and(|(now, before)| now.token != before.token && !now.follows(before))
    }

    /// Whether the cluster has appointed the server of `former` again, with no primary in between.
    fn reappoints(&self, former: &Self) -> bool {
        let (
            Self::To {
                server,
                under: Some(permit),
            },
            Self::To {
                server: former_server,
                under: Some(former_permit),
            },
        ) = (self, former)
        else {
            return false;
        };

        permit.follows(former_permit) && server.to_string() == former_server.to_string()
    }
}

/// How the current route relates to the server of an open connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteStatus {
    /// The route names this server.
    Current,
    /// The route names no server. `was_permitted` means that the revocation arrived under a valid
    /// permit.
    Revoked { was_permitted: bool },
    /// The route has named another server since this time.
    Replaced { at: BootTime },
}

/// The right of an open connection to send commands and to accept replies.
pub(crate) struct ConnectedRoute {
    /// The latest route to the connection's server.
    latest: Route,
    status: RouteStatus,
    /// [`REPLY_MARGIN`], or less for a short permit.
    reply_margin: Duration,
}

impl ConnectedRoute {
    pub(crate) fn new(to: &Route, now: BootTime) -> Self {
        let validity = to.permit().map(|permit| permit.until.since(now));
        Self {
            latest: to.clone(),
            status: RouteStatus::Current,
            reply_margin: REPLY_MARGIN.min(validity.unwrap_or_default() / 4),
        }
    }

    pub(crate) const fn status(&self) -> RouteStatus {
        self.status
    }

    /// Returns the latest permit for the connection's server. It may have ended.
    pub(crate) const fn permit(&self) -> Option<&Permit> {
        self.latest.permit()
    }

    /// Takes a change of the endpoint's route into account.
    pub(crate) fn follow(&mut self, route: &Route, now: BootTime) {
        let names_this_server =
            route.is_same_target(&self.latest) || route.reappoints(&self.latest);
        match (self.status, route) {
            (RouteStatus::Replaced { .. }, _)
            | (RouteStatus::Revoked { .. }, Route::Nowhere { .. }) => {}
            (RouteStatus::Current, Route::Nowhere { .. }) => {
                let was_permitted = self.latest.usable_server(now).is_some();
                self.status = RouteStatus::Revoked { was_permitted };
            }
            _ if names_this_server => *self = Self::new(route, now),
            _ => self.status = RouteStatus::Replaced { at: now },
        }
    }

    pub(crate) fn may_send(&self, clock: fn() -> BootTime) -> bool {
        let has_time = |permit: &Permit| clock() + self.reply_margin < permit.until;
        self.status == RouteStatus::Current && self.latest.permit().is_none_or(has_time)
    }

    /// Whether replies may go to their clients now.
    ///
    /// An endpoint that learned of the revocation in time was neither isolated nor stalled. It
    /// accepts replies until the next primary is named, so that a planned change outlasts a slow
    /// command. All those commands were sent under the permit. A hand-over carries them to the next
    /// primary. After a failure, the barrier has covered them, or they belong to the reported loss.
    pub(crate) fn accepts_replies(&self, clock: fn() -> BootTime) -> bool {
        let Some(permit) = self.latest.permit() else {
            return true;
        };
        match self.status {
            RouteStatus::Current => clock() < permit.until,
            RouteStatus::Revoked { was_permitted } => was_permitted,
            RouteStatus::Replaced { .. } => false,
        }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nowhere { why } => write!(f, "nowhere: {why}"),
            Self::To {
                server,
                under: None,
            } => write!(f, "{server}"),
            Self::To {
                server,
                under: Some(permit),
            } => write!(f, "{server} (token {})", permit.token),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> BootTime {
        BootTime(Duration::from_millis(millis))
    }

    fn to(host: &str, epoch: u64, until: u64) -> Route {
        let server = RedisServer::new(&format!("redis://{host}"), None).unwrap();
        let permit = Permit {
            token: PrimaryToken::new(1, epoch),
            until: at(until),
            barrier: None,
        };
        Route::To {
            server: Arc::new(server),
            under: Some(permit),
        }
    }

    /// Returns whether a connection to `a` may send and accepts replies, at 3,000 ms. Its permit
    /// ends at `until`.
    fn rights(until: u64, changes: &[(u64, Route)]) -> (bool, bool) {
        let mut route = ConnectedRoute::new(&to("a", 1, until), at(0));
        for (time, change) in changes {
            route.follow(change, at(*time));
        }
        (
            route.may_send(|| at(3_000)),
            route.accepts_replies(|| at(3_000)),
        )
    }

    #[test]
    fn sending_ends_before_the_permit_and_replies_end_with_it() {
        assert_eq!(rights(4_000, &[]), (true, true));
        assert_eq!(rights(3_050, &[]), (false, true));
        assert_eq!(rights(3_000, &[]), (false, false));
    }

    #[test]
    fn late_replies_count_only_while_no_other_primary_can_have_gone_unnoticed() {
        let revoked = |time| (time, Route::Nowhere { why: String::new() });
        let named = |host, epoch| (2_900, to(host, epoch, 9_000));

        assert_eq!(rights(2_000, &[revoked(1_000)]), (false, true));
        assert_eq!(rights(2_000, &[revoked(2_500)]), (false, false));
        assert_eq!(
            rights(2_000, &[revoked(2_500), named("a", 2)]),
            (true, true)
        );
        assert_eq!(
            rights(2_000, &[revoked(1_000), named("b", 2)]),
            (false, false)
        );
        assert_eq!(rights(2_000, &[named("a", 3)]), (false, false));
    }
}
