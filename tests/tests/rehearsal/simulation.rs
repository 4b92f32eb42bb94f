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

    // Scripts may read the counter by its former name.
    let count = |who: &str| {
        one["counts"][format!("hosts that {who} did not reach")]
            .as_u64()
            .unwrap()
    };
    assert_eq!(count("strangers"), count("clients"));
}
