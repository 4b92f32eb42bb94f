//! A client's knowledge of the members: their addresses, and the servers that it must refuse.
//!
//! A removed host still has a valid certificate, and may claim anything. So a client asks several
//! nodes for their exclusions before its first call.

use super::node::Node;
use super::{Client, ClientOptions, MESSAGE_BYTES_MAX, service};
use crate::error::ApiError;
use crate::v1::{self, membership_service_client::MembershipServiceClient};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use twinsite_model::{Credential, Exclusions};

/// Maximum number of nodes that a survey asks.
const ASKED_MAX: usize = 9;
/// Time for the other responses after those of a majority. A lost site delays a command by this
/// much.
const LATE_MAX: Duration = Duration::from_millis(200);
/// Interval of the surveys of a client that keeps running.
const SURVEY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps what a client has learnt for the next one.
pub trait MembersObserver: Send + Sync {
    /// Gets the API addresses of all members, and the client's endpoints that lead to no member.
    fn members(&self, members: &[SocketAddr], former: &[SocketAddr]);
    /// Gets the cluster's exclusions.
    fn exclusions(&self, exclusions: &Exclusions);
}

/// A node's certificate, and the exclusions that it reports.
type Response = (Credential, Exclusions);

impl Client {
    /// Returns the leader's exclusions. This client refuses them from now on.
    pub async fn exclusions(&self) -> Result<Exclusions, ApiError> {
        let v1::ListCertificatesResponse {
            withdrawn, removed, ..
        } = self.certificates().await?;
        let exclusions = v1::ListExclusionsResponse { withdrawn, removed }.into();
        self.exclude(&exclusions);
        Ok(exclusions)
    }

    /// Makes this client refuse these certificates and nodes, and passes them on to its observer.
    pub fn exclude(&self, exclusions: &Exclusions) {
        let options = &self.inner.options;
        options.membership.exclude(exclusions);
        options
            .observer
            .iter()
            .for_each(|observer| observer.exclusions(&options.membership.exclusions()));
    }

    /// Adds the members of a confirmed state to the endpoints. Former members come last.
    pub(super) fn learn(&self, response: &v1::GetStateResponse) {
        let options = &self.inner.options;
        if !response.has_quorum {
            return;
        }
        let Some(observer) = options.observer.as_ref() else {
            return;
        };

        let members = response.state.iter().flat_map(|state| &state.nodes);
        let members: Vec<SocketAddr> = members
            .filter_map(|node| node.api_address.parse().ok())
            .collect();
        let mut nodes = self.inner.shared.nodes.lock();

        // A client that calls through tunnels could not reach the members' own addresses.
        if !nodes.iter().any(|node| members.contains(&node.address)) {
            return;
        }

        for address in members.iter().copied() {
            if nodes.iter().all(|node| node.address != address) {
                nodes.extend(Node::at(address, options));
            }
        }
        nodes.sort_by_key(|node| !members.contains(&node.address));

        // Another address may be a tunnel to a member.
        let is_former = |node: &&Node| match node.credential() {
            _ if members.contains(&node.address) => false,
            Some(credential) => options.membership.check(&credential).is_err(),
            None => !node.address.ip().is_loopback(),
        };
        let former: Vec<_> = nodes
            .iter()
            .filter(is_former)
            .map(|node| node.address)
            .collect();
        drop(nodes);
        observer.members(&members, &former);
    }

    /// Completes when the first survey has ended. Further ones follow while a clone of this client
    /// exists.
    pub(super) async fn confirm_members(&self) {
        if self.inner.options.observer.is_none() {
            return;
        }

        let begin = async || {
            let shared = Arc::downgrade(&self.inner.shared);
            let options = self.inner.options.clone();
            let nodes = self.inner.shared.nodes.lock().clone();
            let responding = survey(&nodes, &options).await;

            // The call itself then waits for no silent node.
            self.set_best(self.best().or(responding));
            tokio::spawn(async move {
                loop {
                    sleep(SURVEY_INTERVAL).await;
                    let Some(nodes) = shared.upgrade().map(|shared| shared.nodes.lock().clone())
                    else {
                        return;
                    };
                    survey(&nodes, &options).await;
                }
            });
        };
        self.inner
            .shared
            .first_survey
            .get_or_init(|| Box::pin(begin()))
            .await;
    }
}

/// Asks the nodes for their exclusions, and updates the client's check. Returns the first accepted
/// node that has responded.
async fn survey(nodes: &[Node], options: &ClientOptions) -> Option<SocketAddr> {
    let nodes = &nodes[..nodes.len().min(ASKED_MAX)];
    let mut pending: FuturesUnordered<_> = nodes.iter().map(ask).collect();
    let mut responses = BTreeMap::new();
    let mut deadline = Instant::now() + options.per_node;
    while let Ok(Some(response)) = timeout_at(deadline, pending.next()).await {
        // A node counts once, also if it responds at several addresses.
        responses.extend(response.map(|response| (response.0.node, response)));
        if 2 * responses.len() > nodes.len() {
            deadline = deadline.min(Instant::now() + LATE_MAX);
        }
    }

    let responses: Vec<_> = responses.into_values().collect();
    let credible = credible(&responses);
    if 2 * credible.len() > nodes.len() {
        // A restore from an older backup has fewer exclusions than the client has stored.
        let exclusions = union(credible);
        options
            .observer
            .iter()
            .for_each(|observer| observer.exclusions(&exclusions));
        options.membership.exclude(&exclusions);
    } else if credible.is_empty() {
        options.membership.exclude(&union(&responses));
    } else {
        options.membership.exclude(&union(credible));
    }

    let is_usable = |it: Credential| {
        options.membership.check(&it).is_ok() && responses.iter().any(|(own, _)| *own == it)
    };
    nodes
        .iter()
        .find(|node| node.credential().is_some_and(is_usable))
        .map(|node| node.address)
}

async fn ask(node: &Node) -> Option<Response> {
    let mut client = service!(MembershipServiceClient, node.channel.clone());
    let response = client.list_exclusions(v1::ListExclusionsRequest {}).await;
    let exclusions = response.ok()?.into_inner().into();
    Some((node.credential()?, exclusions))
}

/// Returns the responses of the nodes that no credible response excludes. Of two nodes that exclude
/// each other, the one that more nodes exclude is not credible. If they are equal in that, neither
/// is.
fn credible(responses: &[Response]) -> Vec<&Response> {
    let mut credible: Vec<_> = responses.iter().collect();
    loop {
        let rest = credible.clone();
        let excluded_by = |(credential, _): &Response| {
            rest.iter()
                .filter(|(_, it)| it.check(credential).is_err())
                .count()
        };
        match rest.iter().map(|response| excluded_by(response)).max() {
            Some(most) if most > 0 => credible.retain(|response| excluded_by(response) < most),
            _ => return credible,
        }
    }
}

fn union<'r>(responses: impl IntoIterator<Item = &'r Response>) -> Exclusions {
    let mut all = Exclusions::default();
    responses
        .into_iter()
        .for_each(|(_, exclusions)| all.merge(exclusions));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::NodeId;

    /// Each node has the nodes that it reports as removed. Returns the credible nodes.
    fn credible_of(nodes: &[(u64, &[u64])]) -> Vec<u64> {
        let responses = nodes.iter().map(|(node, removed)| {
            let credential = Credential {
                serial: format!("a{node}").parse().unwrap(),
                node: Some(NodeId(*node)),
            };
            let removed = removed.iter().map(|node| (NodeId(*node), None)).collect();
            (
                credential,
                Exclusions {
                    removed,
                    ..Exclusions::default()
                },
            )
        });

        credible(&responses.collect::<Vec<_>>())
            .iter()
            .map(|(it, _)| it.node.unwrap().0)
            .collect()
    }

    #[test]
    fn one_current_node_exposes_a_removed_one() {
        assert_eq!(credible_of(&[(1, &[]), (2, &[1]), (3, &[])]), [2, 3]);
        assert_eq!(credible_of(&[(1, &[1]), (2, &[])]), [2]);
    }

    #[test]
    fn a_removed_node_cannot_exclude_the_others() {
        assert_eq!(credible_of(&[(1, &[2, 3]), (2, &[1]), (3, &[1])]), [2, 3]);
        assert_eq!(
            credible_of(&[(1, &[2]), (2, &[1])]),
            [0; 0],
            "the client refuses both"
        );
    }
}
