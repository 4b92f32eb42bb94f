//! Rooms are moved to another site before maintenance of the first.

use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_drill::scenario::load_plan::{LoadPlan, ParticipantEntry};
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::load::LoadGenerator;
use twinsite_tests::{TestCluster, profile, time_limit, wait_until};

const ROOMS: usize = 8;
const PARTICIPANTS: usize = 24;
const SOON: Duration = Duration::from_secs(20);

fn participants() -> LoadPlan {
    let ms = Duration::from_millis;
    LoadPlan {
        http_clients: 0,
        http_pause: ms(100),
        path: "/".to_owned(),
        connect_every: ms(100),
        participants: PARTICIPANTS,
        rooms: ROOMS,
        say_every: ms(100),
        silence_max: time_limit(ms(2_000)),
        reconnect: ms(50),
        reconnect_max: ms(500),
        entry: ParticipantEntry::AllNodes,
        logins: false,
    }
}

/// Returns the numbers of participants and rooms that `sessions` shows at a site.
fn seen(lab: &TestCluster, site: &str) -> (u64, usize) {
    let shown = lab.ask(&["sessions", "--json"]).json();
    let rooms = shown["rooms"].as_array().unwrap().iter();
    let there: Vec<_> = rooms
        .filter(|room| room["upstream"].as_str().unwrap().starts_with(site))
        .filter_map(|room| room["participants"].as_u64().filter(|people| *people > 0))
        .collect();
    (there.iter().sum(), there.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn rooms_go_to_the_other_site_one_after_the_other() {
    let shape = ClusterShape {
        nodes_per_site: 1,
        instances_per_site: 2,
        ..ClusterShape::default()
    };
    let lab = TestCluster::start_shaped(StoreChoice::Embedded, profile(), shape).await;
    let load = LoadGenerator::start(&participants(), lab.cluster.layout());
    let whole = (PARTICIPANTS as u64, ROOMS);
    wait_until("all are at gra", SOON, || seen(&lab, "gra") == whole);

    let moving = [
        "sessions", "move", "--to", "sbg", "--within", "1s", "--over", "2s", "--json",
    ];
    let output = lab.ask(&moving);
    assert_eq!(output.code, 0, "{output:?}");
    let expected = serde_json::json!({
        "ended": 0, "moved": ROOMS, "lost": 0, "left": 0, "people_moved": PARTICIPANTS,
    });
    assert_eq!(output.json(), expected);
    wait_until("all are at sbg", SOON, || seen(&lab, "sbg") == whole);
    for room in 0..ROOMS {
        let tunnels = load.recorder().tunnels();
        let there = tunnels
            .iter()
            .filter(|tunnel| tunnel.room == room && tunnel.lost.is_none());
        let instances: BTreeSet<_> = there.map(|tunnel| tunnel.instance.to_string()).collect();
        assert_eq!(instances.len(), 1, "room {room} is in {instances:?}");
    }

    // A repeated move is a no-op, and the first site takes no new rooms until `sessions stay`.
    let again = lab.ask(&moving).json();
    assert_eq!(
        (&again["moved"], &again["ended"]),
        (&Value::from(0), &Value::from(0))
    );
    let draining = || {
        let shown = lab.ask(&["upstream", "list", "--json"]).json();
        let all = shown.as_array().unwrap().iter();
        all.filter(|upstream| upstream["verdict"] == "draining")
            .count()
    };
    assert_eq!(draining(), 2);
    assert_eq!(lab.ask(&["sessions", "stay"]).code, 0);
    assert_eq!(draining(), 0);
    load.stop().await;

    // The next meeting in an empty room must not return to the emptied site.
    wait_until("all have left", SOON, || seen(&lab, "sbg") == (0, 0));
    lab.ask(&["sessions", "move", "--to", "gra", "--within", "0s"])
        .assert_success();
    wait_until("all rooms are at gra", SOON, || {
        let shown = lab.ask(&["sessions", "--json"]).json();
        let rooms = shown["rooms"].as_array().unwrap().iter();
        rooms
            .filter(|room| room["upstream"].as_str().unwrap().starts_with("gra"))
            .count()
            == ROOMS
    });

    let nowhere = lab.ask(&["sessions", "move", "--to", "wit", "--within", "1s"]);
    assert_eq!(nowhere.code, 2, "{nowhere:?}");
}
