//! The control socket and the simulator's folder.

use crate::client::{Client, SBG, simulator, trouble};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use twinsite_provider_simulator::control::{Outcome, Wish, ask};
use twinsite_provider_simulator::{Config, EXAMPLE, Provider, Simulator, View};

async fn start(provider: Provider, directory: &Path) -> Simulator {
    let mut config: Config = EXAMPLE.parse().unwrap();
    config.listen.set_port(0);
    Simulator::start(provider, config, Some(directory)).await.unwrap()
}

/// Sends a control request from another thread, like a separate process.
async fn asked(directory: &Path, wish: Wish) -> Outcome {
    let directory = directory.to_owned();
    tokio::task::spawn_blocking(move || ask(&directory, &wish)).await.unwrap().unwrap()
}

async fn view(directory: &Path) -> View {
    match asked(directory, Wish::View).await {
        Outcome::View(view) => *view,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn trouble_is_made_shown_and_ended() {
    let folder = tempfile::tempdir().unwrap();
    let simulator = start(Provider::Ovh, folder.path()).await;
    let done = asked(folder.path(), Wish::Trouble(trouble("down for=10m"))).await;
    assert_eq!(done, Outcome::Done("trouble 1: down for=10m".to_owned()));
    let shown = view(folder.path()).await;
    assert_eq!((shown.troubles[0].number, shown.troubles[0].what.as_str()), (1, "down"));
    assert_eq!(shown.addresses[0].block.to_string(), "198.51.100.7/32");
    let wrong = asked(folder.path(), Wish::Trouble(trouble("errors status=418"))).await;
    assert!(matches!(&wrong, Outcome::Refused(why) if why.contains("418")), "{wrong:?}");
    let unknown = asked(folder.path(), Wish::Heal(Some(7))).await;
    assert_eq!(unknown, Outcome::Refused("there is no trouble 7".to_owned()));
    assert_eq!(asked(folder.path(), Wish::Heal(None)).await, Outcome::Done("1 trouble has ended".to_owned()));
    assert!(view(folder.path()).await.troubles.is_empty());

    let second = Simulator::start(Provider::Ovh, simulator.config().clone(), Some(folder.path())).await;
    let why = second.err().map(|error| error.to_string()).unwrap_or_default();
    assert!(why.contains("--directory") || why.contains("listen"), "{why}");
}

#[tokio::test]
async fn its_folder_has_what_a_node_needs_and_secrets_are_for_one_user() {
    for (provider, secrets) in [
        (Provider::Ovh, &["application-secret", "consumer-key", "client-secret", "control.sock"][..]),
        (Provider::HetznerRobot, &["password", "control.sock"][..]),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let simulator = start(provider, folder.path()).await;
        for secret in secrets {
            let mode = std::fs::metadata(folder.path().join(secret)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{secret}");
        }
        let authority = std::fs::read_to_string(folder.path().join("ca.pem")).unwrap();
        assert_eq!(authority, simulator.authority());
        let said = simulator.introduction(folder.path());
        let url = simulator.url();
        for expected in [url.as_str(), "ca.pem", "node.toml", "trouble down"] {
            assert!(said.contains(expected), "{expected}: {said}");
        }
        for secret in secrets.iter().filter(|name| !name.contains('.')) {
            let secret = std::fs::read_to_string(folder.path().join(secret)).unwrap();
            assert!(!said.contains(&secret), "a secret is printed");
            assert!(!format!("{:?}", simulator.config()).contains(&secret), "a secret is in a dump");
        }
    }
}

#[tokio::test]
async fn the_credentials_that_are_made_are_good() {
    let folder = tempfile::tempdir().unwrap();
    let simulator = start(Provider::Ovh, folder.path()).await;
    let file = |name: &str| std::fs::read_to_string(folder.path().join(name)).unwrap();
    let keys = [file("application-key"), file("application-secret"), file("consumer-key")];
    let keys = [keys[0].as_str(), keys[1].as_str(), keys[2].as_str()];
    let client = Client::new(&simulator);
    let read = client.signed_by(keys, http::Method::GET, "/ip/198.51.100.7", "").await.unwrap();
    assert_eq!(read.status, 200, "{}", read.text);
}

#[tokio::test]
async fn a_program_of_the_operators_routes() {
    let folder = tempfile::tempdir().unwrap();
    let seen = folder.path().join("seen");
    let command = format!(
        "region = \"eu-west-sbg\"\ncommand = [\"/bin/sh\", \"-c\", \"echo $1 $ADDRESS $SERVER > {}\", \"sh\", \"sbg\"]",
        seen.display()
    );
    let simulator = simulator(Provider::Ovh, &[("region = \"eu-west-sbg\"", &command)]).await;
    let client = Client::new(&simulator);
    let task = client.begin(SBG).await;
    client.until(task, "done").await;
    assert_eq!(std::fs::read_to_string(seen).unwrap(), format!("sbg 198.51.100.7/32 {SBG}\n"));
}

#[tokio::test]
async fn a_program_that_fails_is_the_providers_error() {
    let command = "region = \"eu-west-sbg\"\ncommand = [\"/bin/sh\", \"-c\", \"echo no way >&2; exit 3\"]";
    let simulator = simulator(Provider::Ovh, &[("region = \"eu-west-sbg\"", command)]).await;
    let client = Client::new(&simulator);
    let task = client.begin(SBG).await;
    client.until(task, "ovhError").await;
    let said = client.get(&format!("/ip/198.51.100.7/task/{task}")).await.json();
    assert!(said["comment"].as_str().unwrap().contains("no way"), "{said}");
    assert_ne!(client.routed_to().await, SBG);
}
