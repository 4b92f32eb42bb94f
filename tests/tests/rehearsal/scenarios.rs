//! One shipped scenario of each kind, run once. `cargo xtask accept` repeats all of them, and
//! judges their times. The modules `drills`, `lab` and `rooms` run further ones.

use twinsite_tests::{lab_is_possible, require, run_drill};

fn run(name: &str) {
    let file = format!("{}/../scenarios/{name}.toml", env!("CARGO_MANIFEST_DIR"));
    let scenario: toml::Table = std::fs::read_to_string(file).unwrap().parse().unwrap();
    let needs_lab = scenario
        .get("guards")
        .and_then(|guards| guards.get("network")?.as_str())
        == Some("lab");
    if require("redis-server").is_some() && (!needs_lab || lab_is_possible()) {
        run_drill(name, needs_lab.then_some("--lab").as_slice());
    }
}

macro_rules! scenarios {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            run(&stringify!($name).replace('_', "-"));
        }
    )*};
}

scenarios! {
    breaker_open
    carrier_lost
    entrance_sites_cut
    firewall_flushed
    gateway_drops_owner
    guardian_killed
    ipv6_host_cut
    leader_lost
    majority_lost
    one_way_cut
    provider_foreign_move
    redis_flushed
    sessions_site_loss
    upstream_down
    upstreams_unreachable
}

mod sample {
    use super::run;

    scenarios! {
        owner_frozen
        provider_hetzner_switchover
        site_loss_with_leader
    }
}

/// `maintenance` allows no loss. The pause of `node_paused` ends only 200 ms before the guardian
/// may act.
mod alone {
    use super::run;

    scenarios! {
        maintenance
        node_paused
    }
}
