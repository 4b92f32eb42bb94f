//! The start-up text: how to configure a node for the simulator, and commands to try.

use crate::Simulator;
use crate::folder::AUTHORITY;
use crate::ovh::TOKEN_PATH;
use std::fmt::Write;
use std::path::Path;
use twinsite_provider_faults::provider::SimulatedProvider;

pub(crate) fn introduction(simulator: &Simulator, directory: &Path) -> String {
    let config = simulator.config();
    let mut text = format!(
        "The API of {} is simulated at {}\n\n\
         In node.toml of every node that should use it:\n\n\
         {}\n\
         and in cluster.toml, for each [[node]], `server` with the provider's name of its \
         server:\n\n",
        simulator.provider().title(),
        simulator.url(),
        node_section(simulator, directory)
    );

    for server in &config.servers {
        let by_address = if simulator.provider() == SimulatedProvider::HetznerRobot {
            server.ip
        } else {
            None
        };
        let called = by_address.map_or_else(|| server.name.to_string(), |ip| ip.to_string());
        writeln!(text, "  server = \"{called}\"").ok(); // writing to a string cannot fail
    }

    let command = format!(
        "twinsite simulate-provider --directory {}",
        directory.display()
    );
    let address = config
        .addresses
        .first()
        .map(|address| address.block.to_string())
        .unwrap_or_default();

    write!(
        text,
        "\nTry, in another terminal:\n\
         \x20 {command} status\n\
         \x20 {command} fault add down for=10m\n\
         \x20 {command} fault add task-ends how=ovh-error percent=10\n\
         \x20 {command} fault add move-by-hand address={address}\n\
         \x20 {command} fault clear\n"
    )
    .ok();
    text
}

/// Returns the `node.toml` section that points a node at this simulator. Public keys appear inline,
/// secrets as file names.
pub(crate) fn node_section(simulator: &Simulator, directory: &Path) -> String {
    let config = simulator.config();
    let file = |name: &str| directory.join(name).display().to_string();
    let mut lines = vec![("endpoint", simulator.url()), ("ca_file", file(AUTHORITY))];

    match simulator.provider() {
        SimulatedProvider::Ovh => match (config.ovh.keys.first(), config.ovh.accounts.first()) {
            (Some(key), _) => lines.extend([
                ("application_key", key.application_key.clone()),
                ("application_secret_file", file("application-secret")),
                ("consumer_key_file", file("consumer-key")),
            ]),
            (None, account) => lines.extend([
                (
                    "client_id",
                    account
                        .map(|account| account.client_id.clone())
                        .unwrap_or_default(),
                ),
                ("client_secret_file", file("client-secret")),
                (
                    "token_endpoint",
                    format!("https://{}{TOKEN_PATH}", simulator.address()),
                ),
            ]),
        },
        SimulatedProvider::HetznerRobot => {
            lines.extend([
                ("user", config.robot.user.clone()),
                ("password_file", file("password")),
            ]);
        }
    }

    let lines = lines
        .iter()
        .map(|(key, value)| format!("{key} = {}\n", toml::Value::from(value.as_str())));
    format!(
        "[provider.{}]\n{}",
        simulator.provider().as_str(),
        lines.collect::<String>()
    )
}
