//! The rules that have changed since the first format, as questions to a format.
//!
//! A stored log is replayed at every start, and must give the state that it gave when it was
//! written. So an entry is applied by the rules of the format that the state had at that entry.
//! None of these questions can be removed while a release's data may hold such an entry.

use super::refusal::Refusal;
use crate::format::Format;
use crate::spec::{ClusterSpec, to_json};

impl Format {
    /// Before, the pin of a room had no revision.
    pub(crate) fn stores_pin_revisions(self) -> bool {
        self >= Self(4)
    }

    /// Before, no node encrypted the traffic to an upstream.
    pub(crate) fn strands_upstreams(self) -> bool {
        self >= Self(20)
    }

    /// Before, there was no history of specifications.
    pub(crate) fn remembers_earlier_specs(self) -> bool {
        self >= Self(6)
    }

    /// Before, a new token restarted the time of an unchanged announcement.
    pub(crate) fn keeps_start_of_announcement(self) -> bool {
        self >= Self(7)
    }

    /// Before, a new node could take the id of a member, and replaced it.
    pub(crate) fn protects_node_ids(self) -> bool {
        self >= Self(9)
    }

    /// Before, such a change was refused.
    pub(crate) fn postpones_changes_of_held_addresses(self) -> bool {
        self >= Self(9)
    }

    /// Before, an open breaker blocked every automatic failover.
    pub(crate) fn breaker_lets_dead_owners_go(self) -> bool {
        self >= Self(9)
    }

    /// Before, the breaker counted each address of a lost owner, and no failed owner was recorded.
    pub(crate) fn tracks_failed_owners(self) -> bool {
        self >= Self(9)
    }

    /// Before, a request id was not bound to its call.
    pub(crate) fn stores_request_digests(self) -> bool {
        self >= Self(12)
    }

    /// Before, only the whole state and the specification had a revision.
    pub(crate) fn stores_object_revisions(self) -> bool {
        self >= Self(12)
    }

    /// Before, one limit applied to the moves of all addresses.
    pub(crate) fn keeps_moves_of_each_address(self) -> bool {
        self >= Self(13)
    }

    /// Before, a large specification emptied the history.
    pub(crate) fn keeps_last_spec_at_any_size(self) -> bool {
        self >= Self(13)
    }

    /// Before format 13, a node could not be added beyond the hundredth.
    pub(crate) fn check_node_count(self, before: usize, after: usize) -> Result<(), Refusal> {
        let without_limit = Self(13);
        if self < without_limit && after > before.max(100) {
            return Err(Refusal::FormatTooNew(without_limit));
        }
        Ok(())
    }

    /// Before, a log had no name for its founding.
    pub fn names_foundings(self) -> bool {
        self >= Self(14)
    }

    /// Before, only the id of a removed node remained.
    pub(crate) fn keeps_names_of_removed_nodes(self) -> bool {
        self >= Self(16)
    }

    /// Before, the secrets that an excluded node knew stayed in use.
    pub(crate) fn replaces_exposed_secrets(self) -> bool {
        self >= Self(17)
    }

    /// Before, every member had to have started before a format could begin.
    pub(crate) fn begins_without_unstarted_members(self) -> bool {
        self >= Self(17)
    }

    /// Before, only the journal of a move told of its outage.
    pub(crate) fn records_outages(self) -> bool {
        self >= Self(17)
    }

    /// Before, the journal said `node N`.
    pub(crate) fn names_nodes_in_journal(self) -> bool {
        self >= Self(17)
    }

    /// Before, every change ended a trial, and its base was the previous specification.
    pub(crate) fn keeps_trial_through_changes(self) -> bool {
        self >= Self(18)
    }

    /// Before, the entrance that such a node left behind made the specification invalid.
    pub(crate) fn removes_node_of_fixed_entrance(self) -> bool {
        self >= Self(18)
    }

    /// Before, TCP routes had no writers, and records followed the names of their upstreams.
    pub(crate) fn tracks_tcp_servers(self) -> bool {
        self >= Self(18)
    }

    /// Before, only a sentence told the kind of a Redis switch, of a move, and of a node's removal.
    pub(crate) fn stores_kinds(self) -> bool {
        self >= Self(20)
    }

    /// Before, an upstream that had never run counted as failed.
    pub(crate) fn records_unstarted_upstreams(self) -> bool {
        self >= Self(20)
    }

    /// Whether this format may begin although a member last ran a program that reads only up to
    /// `newest`. Before format 20, every such member held it back.
    pub fn begins_without(self, newest: Self) -> bool {
        let has_missed_a_release = newest.0.saturating_add(1) < self.0;
        self >= Self(20) && has_missed_a_release
    }
}

/// Returns the size of a specification as JSON, with the former names of three keys. Limits on that
/// size decide the effect of stored commands, so it must never change.
pub(crate) fn counted_bytes(spec: &ClusterSpec) -> usize {
    let nodes = spec.nodes.iter();
    let servers = nodes.filter(|node| node.provider_server.is_some()).count();
    let tls = spec.upstreams.iter().map(|it| &it.tls);
    let ca_files = tls.filter(|tls| tls.ca_file.is_some()).count();
    let timeouts = usize::from(!spec.redis.is_default());

    let renamed = [
        (servers, "provider_server", "server"),
        (ca_files, "ca_file", "authorities"),
        (timeouts, "timeout", "patience"),
    ];
    let mut bytes = to_json(spec).len();
    for (count, present, former) in renamed {
        bytes = bytes + count * former.len() - count * present.len();
    }
    bytes
}
