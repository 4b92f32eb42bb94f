//! Changes to the specification, and the rules that keep them safe on a running cluster.
//!
//! The *wanted* specification is the one last applied. The one *in force* differs from it while a
//! change to a held address is postponed. An address may be held until its owner is fenced. The
//! leader begins a move to fence the owner of such an address.

use super::HandlerResult;
use super::refusal::Refusal;
use crate::apply::Effect;
use crate::event::Event;
use crate::ids::{FloatingIpName, NodeId, Revision};
use crate::redis::RedisState;
use crate::spec::{ClusterSpec, FloatingIpSpec, FloatingIps, NodeSpec, validate};
use crate::state::failures::FailedOwners;
use crate::state::shared_map::retain;
use crate::state::ticket_keys::{self, TicketKey, TicketSecret};
use crate::state::{EARLIER_SPECS_BYTES_MAX, EARLIER_SPECS_MAX, EarlierSpec, State};
use crate::time::WallTime;
use crate::timing::LeaseBound;
use crate::transit;
use std::sync::Arc;

/// Maximum length of [`State::former_public_addresses`].
const FORMER_ADDRESSES_MAX: usize = 64;

impl State {
    /// Accepts an operator's specification, unless it endangers the members, a held address or the
    /// primary Redis. The former one is kept for rollbacks.
    pub(super) fn apply_spec(
        &mut self,
        revision: Revision,
        spec: &Arc<ClusterSpec>,
        by: &str,
    ) -> HandlerResult {
        if self
            .cluster()
            .is_some_and(|cluster| *cluster != spec.cluster)
        {
            return Err(Refusal::OtherCluster);
        }
        if let Some(retired) = spec
            .nodes
            .iter()
            .find(|node| self.retired_nodes.contains(&node.id))
        {
            return Err(Refusal::RetiredNode(retired.id));
        }

        if self.wanted_spec() == Some(spec) {
            return Ok((Effect::Unchanged, Vec::new()));
        }

        if let Some(former) = self.wanted_spec().cloned() {
            self.check_spec_change(&former, spec)?;
        }

        let is_founding = self.spec.is_none();
        self.remember_spec(by);
        // This change may remove the cause of earlier failures.
        self.forget_failed_owners();
        self.adopt_spec(revision, Arc::clone(spec));
        if is_founding && self.format.records_unstarted_upstreams() {
            self.record_unstarted_upstreams();
        }
        Ok((Effect::Done, vec![Event::SpecApplied { by: by.to_owned() }]))
    }

    /// Rejects a change that endangers the members, a held address or the primary Redis.
    fn check_spec_change(&self, former: &ClusterSpec, spec: &ClusterSpec) -> Result<(), Refusal> {
        // An outdated file must not remove nodes by omitting them.
        if let Some(missing) = former
            .nodes
            .iter()
            .find(|node| spec.node(node.id).is_none())
        {
            return Err(Refusal::NodeMissing(missing.id));
        }

        for node in &spec.nodes {
            check_vote_is_kept(former, node)?;
        }
        self.ids_keep_their_machines(former, spec)?;

        if !self.format.postpones_changes_of_held_addresses() {
            self.check_floating_ip_changes(former, spec)?;
        }

        // The primary's server can be removed only together with all other managed servers.
        if let Some(primary) = self.redis.primary.as_ref().map(|primary| primary.node)
            && former.redis_server(primary).is_some()
            && spec.redis_server(primary).is_none()
            && !spec.redis.servers.is_empty()
        {
            return Err(Refusal::RedisPrimaryMissing(primary));
        }
        Ok(())
    }

    /// Adds the current specification to the history, for rollbacks.
    fn remember_spec(&mut self, replaced_by: &str) {
        if !self.format.remembers_earlier_specs() {
            return;
        }
        let Some(spec) = self.wanted_spec().cloned() else {
            return;
        };

        let earlier = EarlierSpec::new(self.spec_revision, self.wall, replaced_by.to_owned(), spec);
        self.earlier_specs.push_back(earlier);

        let mut sum: usize = self.earlier_specs.iter().map(|it| it.json_bytes).sum();
        // The newest one stays at any size, so that a rollback is possible.
        let kept_min = usize::from(self.format.keeps_last_spec_at_any_size());
        while self.earlier_specs.len() > EARLIER_SPECS_MAX
            || (sum > EARLIER_SPECS_BYTES_MAX && self.earlier_specs.len() > kept_min)
        {
            let Some(oldest) = self.earlier_specs.pop_front() else {
                return;
            };
            sum -= oldest.json_bytes;
        }
    }

    pub(super) fn rotate_ticket_key(
        &mut self,
        now: WallTime,
        secret: &TicketSecret,
    ) -> (Effect, Vec<Event>) {
        if !ticket_keys::is_due(&self.ticket_keys, now) {
            return (Effect::Unchanged, Vec::new());
        }
        self.ticket_keys.push_back(TicketKey {
            secret: secret.clone(),
            since: now,
        });
        while self.ticket_keys.len() > ticket_keys::KEYS_MAX {
            self.ticket_keys.pop_front();
        }
        (Effect::Done, vec![Event::TicketKeyRotated])
    }

    /// Puts a specification in force, except for changes to addresses that a node may still serve.
    fn adopt_spec(&mut self, revision: Revision, wanted: Arc<ClusterSpec>) {
        let addresses = self.addresses_in_force(&wanted);
        self.install_with_addresses(wanted, addresses);
        self.spec_revision = revision;
    }

    /// Puts more of a pending specification in force, once a fence allows it.
    pub(super) fn settle_spec(&mut self, revision: Revision) {
        let Some(wanted) = self.pending_spec.clone() else {
            return;
        };
        let addresses = self.addresses_in_force(&wanted);
        // The specification in force differs from the pending one only in its floating IPs.
        if addresses.as_ref() == self.spec_as_written().map(|spec| &spec.floating_ips) {
            return;
        }
        self.install_with_addresses(wanted, addresses);
        self.spec_settled = revision;
    }

    /// Installs a specification. With other floating IPs than its own, it stays pending.
    fn install_with_addresses(&mut self, wanted: Arc<ClusterSpec>, addresses: Option<FloatingIps>) {
        if let Some(floating_ips) = addresses {
            let in_force = ClusterSpec {
                floating_ips,
                ..ClusterSpec::clone(&wanted)
            };
            self.pending_spec = Some(wanted);
            self.install_spec(Arc::new(in_force));
        } else {
            self.pending_spec = None;
            self.install_spec(wanted);
        }
    }

    /// Returns the floating IPs that can be in force now, without two nodes answering for one
    /// address. Returns `None` if all changes of `wanted` can take effect at once.
    ///
    /// An address that may be held keeps its old settings until its last token is fenced. A new
    /// address waits while it may be held under another name, because its own entry has no owner
    /// and would be assigned immediately.
    fn addresses_in_force(&self, wanted: &ClusterSpec) -> Option<FloatingIps> {
        if !self.format.postpones_changes_of_held_addresses() {
            return None;
        }

        let in_force = self.spec.as_ref()?;
        let held_names: Vec<_> = self
            .floating_ips
            .iter()
            .filter(|(_, ip)| ip.may_be_held())
            .map(|(name, _)| name)
            .collect();

        // The old settings of the held entries that `wanted` removes, or gives another address or
        // provider.
        let retiring: Vec<_> = held_names
            .iter()
            .filter_map(|name| in_force.floating_ip(name))
            .filter(|old| {
                wanted
                    .floating_ip(&old.name)
                    .is_none_or(|new| !same_address_and_provider(old, new))
            })
            .collect();

        // An older format let a held entry leave the specification before its fence. Its IP address
        // is then unknown, and any new entry might have the same one.
        let holds_unknown_address = held_names
            .iter()
            .any(|name| in_force.floating_ip(name).is_none());
        let must_wait = |ip: &&FloatingIpSpec| {
            let is_new_or_changed = in_force
                .floating_ip(&ip.name)
                .is_none_or(|old| !same_address_and_provider(old, ip));
            is_new_or_changed
                && (holds_unknown_address || retiring.iter().any(|old| old.address == ip.address))
        };

        // Each wanted entry keeps its old settings, stays out for now, or takes effect.
        let mut addresses: Vec<_> = wanted
            .floating_ips
            .with_spares()
            .iter()
            .filter_map(|ip| match retiring.iter().find(|old| old.name == ip.name) {
                Some(old) => Some(FloatingIpSpec::clone(old)),
                None => (!must_wait(&ip)).then(|| ip.clone()),
            })
            .collect();

        let removed_but_held = retiring
            .into_iter()
            .filter(|old| wanted.floating_ip(&old.name).is_none());
        addresses.extend(removed_but_held.cloned());
        let addresses = FloatingIps::from(addresses);
        (addresses != wanted.floating_ips).then_some(addresses)
    }

    pub(super) fn forget_longer_leases(&mut self, spec_changed: Revision) -> (Effect, Vec<Event>) {
        let Some(spec) = &self.spec else {
            return (Effect::Unchanged, Vec::new());
        };

        // After a later change, leases may run that the proposer has not waited for.
        let is_outdated = self.spec_changed() != spec_changed;
        let bound = LeaseBound::of(&spec.timing());
        if is_outdated || bound == self.lease_bound() {
            return (Effect::Unchanged, Vec::new());
        }

        self.longest_lease = bound;
        (Effect::Done, Vec::new())
    }

    /// Makes every node a candidate again for every address.
    pub(super) fn forget_failed_owners(&mut self) {
        for (name, _) in self
            .floating_ips
            .clone()
            .iter()
            .filter(|(_, ip)| ip.failed_owners != FailedOwners::default())
        {
            self.floating_ips[name].failed_owners = FailedOwners::default();
        }
    }

    /// Replaces the specification in force, and drops the records of items that the new one lacks.
    /// `as_written` is the operator's form, in which a dynamic upstream is still one host name. The
    /// caller records the revision of the change, and must have postponed the changes to held
    /// addresses.
    pub(super) fn install_spec(&mut self, as_written: Arc<ClusterSpec>) {
        // Leases from earlier specifications may still run, and a new leader must wait them out. So
        // a shorter lease does not lower this bound.
        self.longest_lease = self
            .lease_bound()
            .max_each(LeaseBound::of(&as_written.timing()));

        // This precedes `set_spec`, because it compares with the outgoing specification.
        self.forget_outdated_dns_results(&as_written);

        let former = self.spec.clone();
        // In `spec`, each dynamic upstream is expanded to one upstream for each resolved address.
        let spec = self.set_spec(as_written);

        if let Some(former) = former {
            self.follow_tcp_servers(&former, &spec);
            self.forget_outdated_move_results(&former, &spec);
            self.remember_public_addresses(&former, &spec);
            if self.format.strands_upstreams() {
                self.stranded = transit::stranded(&former, &self.stranded, &spec);
            }
        }
        self.forget_removed_upstreams_and_nodes(&spec);

        for ip in spec.floating_ips.with_spares() {
            // Entries are never deleted, so that a name keeps its epoch if it is removed and added
            // again. Its fencing tokens therefore never repeat.
            self.floating_ips.entry(ip.name.clone()).or_default();
        }

        if spec.redis.servers.is_empty() {
            // The cluster manages no Redis. Only the epoch stays, for the same reason.
            self.redis = RedisState {
                epoch: self.redis.epoch,
                ..RedisState::default()
            };
        }

        self.place_application(&spec);
        self.prune_acme(&spec);
        self.end_outages_of_removed(&spec);
        self.reopen_required_entrances(&spec);
    }

    fn remember_public_addresses(&mut self, former: &ClusterSpec, spec: &ClusterSpec) {
        let present: Vec<_> = spec.public_addresses().collect();
        let remembered = &mut self.former_public_addresses;
        remembered.extend(former.public_addresses());
        remembered.retain(|address| !present.contains(address));

        let excess = remembered.len().saturating_sub(FORMER_ADDRESSES_MAX);
        remembered.drain(..excess);
    }

    /// Drops the records of the upstreams and nodes that `spec` lacks, including the placements of
    /// rooms on such upstreams.
    fn forget_removed_upstreams_and_nodes(&mut self, spec: &Arc<ClusterSpec>) {
        let upstreams = self.upstream_index.names(spec);
        retain(&mut self.verdicts, |name, _| upstreams.contains(name));
        self.unstarted.retain(|name| upstreams.contains(name));
        retain(&mut self.drains, |name, _| upstreams.contains(name));
        retain(&mut self.announced, |name, _| upstreams.contains(name));
        self.nodes.retain(|id, _| spec.node(*id).is_some());
        self.lost_incarnations
            .retain(|id, _| spec.node(*id).is_some());
        retain(&mut self.sessions.pins, |_, pin| {
            upstreams.contains(&pin.upstream)
        });
    }

    /// Keeps the resolved addresses only of upstreams that stay dynamic, with the same host name,
    /// port and site.
    fn forget_outdated_dns_results(&mut self, as_written: &ClusterSpec) {
        let former = self.spec_as_written().cloned();
        self.resolved.retain(|name, _| {
            let old = former.as_ref().and_then(|spec| spec.upstream(name));
            old.zip(as_written.upstream(name))
                .is_some_and(|(old, new)| {
                    new.dynamic && (&old.address, &old.site) == (&new.address, &new.site)
                })
        });
    }

    /// Rejects unsafe changes to floating IPs. The journal identifies an address by its name. After
    /// a rename or a change of address, the new entry would have no owner and be assigned while the
    /// old owner still answers. So a held address cannot change, and no address is added while a
    /// held one is being removed.
    fn check_floating_ip_changes(
        &self,
        known: &ClusterSpec,
        new: &ClusterSpec,
    ) -> Result<(), Refusal> {
        let same = |ip: &FloatingIpSpec| {
            known
                .floating_ip(&ip.name)
                .is_some_and(|known| same_address_ports_and_provider(known, ip))
        };
        let coming: Vec<_> = new
            .floating_ips
            .with_spares()
            .iter()
            .filter(|ip| !same(ip))
            .collect();

        for (name, entry) in &self.floating_ips {
            let leaves = new.floating_ip(name).is_none();
            let changes = coming.iter().any(|ip| ip.name == *name);
            let leaves_now = leaves && known.floating_ip(name).is_some();
            if (leaves_now || changes)
                && let Some(running) = &entry.operation
            {
                return Err(Refusal::FloatingIpMoving {
                    ip: name.clone(),
                    operation: running.id,
                });
            }

            if self.may_be_held(name) && (changes || (leaves && !coming.is_empty())) {
                return Err(Refusal::FloatingIpHeld(name.clone()));
            }
        }
        Ok(())
    }

    /// Whether a node may answer for this address, in or out of the specification.
    fn may_be_held(&self, name: &FloatingIpName) -> bool {
        self.floating_ips
            .get(name)
            .is_some_and(|entry| entry.owner.is_some() || entry.operation.is_some())
    }

    pub(super) fn put_node(&mut self, revision: Revision, node: &NodeSpec) -> HandlerResult {
        if self.retired_nodes.contains(&node.id) {
            return Err(Refusal::RetiredNode(node.id));
        }

        let known = self.wanted_spec().cloned().ok_or(Refusal::NoSpec)?;
        self.id_is_free(&known, node)?;

        let mut spec = ClusterSpec::clone(&known);
        match spec.nodes.iter_mut().find(|known| known.id == node.id) {
            Some(known) if known == node => return Ok((Effect::Unchanged, Vec::new())),
            Some(known) => *known = node.clone(),
            None => spec.nodes.push(node.clone()),
        }

        check_vote_is_kept(&known, node)?;
        self.format
            .check_node_count(known.nodes.len(), spec.nodes.len())?;

        check_no_new_errors(&known, &spec)?;
        self.adopt_spec(revision, Arc::new(spec));
        Ok((Effect::Done, vec![Event::NodePut(node.id)]))
    }

    /// Removes a node permanently. The loss of a node is a fact, so its result is not validated.
    pub(super) fn retire_node(
        &mut self,
        revision: Revision,
        node: NodeId,
        is_lost: bool,
    ) -> HandlerResult {
        if self.retired_nodes.contains(&node) {
            return Ok((Effect::Unchanged, Vec::new()));
        }

        let known = self.wanted_spec().cloned().ok_or(Refusal::NoSpec)?;
        let mut spec = ClusterSpec::clone(&known);
        spec.nodes.retain(|known| known.id != node);
        if !is_lost {
            // The node's Redis server and fixed entrance stay for its replacement.
            let checked = if self.format.removes_node_of_fixed_entrance() {
                spec.without_orphans()
            } else {
                spec.without_orphaned_servers()
            };
            check_no_new_errors(&known, &checked)?;
        }

        self.retired_nodes.insert(node);
        self.expose_secrets();
        if self.format.keeps_names_of_removed_nodes()
            && let Some(retired) = known.node(node)
        {
            self.retired_names.insert(node, retired.name.clone());
        }
        self.adopt_spec(revision, Arc::new(spec));
        Ok((Effect::Done, vec![Event::NodeRetired(node)]))
    }
}

/// Whether two floating IPs have the same address and provider. Ports may differ, because the owner
/// can open and close them.
fn same_address_and_provider(one: &FloatingIpSpec, other: &FloatingIpSpec) -> bool {
    one.address == other.address && one.provider == other.provider
}

/// Whether two floating IPs have the same address, ports and provider.
fn same_address_ports_and_provider(one: &FloatingIpSpec, other: &FloatingIpSpec) -> bool {
    one.address == other.address && one.ports == other.ports && one.provider == other.provider
}

/// Rejects the demotion of a voter, because the consensus layer removes votes only from departing
/// members.
fn check_vote_is_kept(known: &ClusterSpec, node: &NodeSpec) -> Result<(), Refusal> {
    let votes = known.node(node.id).is_some_and(|known| known.kind.votes());
    if votes && !node.kind.votes() {
        Err(Refusal::VoteKept(node.id))
    } else {
        Ok(())
    }
}

/// Rejects a change that introduces validation errors. Existing violations of rules that were added
/// later do not count.
fn check_no_new_errors(known: &ClusterSpec, new: &ClusterSpec) -> Result<(), Refusal> {
    let introduced = validate::introduced(known, new);
    if introduced.is_empty() {
        Ok(())
    } else {
        Err(Refusal::SpecInvalid(introduced))
    }
}
