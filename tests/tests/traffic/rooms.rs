//! A hundred participants in twenty rooms, from a hundred addresses, through every node: each room
//! on one instance.

use twinsite_tests::{count, require, run, run_drill};

#[test]
fn rooms_stay_whole_through_every_loss() {
    if require("redis-server").is_none() {
        return;
    }
    rooms_stay_whole("rooms", &[]);
}

#[test]
fn rooms_stay_whole_without_redis() {
    rooms_stay_whole("rooms-embedded", &["--embedded"]);
}

fn rooms_stay_whole(scenario: &str, options: &[&str]) {
    for _ in 0..count("TWINSITE_ROUNDS", 1) {
        run_drill(scenario, options);
    }
}

#[test]
fn an_invalid_scenario_file_is_refused_with_a_message() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("bad.toml");
    std::fs::write(
        &path,
        "version = 1\nname = \"x\"\n[[step]]\ndo.fly = true\n",
    )
    .unwrap();
    let output = run(&["demo", "--scenario", &path.display().to_string()]);
    assert_ne!(output.code, 0);
    assert!(output.err.contains("bad.toml"), "{output:?}");
}
