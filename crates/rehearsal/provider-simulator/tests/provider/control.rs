//! The control socket and the simulator's folder.

use crate::client::{Client, SBG, fault, simulator};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use twinsite_provider_simulator::control::{SimulatorRequest, SimulatorResponse, ask};
use twinsite_provider_simulator::{Config, EXAMPLE, SimulatedProvider, Simulator, View};

async fn start(provider: SimulatedProvider, directory: &Path) -> Simulator {
    let mut config: Config = EXAMPLE.parse().unwrap();
    config.listen.set_port(0);
    Simulator::start(provider, config, Some(directory))
        .await
        .unwrap()
}

/// Sends a control request from another thread, like a separate process.
async fn control_request(directory: &Path, request: SimulatorRequest) -> SimulatorResponse {
    let directory = directory.to_owned();
    tokio::task::spawn_blocking(move || ask(&directory, &request))
        .await
        .unwrap()
        .unwrap()
}

async fn view(directory: &Path) -> View {
    match control_request(directory, SimulatorRequest::View).await {
        SimulatorResponse::View(view) => *view,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_fault_is_injected_listed_and_cleared() {
    let folder = tempfile::tempdir().unwrap();
    let simulator = start(SimulatedProvider::Ovh, folder.path()).await;
    let done = control_request(
        folder.path(),
        SimulatorRequest::Fault(fault("down for=10m")),
    )
    .await;
    assert_eq!(
        done,
        SimulatorResponse::Done("fault 1: down for=10m".to_owned())
    );
    let shown = view(folder.path()).await;
    assert_eq!(
        (shown.faults[0].number, shown.faults[0].what.as_str()),
        (1, "down")
    );
    assert_eq!(shown.addresses[0].block.to_string(), "198.51.100.7/32");
    let wrong = control_request(
        folder.path(),
        SimulatorRequest::Fault(fault("errors status=418")),
    )
    .await;
    assert!(
        matches!(&wrong, SimulatorResponse::Refused(why) if why.contains("418")),
        "{wrong:?}"
    );
    let unknown = control_request(folder.path(), SimulatorRequest::Heal(Some(7))).await;
    assert_eq!(
        unknown,
        SimulatorResponse::Refused("there is no fault 7".to_owned())
    );
    assert_eq!(
        control_request(folder.path(), SimulatorRequest::Heal(None)).await,
        SimulatorResponse::Done("1 fault cleared".to_owned())
    );
    assert!(view(folder.path()).await.faults.is_empty());

    let second = Simulator::start(
        SimulatedProvider::Ovh,
        simulator.config().clone(),
        Some(folder.path()),
    )
    .await;
    let why = second
        .err()
        .map(|error| error.to_string())
        .unwrap_or_default();
    assert!(
        why.contains("--directory") || why.contains("listen"),
        "{why}"
    );
}

#[tokio::test]
async fn the_folder_holds_client_files_and_secrets_are_private() {
    for (provider, secrets) in [
        (
            SimulatedProvider::Ovh,
            &[
                "application-secret",
                "consumer-key",
                "client-secret",
                "control.sock",
            ][..],
        ),
        (
            SimulatedProvider::HetznerRobot,
            &["password", "control.sock"][..],
        ),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let simulator = start(provider, folder.path()).await;
        for secret in secrets {
            let mode = std::fs::metadata(folder.path().join(secret))
                .unwrap()
                .permissions()
                .mode();
            assert_eq!(mode & 0o777, 0o600, "{secret}");
        }

        let authority = std::fs::read_to_string(folder.path().join("ca.pem")).unwrap();
        assert_eq!(authority, simulator.authority());
        let introduction = simulator.introduction(folder.path());
        let url = simulator.url();
        for expected in [url.as_str(), "ca.pem", "node.toml", "fault add down"] {
            assert!(
                introduction.contains(expected),
                "{expected}: {introduction}"
            );
        }

        for secret in secrets.iter().filter(|name| !name.contains('.')) {
            let secret = std::fs::read_to_string(folder.path().join(secret)).unwrap();
            assert!(!introduction.contains(&secret), "a secret is printed");
            assert!(
                !format!("{:?}", simulator.config()).contains(&secret),
                "a secret is in a dump"
            );
        }
    }
}

#[tokio::test]
async fn generated_credentials_are_accepted() {
    let folder = tempfile::tempdir().unwrap();
    let simulator = start(SimulatedProvider::Ovh, folder.path()).await;
    let file = |name: &str| std::fs::read_to_string(folder.path().join(name)).unwrap();
    let keys = [
        file("application-key"),
        file("application-secret"),
        file("consumer-key"),
    ];
    let keys = [keys[0].as_str(), keys[1].as_str(), keys[2].as_str()];
    let client = Client::new(&simulator);
    let read = client
        .signed_by(keys, http::Method::GET, "/ip/198.51.100.7", "")
        .await
        .unwrap();
    assert_eq!(read.status, 200, "{}", read.text);
}

#[tokio::test]
async fn a_configured_program_routes_the_address() {
    let folder = tempfile::tempdir().unwrap();
    let seen = folder.path().join("seen");
    let command = format!(
        "region = \"eu-west-sbg\"\n\
         command = [\"/bin/sh\", \"-c\", \"echo $1 $ADDRESS $SERVER > {}\", \"sh\", \"sbg\"]",
        seen.display()
    );

    let simulator = simulator(
        SimulatedProvider::Ovh,
        &[("region = \"eu-west-sbg\"", &command)],
    )
    .await;
    let client = Client::new(&simulator);
    let task = client.begin(SBG).await;
    client.until(task, "done").await;
    assert_eq!(
        std::fs::read_to_string(seen).unwrap(),
        format!("sbg 198.51.100.7/32 {SBG}\n")
    );
}

#[tokio::test]
async fn a_program_that_fails_is_the_providers_error() {
    let command =
        "region = \"eu-west-sbg\"\ncommand = [\"/bin/sh\", \"-c\", \"echo no way >&2; exit 3\"]";
    let simulator = simulator(
        SimulatedProvider::Ovh,
        &[("region = \"eu-west-sbg\"", command)],
    )
    .await;
    let client = Client::new(&simulator);
    let task = client.begin(SBG).await;
    client.until(task, "ovhError").await;

    let body = client
        .get(&format!("/ip/198.51.100.7/task/{task}"))
        .await
        .json();
    assert!(
        body["comment"].as_str().unwrap().contains("no way"),
        "{body}"
    );
    assert_ne!(client.routed_to().await, SBG);
}
