//! The real consensus and controller in simulated clusters. `cargo xtask sim` runs many more seeds.

use crate::PROCESSORS;
use twinsite_sim::cluster::Run;

fn assert_no_rule_is_broken(seeds: impl Iterator<Item = u64>) {
    let _shared = PROCESSORS.read();
    for seed in seeds {
        assert_eq!(
            Run::of(seed).execute().violation,
            None,
            "see `cargo xtask sim --seed {seed} --trace`"
        );
    }
}

#[test]
fn the_first_three_seeds_break_no_rule() {
    assert_no_rule_is_broken(1..=3);
}

#[test]
fn the_next_three_seeds_break_no_rule() {
    assert_no_rule_is_broken(4..=6);
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn six_further_seeds_break_no_rule() {
    assert_no_rule_is_broken(7..=12);
}

/// The last clients of a keeper leave just before the address returns, and the next switchover
/// follows 4.8 s later.
#[test]
fn a_switchover_keeps_its_connections_after_earlier_clients_have_left() {
    assert_no_rule_is_broken(std::iter::once(1_798_813_111));
}
