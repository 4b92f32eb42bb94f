//! The journal of provider calls. Each address has at most one call in progress, and no call starts
//! under a token older than the owner's.
//!
//! The last call wins at the provider, even a stale one. A call without a reported outcome is
//! therefore *recalled*, so that it can no longer start, and then *waited out* until its timeout.
//!
//! Before a call, the node confirms through a quorum that the order is still valid. A recall makes
//! that confirmation fail. The timeout runs on the node's clock, from before the confirmation.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::command::Command;
use crate::event::Event;
use crate::ids::{FloatingIpName, ProviderCallId};
use crate::state::provider_call::{ProviderCall, ProviderCallOutcome};
use crate::state::{FloatingIpState, State};

impl State {
    /// Records the order, the recall or the end of a provider call. The caller must pass no other
    /// command. Any end frees the address for the next call, and only the event keeps the outcome.
    pub(super) fn drive_provider_call(&mut self, command: &Command) -> HandlerResult {
        match command {
            Command::SendProviderCall { ip, .. } => self.order_provider_call(ip, command),
            Command::RecallProviderCall { ip, call } => {
                let in_progress = call_in_progress(self.provider_call_entry(ip)?, *call)?;
                if in_progress.recalled {
                    return Ok((Effect::Unchanged, Vec::new()));
                }

                in_progress.recalled = true;
                Ok((
                    Effect::Done,
                    vec![Event::ProviderCallRecalled {
                        ip: ip.clone(),
                        call: *call,
                    }],
                ))
            }
            Command::EndProviderCall { ip, call, end } => {
                let entry = self.provider_call_entry(ip)?;
                let known = call_in_progress(entry, *call)?;
                // A call that was not recalled may still start, so waiting proves nothing.
                if *end == ProviderCallOutcome::WaitedOut && !known.recalled {
                    return Err(Refusal::ProviderCallNotRecalled(*call));
                }

                entry.call = None;
                Ok((
                    Effect::Done,
                    vec![Event::ProviderCallEnded {
                        ip: ip.clone(),
                        call: *call,
                        end: *end,
                    }],
                ))
            }
            _ => unreachable!("execute sends only the commands listed above"),
        }
    }

    fn provider_call_entry(
        &mut self,
        ip: &FloatingIpName,
    ) -> Result<&mut FloatingIpState, Refusal> {
        self.floating_ips
            .get_mut(ip)
            .ok_or_else(|| Refusal::UnknownFloatingIp(ip.clone()))
    }

    /// Records that node `by` must ask the provider to route an address to its owner `to`. That
    /// node makes the call when it sees the record. An order for an earlier incarnation of `by`, or
    /// for an earlier owner, is rejected. An address that no provider routes is rejected as
    /// unknown. `command` must be `SendProviderCall`.
    fn order_provider_call(&mut self, ip: &FloatingIpName, command: &Command) -> HandlerResult {
        let Command::SendProviderCall {
            by,
            incarnation,
            token,
            to,
            timeout,
            ..
        } = command
        else {
            unreachable!("called for SendProviderCall only");
        };

        let now = self.wall;
        let ip_spec = self.spec.as_ref().and_then(|spec| spec.floating_ip(ip));
        if !ip_spec.is_some_and(|ip| ip.reach().is_routed()) {
            return Err(Refusal::UnknownFloatingIp(ip.clone()));
        }
        if self.nodes.get(by).map(|recorded| recorded.incarnation) != Some(*incarnation) {
            return Err(Refusal::UnknownNode(*by));
        }

        let entry = self.provider_call_entry(ip)?;

        // Two calls could reach the provider in either order, and the older one might win.
        if let Some(call) = &entry.call {
            return Err(Refusal::ProviderCallInProgress(call.id));
        }

        let owner = entry.owner.as_ref().map(|owner| (owner.token, owner.node));
        if owner != Some((*token, *to)) {
            let current = owner.map(|(token, _)| token);
            return Err(Refusal::OwnerChanged {
                given: Some(*token),
                current,
            });
        }

        entry.last_call = ProviderCallId(entry.last_call.0 + 1);
        let call = ProviderCall {
            id: entry.last_call,
            by: *by,
            incarnation: *incarnation,
            token: *token,
            to: *to,
            timeout: *timeout,
            since: now,
            recalled: false,
        };
        entry.call = Some(call.clone());

        // Despite its name, the event reports only the order. The node has yet to make the call.
        Ok((
            Effect::Done,
            vec![Event::ProviderCallSent {
                ip: ip.clone(),
                call,
            }],
        ))
    }
}

fn call_in_progress(
    entry: &mut FloatingIpState,
    id: ProviderCallId,
) -> Result<&mut ProviderCall, Refusal> {
    entry
        .call
        .as_mut()
        .filter(|call| call.id == id)
        .ok_or(Refusal::NoSuchProviderCall(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Proposal;
    use crate::format::Format;
    use crate::ids::{NodeId, Token};
    use crate::samples;
    use crate::spec::ProviderKind;
    use crate::time::WallTime;
    use std::sync::Arc;
    use std::time::Duration;

    struct Cluster {
        state: State,
        ip: FloatingIpName,
    }

    impl Cluster {
        /// Node 1 owns an address that a provider routes.
        fn new() -> Self {
            let mut state = samples::rich_state();
            state.format = Format::NEWEST;
            let ip: FloatingIpName = "public".parse().unwrap();
            let mut spec = samples::spec();
            let named = spec
                .floating_ips
                .with_spares_mut()
                .iter_mut()
                .find(|named| named.name == ip)
                .unwrap();
            named.provider = ProviderKind::Ovh;
            state.spec = Some(Arc::new(spec));
            Self { state, ip }
        }

        fn apply(&mut self, command: Command) -> Result<Effect, Refusal> {
            let at = self.state.revision.0 + 1;
            self.state
                .apply(at, &Proposal::by_controller(WallTime(0), command))
                .result
        }

        fn send(&mut self, token: Token, to: NodeId) -> Result<Effect, Refusal> {
            let by = *self.state.nodes.keys().next().unwrap();
            let incarnation = self.state.nodes[&by].incarnation;
            let ip = self.ip.clone();
            let timeout = Duration::from_secs(10);
            self.apply(Command::SendProviderCall {
                ip,
                by,
                incarnation,
                token,
                to,
                timeout,
            })
        }

        fn owner(&self) -> (Token, NodeId) {
            let owner = self.state.owner(&self.ip).unwrap();
            (owner.token, owner.node)
        }

        fn end(&mut self, call: u64, end: ProviderCallOutcome) -> Result<Effect, Refusal> {
            self.apply(Command::EndProviderCall {
                ip: self.ip.clone(),
                call: ProviderCallId(call),
                end,
            })
        }
    }

    #[test]
    fn one_call_at_a_time_under_the_owners_token() {
        let mut cluster = Cluster::new();
        let (token, owner) = cluster.owner();
        let older = Token::new(token.generation.0, token.epoch.0 - 1);
        assert!(matches!(
            cluster.send(older, owner),
            Err(Refusal::OwnerChanged { .. })
        ));

        assert!(matches!(
            cluster.send(token, NodeId(99)),
            Err(Refusal::OwnerChanged { .. })
        ));
        assert_eq!(cluster.send(token, owner), Ok(Effect::Done));
        assert_eq!(
            cluster.send(token, owner),
            Err(Refusal::ProviderCallInProgress(ProviderCallId(1)))
        );

        assert_eq!(
            cluster.end(2, ProviderCallOutcome::Accepted),
            Err(Refusal::NoSuchProviderCall(ProviderCallId(2)))
        );
        assert_eq!(
            cluster.end(1, ProviderCallOutcome::Accepted),
            Ok(Effect::Done)
        );

        assert_eq!(
            cluster.end(1, ProviderCallOutcome::Accepted),
            Err(Refusal::NoSuchProviderCall(ProviderCallId(1)))
        );
        assert_eq!(cluster.send(token, owner), Ok(Effect::Done));
        assert_eq!(
            cluster.state.floating_ips[&cluster.ip].last_call,
            ProviderCallId(2),
            "numbers do not come back"
        );
    }

    #[test]
    fn only_a_recalled_call_can_be_waited_out() {
        let mut cluster = Cluster::new();
        let (token, owner) = cluster.owner();
        cluster.send(token, owner).unwrap();
        assert_eq!(
            cluster.end(1, ProviderCallOutcome::WaitedOut),
            Err(Refusal::ProviderCallNotRecalled(ProviderCallId(1)))
        );

        let recall = Command::RecallProviderCall {
            ip: cluster.ip.clone(),
            call: ProviderCallId(1),
        };
        assert_eq!(cluster.apply(recall.clone()), Ok(Effect::Done));
        assert_eq!(cluster.apply(recall), Ok(Effect::Unchanged));
        assert_eq!(
            cluster.end(1, ProviderCallOutcome::WaitedOut),
            Ok(Effect::Done)
        );
    }

    #[test]
    fn calls_need_a_routed_address() {
        let mut cluster = Cluster::new();
        let (token, owner) = cluster.owner();
        cluster.state.spec = Some(Arc::new(samples::spec()));
        assert!(matches!(
            cluster.send(token, owner),
            Err(Refusal::UnknownFloatingIp(_))
        ));
    }
}
