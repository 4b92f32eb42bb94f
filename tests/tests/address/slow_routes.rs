//! A move at a provider ends when the packets arrive, and its former owner is held back until then.

use super::two_sites::{TwoSites, set_fault};
use twinsite_tests::lab_is_possible;

#[test]
fn a_late_route_is_awaited_and_a_failed_one_empties_no_site() {
    if !lab_is_possible() {
        return;
    }
    let mut cluster = TwoSites::up("slow");
    let (simulator, _runtime) = cluster.route_at_ovh();
    cluster.serve().end();
    let lab = &cluster.lab;

    // Both delays exceed the time that a verification gets on a shared network.
    for (fault, site) in [
        ("task-ends how=packets-later delay=15s", "sbg"),
        ("task-ends how=gap delay=7s", "gra"),
    ] {
        set_fault(&simulator, fault);
        lab.ask(&["switchover", "--to", site]).assert_success();
    }

    set_fault(&simulator, "task-ends how=ovh-error");
    let failed = lab.ask(&["switchover", "--to", "sbg"]);
    assert!(failed.out.contains("unknown"), "{}", failed.out);

    let emptied = lab.ask(&["switchover", "--to", "sbg", "--empty"]);
    assert_eq!(emptied.code, 1, "{}", emptied.out);
    let refusal = emptied.err;
    assert!(refusal.contains("may still arrive at gra-1"), "{refusal}");
}
