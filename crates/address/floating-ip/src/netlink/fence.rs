//! The packet filter rules that block an address when its lease ends.

mod changes;
pub(crate) mod firewall;
pub(crate) mod firewall_refresher;
pub(crate) mod layers;
mod leftover_tables;
pub(crate) mod placement;
mod refresh_group;
pub(crate) mod rule_label;
pub(crate) mod rule_set;
pub(crate) mod rules;
pub(crate) mod second_gate;
pub(crate) mod stale_sockets;
