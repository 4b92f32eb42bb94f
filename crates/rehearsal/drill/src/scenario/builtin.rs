//! The built-in scenarios, so that `demo --scenario NAME` works anywhere.

use super::Scenario;

/// A built-in scenario.
#[derive(Debug, Clone, Copy)]
pub struct BuiltinScenario {
    pub name: &'static str,
    /// The text of the scenario's file.
    pub text: &'static str,
}

macro_rules! exercises {
    ($($name:literal),* $(,)?) => {
        const BUILTINS: &[BuiltinScenario] = &[$(BuiltinScenario {
            name: $name,
            text: include_str!(concat!("../../../../../scenarios/", $name, ".toml")),
        }),*];
    };
}

exercises![
    "owner-killed",
    "owner-frozen",
    "node-paused",
    "leader-lost",
    "leader-lost-wan",
    "leader-frozen",
    "leader-isolated",
    "leader-and-owner-killed",
    "new-owner-dies",
    "owners-killed",
    "host-killed",
    "host-cut",
    "host-cut-with-leader",
    "ipv6-host-cut",
    "host-frozen",
    "host-frozen-flushed",
    "firewall-flushed",
    "port-dropped",
    "standby-certificate-ended",
    "interface-wrong",
    "address-taken-out",
    "guardian-killed",
    "guardian-restarted",
    "guardian-frozen",
    "disk-full-owner",
    "disk-full-leader",
    "sessions-redis-killed",
    "sessions-redis-outage",
    "sessions-site-loss",
    "sessions-sites-cut",
    "sessions-switchover",
    "site-loss",
    "site-loss-with-leader",
    "witness-lost",
    "witness-then-site",
    "witness-then-standby",
    "majority-lost",
    "power-cut",
    "site-isolated",
    "site-isolated-with-leader",
    "other-site-isolated",
    "heal-at-lease-end",
    "one-way-cut",
    "one-way-cut-back",
    "witness-deaf",
    "sites-cut",
    "sites-cut-from-leader",
    "wan-flaps",
    "wan-lossy",
    "wan-slow",
    "carrier-lost",
    "carrier-flaps",
    "uplink-dead",
    "default-route-lost",
    "all-default-routes-lost",
    "gateway-drops-owner",
    "public-black-hole",
    "peer-black-hole",
    "public-loss",
    "light-loss-everywhere",
    "region-lossy",
    "region-slow-leader",
    "upstreams-unreachable",
    "resolver-silent",
    "standby-no-route",
    "standby-uplink-dead",
    "provider-site-loss",
    "provider-switchover",
    "provider-hetzner",
    "provider-hetzner-switchover",
    "provider-foreign-move",
    "provider-key-expired",
    "provider-witness-only",
    "provider-down",
    "provider-uplink-dead",
    "entrance-site-loss",
    "entrance-lost",
    "entrance-sites-cut",
    "upstream-down",
    "upstream-frozen",
    "upstream-slow",
    "upstream-errors",
    "upstream-wrong",
    "upstream-truncated",
    "upstream-flaps",
    "site-upstreams-down",
    "all-upstreams-down",
    "proxies-and-instances-down",
    "redis-lost",
    "redis-flushed",
    "redis-replica",
    "redis-hung-in-move",
    "owner-killed-redis-hung",
    "switchover",
    "switchover-and-back",
    "maintenance",
    "leader-handover",
    "switchover-target-dies",
    "bad-candidate",
    "breaker-open",
    "paused",
    "pause-expires",
    "policy-changed",
    "rolling-restart",
    "rooms",
    "rooms-embedded",
];

/// Returns all built-in scenarios, in the suggested reading order.
pub fn builtins() -> &'static [BuiltinScenario] {
    BUILTINS
}

/// Returns the built-in scenario with this name. The error lists all names.
pub fn builtin(name: &str) -> Result<&'static BuiltinScenario, Vec<&'static str>> {
    let found = BUILTINS.iter().find(|builtin| builtin.name == name);
    found.ok_or_else(|| BUILTINS.iter().map(|builtin| builtin.name).collect())
}

impl BuiltinScenario {
    /// Parses the scenario.
    pub fn scenario(&self) -> Result<Scenario, Vec<super::ScenarioError>> {
        Scenario::parse(&format!("scenarios/{}.toml", self.name), self.text)
    }
}
