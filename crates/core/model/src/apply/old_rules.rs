//! The rules that have changed since the first format, as questions to a format.
//!
//! A stored log is replayed at every start, and must give the state that it gave when it was
//! written. So an entry is applied by the rules of the format that the state had at that entry.
//! None of these questions can be removed while a release's data may hold such an entry.

use crate::format::Format;

impl Format {
    /// Before, the pin of a room had no revision.
    pub(crate) fn stores_pin_revisions(self) -> bool {
        self >= Self::PLACES
    }

    /// Before, there was no history of specifications.
    pub(crate) fn remembers_earlier_specs(self) -> bool {
        self >= Self::EDGE
    }

    /// Before, a new token restarted the time of an unchanged announcement.
    pub(crate) fn keeps_start_of_announcement(self) -> bool {
        self >= Self::TWO_SITES
    }

    /// Before, a new node could take the id of a member, and replaced it.
    pub(crate) fn protects_node_ids(self) -> bool {
        self >= Self::AVAILABILITY
    }

    /// Before, such a change was refused.
    pub(crate) fn postpones_changes_of_held_addresses(self) -> bool {
        self >= Self::AVAILABILITY
    }

    /// Before, an open breaker blocked every automatic failover.
    pub(crate) fn breaker_lets_dead_owners_go(self) -> bool {
        self >= Self::AVAILABILITY
    }

    /// Before, the breaker counted each address of a lost owner, and no failed owner was recorded.
    pub(crate) fn tracks_failed_owners(self) -> bool {
        self >= Self::AVAILABILITY
    }

    /// Before, a request id was not bound to its call.
    pub(crate) fn stores_request_digests(self) -> bool {
        self >= Self::API
    }

    /// Before, only the whole state and the specification had a revision.
    pub(crate) fn stores_object_revisions(self) -> bool {
        self >= Self::API
    }

    /// Before, one limit applied to the moves of all addresses.
    pub(crate) fn keeps_moves_of_each_address(self) -> bool {
        self >= Self::SCALE
    }

    /// Before, a large specification emptied the history.
    pub(crate) fn keeps_last_spec_at_any_size(self) -> bool {
        self >= Self::SCALE
    }

    /// Before, a node could not be added beyond `NODES_BEFORE_SCALE`.
    pub(crate) fn allows_many_nodes(self) -> bool {
        self >= Self::SCALE
    }

    /// Before, only the id of a removed node remained.
    pub(crate) fn keeps_names_of_removed_nodes(self) -> bool {
        self >= Self::RECORDS
    }

    /// Before, the secrets that an excluded node knew stayed in use.
    pub(crate) fn replaces_exposed_secrets(self) -> bool {
        self >= Self::EXCLUSIONS
    }

    /// Before, every member had to have started before a format could begin.
    pub(crate) fn begins_without_unstarted_members(self) -> bool {
        self >= Self::EXCLUSIONS
    }

    /// Before, only the journal of a move told of its outage.
    pub(crate) fn records_outages(self) -> bool {
        self >= Self::EXCLUSIONS
    }

    /// Before, the journal said `node N`.
    pub(crate) fn names_nodes_in_journal(self) -> bool {
        self >= Self::EXCLUSIONS
    }

    /// Before, every change ended a trial, and its base was the previous specification.
    pub(crate) fn keeps_trial_through_changes(self) -> bool {
        self >= Self::ROUTE_OUTAGES
    }

    /// Before, the entrance that such a node left behind made the specification invalid.
    pub(crate) fn removes_node_of_fixed_entrance(self) -> bool {
        self >= Self::ROUTE_OUTAGES
    }

    /// Before, TCP routes had no writers, and records followed the names of their upstreams.
    pub(crate) fn tracks_tcp_servers(self) -> bool {
        self >= Self::ROUTE_OUTAGES
    }
}
