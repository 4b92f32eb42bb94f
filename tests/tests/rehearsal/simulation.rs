//! `twinsite sim` end to end.

use twinsite_tests::run;

/// A failed seed can be studied only if it runs the same way in every process.
#[test]
fn twenty_seeds_pass_with_the_same_trace_in_every_process() {
    let [one, other] = ["2", "3"].map(|threads| {
        run(&[
            "sim",
            "--first",
            "0",
            "--seeds",
            "20",
            "--json",
            "--threads",
            threads,
        ])
        .assert_success()
        .json()
    });
    assert_eq!(one["trace"].as_str().unwrap(), other["trace"]);
}
