//! The permit of one endpoint. The node of its host normally renews it. When that node does not,
//! the endpoint asks the others.
//!
//! Clocks of different hosts cannot be compared. So another node sends only a duration, and the
//! endpoint counts it from before its own request. After the request has arrived, that node has a
//! majority of the voters confirm the primary.

use super::permits::{RENEWALS, RedisRouteUpdate};
use crate::runtime::NodeRuntime;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use twinsite_model::{BarrierTerms, BootTime, DisabledRule, NodeId, PrimaryToken};

/// A node's response to the endpoint of any host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PermitGrant {
    /// Address of the primary.
    pub server: SocketAddr,
    pub token: PrimaryToken,
    /// Validity, counted from before the request.
    pub duration: Duration,
    /// `None` with asynchronous replication.
    pub barrier: Option<BarrierTerms>,
}

/// The right to use a primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldPermit {
    /// Address of the primary.
    pub server: SocketAddr,
    pub token: PrimaryToken,
    /// End of the permit, on this machine's clock.
    pub until: BootTime,
    /// `None` with asynchronous replication.
    pub barrier: Option<BarrierTerms>,
}

/// Merges route updates from all nodes, which arrive in any order.
#[derive(Debug, Clone, Default)]
pub struct PermitHolder {
    /// Tokens up to this one are rejected.
    stopped: Option<PrimaryToken>,
    permit: Option<HeldPermit>,
}

impl PermitHolder {
    /// The newest permit. It may have expired.
    pub fn permit(&self) -> Option<HeldPermit> {
        self.permit.clone()
    }

    /// Applies one message. After a `Stop`, the endpoint may report that it has stopped.
    pub fn apply(&mut self, route_update: &RedisRouteUpdate) {
        match *route_update {
            RedisRouteUpdate::Stop { upto } => {
                self.stopped = self.stopped.max(upto);
                self.permit.take_if(|permit| Some(permit.token) <= upto);
            }
            RedisRouteUpdate::Use {
                server,
                token,
                until,
                ref barrier,
            } => {
                let is_stopped = Some(token) <= self.stopped;
                let is_stopped = DisabledRule::PermitAfterStop.hook(is_stopped, false);
                let is_newer = self
                    .permit
                    .as_ref()
                    .is_none_or(|held| (held.token, held.until) < (token, until));
                if !is_stopped && is_newer {
                    self.permit = Some(HeldPermit {
                        server,
                        token,
                        until,
                        barrier: barrier.clone(),
                    });
                }
            }
        }
    }
}

/// An endpoint that can ask other nodes for permits.
pub trait PermitClient {
    /// The nodes to ask; none while the cluster manages no Redis.
    fn nodes(&self) -> Vec<NodeId>;

    /// The usual validity of a permit.
    fn permit_duration(&self) -> Duration;

    /// The endpoint's newest permit.
    fn permit(&self) -> Option<HeldPermit>;

    /// Asks one node. `None`: no primary is confirmed, or the call failed or timed out.
    fn request(&self, node: NodeId, timeout: Duration)
    -> impl Future<Output = Option<PermitGrant>>;

    /// Passes a message to the endpoint's [`PermitHolder`].
    fn apply(&self, route_update: &RedisRouteUpdate);
}

/// Requests a permit from one node after another while the renewal is overdue. Requests overlap, so
/// a dead node does not delay the others. The check runs `RENEWALS` times per permit duration.
/// Never returns.
pub async fn renew_from_peers<M: NodeRuntime>(client: &impl PermitClient) {
    let mut requests = FuturesUnordered::new();
    let mut turn = 0_usize;

    loop {
        let duration = client.permit_duration();
        let requested_at = M::boot_now();

        // The local node normally renews a permit before a quarter of its validity has passed.
        let is_overdue = client
            .permit()
            .is_none_or(|permit| permit.until < requested_at + duration / 4 * 3);
        let nodes = if is_overdue {
            client.nodes()
        } else {
            Vec::new()
        };

        // The nodes take turns. With an empty list, `checked_rem` is `None` and no node is asked.
        if let Some(index) = turn.checked_rem(nodes.len()) {
            let node = nodes[index];
            turn = index + 1;
            requests.push(async move {
                // The usual validity serves as the timeout, and the grant brings its own
                // `duration`. After a failure, a later turn asks the next node.
                let Some(PermitGrant {
                    server,
                    token,
                    duration,
                    barrier,
                }) = client.request(node, duration).await
                else {
                    return;
                };

                let start = DisabledRule::PermitFromReceipt.hook(requested_at, M::boot_now());
                client.apply(&RedisRouteUpdate::Use {
                    server,
                    token,
                    until: start + duration,
                    barrier,
                });
            });
        }

        // The open requests make progress while the loop waits for the next turn.
        let mut pause = pin!(M::sleep(duration / RENEWALS));
        loop {
            tokio::select! {
                biased;
                Some(()) = requests.next() => {}
                () = &mut pause => break,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(epoch: u64, until: u64) -> RedisRouteUpdate {
        let server = ([10, 0, 0, 1], 6_380).into();
        let until = BootTime(Duration::from_secs(until));
        RedisRouteUpdate::Use {
            server,
            token: PrimaryToken::new(1, epoch),
            until,
            barrier: None,
        }
    }

    fn stop(epoch: u64) -> RedisRouteUpdate {
        RedisRouteUpdate::Stop {
            upto: Some(PrimaryToken::new(1, epoch)),
        }
    }

    fn after(messages: &[RedisRouteUpdate]) -> Option<(u64, u64)> {
        let mut holder = PermitHolder::default();
        for message in messages {
            holder.apply(message);
        }
        holder
            .permit()
            .map(|permit| (permit.token.epoch.0, permit.until.0.as_secs()))
    }

    #[test]
    fn a_stopped_primary_is_never_used_again() {
        assert_eq!(after(&[grant(2, 5), stop(2), stop(1), grant(2, 6)]), None);
        assert_eq!(after(&[stop(2), grant(3, 6)]), Some((3, 6)));
    }

    #[test]
    fn late_messages_do_not_replace_a_newer_permit() {
        let late = [
            grant(2, 5),
            stop(1),
            grant(1, 9),
            grant(2, 4),
            RedisRouteUpdate::Stop { upto: None },
        ];
        assert_eq!(after(&late), Some((2, 5)));
    }
}
