//! Every kind of fault, as clients observe it.

use crate::client::{ADDRESS, Client, GRA, SBG, SOON, fault, is_silent, simulator};
use http::Method;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use twinsite_provider_simulator::control::SimulatorRequest;
use twinsite_provider_simulator::{SimulatedProvider, Simulator, Status, TaskId};

const PATH: &str = "/ip/198.51.100.7";

async fn ovh() -> (Simulator, Client) {
    let simulator = simulator(SimulatedProvider::Ovh, &[]).await;
    let client = Client::new(&simulator);
    (simulator, client)
}

#[tokio::test]
async fn one_site_does_not_reach_the_provider_and_the_other_does() {
    let (simulator, _) = ovh().await;
    let gra = Client::from(&simulator, "127.0.1.1");
    let sbg = Client::from(&simulator, "127.0.2.1");
    simulator
        .fault(fault("unreachable from=127.0.1.0/24"))
        .unwrap();
    assert!(is_silent(gra.get(PATH)).await);
    assert_eq!(sbg.get(PATH).await.status, 200);

    simulator.heal(None).unwrap();
    assert_eq!(gra.get(PATH).await.status, 200);
    simulator
        .fault(fault(
            "unreachable from=127.0.1.0/24,127.0.3.0/24 how=refused",
        ))
        .unwrap();
    gra.signed(Method::GET, PATH, "").await.unwrap_err();
    assert_eq!(sbg.get(PATH).await.status, 200);
}

#[tokio::test]
async fn the_provider_is_down_for_a_time() {
    let (simulator, client) = ovh().await;
    simulator.fault(fault("down for=24h")).unwrap();
    let down = client.get(PATH).await;
    assert_eq!(
        (down.status.as_u16(), down.text.contains("<html>")),
        (503, true),
        "{}",
        down.text
    );

    simulator.heal(None).unwrap();
    // Ten minutes are 0.6 s here.
    let began = Instant::now();
    simulator.fault(fault("down for=10m")).unwrap();
    while client.get(PATH).await.status != 200 {
        assert!(began.elapsed() < SOON);
        sleep(Duration::from_millis(5)).await;
    }
    assert!(
        began.elapsed() > Duration::from_millis(500),
        "{:?}",
        began.elapsed()
    );
    assert!(simulator.view().faults.is_empty());
}

#[tokio::test]
async fn silenced_calls_are_neither_answered_nor_executed() {
    let (simulator, client) = ovh().await;
    simulator.fault(fault("silence calls=writes")).unwrap();
    let body = format!(r#"{{"to":"{SBG}"}}"#);
    let path = format!("/ip/{ADDRESS}/move");
    let mut waits = Box::pin(client.signed(Method::POST, &path, &body));
    let began = Instant::now();
    while simulator.view().calls == 0 {
        assert!(is_silent(&mut waits).await && began.elapsed() < SOON);
    }
    assert_eq!(
        client.get(PATH).await.status,
        200,
        "each query gets a response"
    );
    assert!(simulator.view().tasks.is_empty());

    // A call that is pending when the fault ends fails and is not executed.
    assert!(is_silent(&mut waits).await);
    simulator.heal(None).unwrap();
    timeout(SOON, waits).await.unwrap().unwrap_err();
    assert!(simulator.view().tasks.is_empty());
}

#[tokio::test]
async fn a_call_is_carried_out_and_its_answer_is_lost() {
    let (simulator, client) = ovh().await;
    simulator.fault(fault("lost-answers calls=writes")).unwrap();
    let path = format!("/ip/{ADDRESS}/move");
    let body = format!(r#"{{"to":"{SBG}"}}"#);
    client.signed(Method::POST, &path, &body).await.unwrap_err();
    let task = simulator.view().tasks[0].clone();
    client.until(task.id.0, "done").await;
    assert_eq!(client.routed_to().await, SBG);
}

#[tokio::test]
async fn errors_follow_the_percentage_and_the_seed() {
    let count = || async {
        let (simulator, client) = ovh().await;
        simulator
            .fault(fault("errors status=500 percent=30"))
            .unwrap();
        let mut seen = Vec::new();
        for _ in 0..60 {
            seen.push(client.get(PATH).await.status.as_u16());
        }
        seen
    };

    let one = count().await;
    let other = count().await;
    assert_eq!(one, other, "the seed is the same");
    let errors = one.iter().filter(|status| **status == 500).count();
    assert!((8..=30).contains(&errors), "{errors} of 60");
}

#[tokio::test]
async fn every_status_has_the_shape_of_the_api() {
    let (simulator, client) = ovh().await;
    for status in twinsite_provider_simulator::STATUSES {
        simulator
            .fault(fault(&format!("errors status={status}")))
            .unwrap();
        let answer = client.get(PATH).await;
        assert_eq!(answer.status.as_u16(), status);
        assert!(answer.json()["class"].is_string(), "{}", answer.text);
        simulator.heal(None).unwrap();
    }
}

#[tokio::test]
async fn answers_are_slow_by_the_providers_clock() {
    let (simulator, client) = ovh().await;
    simulator.fault(fault("slow by=300s")).unwrap();
    let began = Instant::now();
    assert_eq!(client.get(PATH).await.status, 200);
    assert!(
        began.elapsed() >= Duration::from_millis(300),
        "{:?}",
        began.elapsed()
    );
}

#[tokio::test]
async fn too_many_calls_are_refused_for_a_while() {
    let (simulator, client) = ovh().await;
    simulator.fault(fault("rate-limit most=2 per=2h")).unwrap();
    let mut seen = Vec::new();
    for _ in 0..3 {
        seen.push(client.get(PATH).await);
    }

    let statuses: Vec<_> = seen.iter().map(|answer| answer.status.as_u16()).collect();
    assert_eq!(statuses, [200, 200, 429]);
    let wait: u64 = seen[2].headers["retry-after"]
        .to_str()
        .unwrap()
        .parse()
        .unwrap();
    assert!(
        (7_100..=7_200).contains(&wait),
        "the time scale shortens no limit: {wait}"
    );
    assert_eq!(simulator.view().over_limit, 0, "the limit was injected");
}

#[tokio::test]
async fn a_consumer_key_may_make_sixty_calls_a_minute() {
    let simulator = simulator(SimulatedProvider::Ovh, &[("requests_per_minute = 0", "")]).await;
    let client = Client::new(&simulator);
    for _ in 0..60 {
        assert_eq!(client.get(PATH).await.status, 200);
    }
    assert_eq!(
        (
            client.get(PATH).await.status.as_u16(),
            simulator.view().over_limit
        ),
        (429, 1)
    );
}

#[tokio::test]
async fn tasks_end_with_the_injected_status() {
    let (simulator, client) = ovh().await;
    for (how, status) in [
        ("customer-error", "customerError"),
        ("ovh-error", "ovhError"),
        ("cancelled", "cancelled"),
        ("not-routed", "done"),
    ] {
        simulator
            .fault(fault(&format!("task-ends how={how}")))
            .unwrap();
        let task = client.begin(SBG).await;
        client.until(task, status).await;
        assert_eq!(client.routed_to().await, GRA, "{how}");
        simulator.heal(None).unwrap();
    }
}

#[tokio::test]
async fn routing_can_lag_behind_a_done_task() {
    let (simulator, client) = ovh().await;
    simulator
        .fault(fault("task-ends how=routed-later delay=1000s"))
        .unwrap();
    let began = Instant::now();
    let task = client.begin(SBG).await;
    client.until(task, "done").await;
    while client.routed_to().await != SBG {
        assert!(began.elapsed() < SOON);
        sleep(Duration::from_millis(5)).await;
    }
    assert!(
        began.elapsed() >= Duration::from_secs(1),
        "{:?}",
        began.elapsed()
    );

    simulator.heal(None).unwrap();
    simulator
        .fault(fault("task-ends how=routed-later delay=24h"))
        .unwrap();
    let task = client.begin(GRA).await;
    client.until(task, "done").await;
    assert_eq!(client.routed_to().await, SBG, "the task is done first");
}

#[tokio::test]
async fn a_stuck_task_is_ended_by_hand() {
    let (simulator, client) = ovh().await;
    simulator.fault(fault("task-ends how=stuck")).unwrap();
    let task = client.begin(SBG).await;
    client.until(task, "doing").await;
    simulator
        .ask(SimulatorRequest::EndTask {
            task: TaskId(task),
            status: Status::Done,
        })
        .unwrap();
    client.until(task, "done").await;
    assert_eq!(client.routed_to().await, SBG);
}

#[tokio::test]
async fn moves_take_the_injected_duration() {
    let (simulator, client) = ovh().await;
    simulator.fault(fault("task-times takes=400s")).unwrap();
    let began = Instant::now();
    let task = client.begin(SBG).await;
    client.until(task, "done").await;
    assert!(
        began.elapsed() >= Duration::from_millis(400),
        "{:?}",
        began.elapsed()
    );
}

#[tokio::test]
async fn a_console_move_reroutes_without_a_task() {
    let (simulator, client) = ovh().await;
    simulator
        .fault(fault(&format!("move-by-hand address={ADDRESS} to={SBG}")))
        .unwrap();

    let began = Instant::now();
    while client.routed_to().await != SBG {
        assert!(began.elapsed() < SOON);
        sleep(Duration::from_millis(5)).await;
    }
    assert!(simulator.view().tasks.is_empty(), "no task shows it");

    let unknown = simulator
        .fault(fault("move-by-hand address=192.0.2.1"))
        .unwrap_err();
    assert!(unknown.contains("192.0.2.1"), "{unknown}");
}
