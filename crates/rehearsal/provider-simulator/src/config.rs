//! Configuration of a simulated provider: servers, addresses, task behaviour, credentials and
//! scheduled faults.

use crate::secret::SimulatorSecret;
use serde::Deserialize;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use twinsite_diagnostics::{Diagnostic, FileError, parse_toml, read_toml};
use twinsite_model::spec::{Cidr, HumanDuration, ServerName};
use twinsite_provider_faults::block::AddressBlock;
use twinsite_provider_faults::delay::Delay;
use twinsite_provider_faults::faults::{ApiFault, ScheduledApiFault};
use twinsite_provider_faults::permission;
use twinsite_provider_faults::provider::SimulatedProvider;
use twinsite_provider_faults::time_scale::TimeScale;

/// The default listening port.
pub const PORT: u16 = 8_443;
/// Maximum size of the configuration file, in bytes.
const FILE_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of servers, addresses, keys and scheduled faults, each.
const EACH_MAX: usize = 1_000;

/// A complete configuration, which works as it is.
pub const EXAMPLE: &str = include_str!("example.toml");

/// The configuration. One file serves all providers; each reads the keys that apply to it.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Listening address of the simulated API. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// Names for the generated certificate, in addition to `localhost` and the address of `listen`.
    pub names: Vec<String>,
    /// A certificate of your own. Paths are relative to the configuration.
    pub certificate: Option<SimulatorCertificateFiles>,
    /// Speed of the provider's clock relative to real time.
    pub time_scale: TimeScale,
    /// Random seed. The same seed and the same calls give the same outcomes.
    pub seed: u64,
    /// Network namespace in which routes are changed, as named by `ip netns`. Defaults to the
    /// simulator's own.
    pub namespace: Option<String>,
    /// The servers that addresses can be routed to.
    #[serde(rename = "server")]
    pub servers: Vec<SimulatedServer>,
    #[serde(rename = "address")]
    pub addresses: Vec<Address>,
    /// Behaviour of moves when no fault is active.
    pub tasks: TaskBehaviour,
    /// Credentials for the OVH API.
    pub ovh: OvhAccessConfig,
    /// Credentials for Hetzner's Robot.
    pub robot: RobotConfig,
    #[serde(rename = "fault")]
    pub faults: Vec<ScheduledApiFault>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), PORT),
            names: Vec::new(),
            certificate: None,
            time_scale: TimeScale::default(),
            seed: 1,
            namespace: None,
            servers: Vec::new(),
            addresses: Vec::new(),
            tasks: TaskBehaviour::default(),
            ovh: OvhAccessConfig::default(),
            robot: RobotConfig::default(),
            faults: Vec::new(),
        }
    }
}

/// PEM files.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SimulatorCertificateFiles {
    /// The certificate, followed by any intermediate certificates.
    pub chain: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The CA certificate that clients must trust.
    pub authority: PathBuf,
}

/// A server, and how packets get to it.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SimulatedServer {
    /// The provider's name for the server.
    pub name: ServerName,
    /// OVH: its region. Addresses move within one, and between `eu-west-gra`, `eu-west-rbx` and
    /// `eu-west-sbg`.
    #[serde(default = "gravelines")]
    pub region: String,
    /// Robot: its number.
    #[serde(default)]
    pub number: Option<u32>,
    /// Robot: its main address, which identifies it in calls.
    #[serde(default)]
    pub ip: Option<Ipv4Addr>,
    /// Robot: its main IPv6 subnet, which identifies it in moves of IPv6 subnets.
    #[serde(default)]
    pub ipv6_net: Option<Ipv6Addr>,
    /// Next hop of the kernel route for addresses routed to this server.
    #[serde(default)]
    pub via: Option<IpAddr>,
    /// Interface of the next hop, if the kernel cannot determine it.
    #[serde(default)]
    pub device: Option<String>,
    /// Alternative to `via`: a program, with arguments, that routes an address to this server. It
    /// gets `ADDRESS` and `SERVER` in its environment and times out after ten seconds.
    #[serde(default)]
    pub command: Vec<String>,
}

fn gravelines() -> String {
    "eu-west-gra".to_owned()
}

/// An address or a block.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Address {
    /// The address or block.
    pub block: AddressBlock,
    /// The server that it is routed to initially.
    pub routed_to: ServerName,
}

/// Behaviour of moves when no fault is active.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TaskBehaviour {
    /// Duration of a move, from reaching the head of the queue until the address is routed.
    pub takes: Delay,
    /// OVH: delay until a new task appears in the task list.
    pub listed_after: Delay,
    /// OVH: handling of a move while an older move of the same address is unfinished.
    pub when_busy: BusyPolicy,
}

impl Default for TaskBehaviour {
    fn default() -> Self {
        let seconds = Duration::from_secs;
        Self {
            takes: Delay::Between(seconds(20), seconds(90)),
            listed_after: Delay::Between(seconds(0), seconds(4)),
            when_busy: BusyPolicy::Queue,
        }
    }
}

/// Handling of a move while an older move is unfinished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BusyPolicy {
    /// The move is queued, so the last call wins.
    Queue,
    /// The move is rejected with 409.
    Refuse,
}

/// Credentials for the OVH API. If there are neither keys nor accounts, one of each is generated at
/// start.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OvhAccessConfig {
    /// Consumer keys, each with its application.
    #[serde(rename = "key")]
    pub keys: Vec<ConsumerKey>,
    /// Service accounts, which get tokens (`OAuth2`).
    #[serde(rename = "account")]
    pub accounts: Vec<ServiceAccount>,
    /// Maximum difference between a signature's timestamp and the provider's clock.
    pub clock_tolerance: HumanDuration,
    /// Lifetime of a token.
    pub token_lasts: HumanDuration,
    /// Number of calls per minute of real time that one consumer key may make; 0 for no limit.
    pub requests_per_minute: u32,
}

impl Default for OvhAccessConfig {
    fn default() -> Self {
        Self {
            keys: Vec::new(),
            accounts: Vec::new(),
            clock_tolerance: HumanDuration(Duration::from_secs(30)),
            token_lasts: HumanDuration(Duration::from_hours(1)),
            requests_per_minute: 60,
        }
    }
}

/// A consumer key with its application.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsumerKey {
    /// The application key. It is not secret.
    pub application_key: String,
    pub application_secret: SimulatorSecret,
    pub consumer_key: SimulatorSecret,
    /// Allowed calls: a method and a path in which `*` is a wildcard, as in `GET /ip/*`.
    #[serde(default = "least_rules")]
    pub rules: Vec<String>,
    /// Source addresses that may use the key. Empty allows all.
    #[serde(default)]
    pub allowed_ips: Vec<Cidr>,
    /// Lifetime of the key; unlimited if not given. OVH's own default is 24 h.
    #[serde(default)]
    pub expires_after: Option<HumanDuration>,
}

/// The minimal rules for moving an address.
pub(crate) fn least_rules() -> Vec<String> {
    ["GET /ip/*", "POST /ip/*/move", "GET /dedicated/server/*"]
        .map(str::to_owned)
        .to_vec()
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServiceAccount {
    /// The client ID. It is not secret.
    pub client_id: String,
    pub client_secret: SimulatorSecret,
    /// Allowed IAM actions; `*` is a wildcard.
    #[serde(default = "least_actions")]
    pub actions: Vec<String>,
}

pub(crate) fn least_actions() -> Vec<String> {
    permission::LEAST.map(str::to_owned).to_vec()
}

/// Credentials for Hetzner's Robot. If no password is given, one is generated at start.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RobotConfig {
    /// The user of the web service.
    pub user: String,
    pub password: Option<SimulatorSecret>,
    /// When a move is answered.
    pub answers: RobotResponseMode,
    /// Whether a move is cancelled when its caller disconnects. Hetzner does not document this, so
    /// the worse case is the default.
    pub cancels_on_disconnect: bool,
    /// Duration of the block after three wrong passwords, in real time.
    pub login_block: HumanDuration,
}

impl Default for RobotConfig {
    fn default() -> Self {
        Self {
            user: "#ws+simulator".to_owned(),
            password: None,
            answers: RobotResponseMode::WhenRouted,
            cancels_on_disconnect: true,
            login_block: HumanDuration(Duration::from_mins(10)),
        }
    }
}

/// When Robot answers a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RobotResponseMode {
    /// When the address is routed. Robot's users report this behaviour.
    WhenRouted,
    /// As soon as the move is accepted.
    AtOnce,
}

/// An invalid configuration. Displays as one line with the problem, its location and the remedy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SimulatorConfigError(Diagnostic);

impl SimulatorConfigError {
    fn new(problem: impl Into<String>) -> Self {
        Self(Diagnostic::new(problem))
    }
}

impl Config {
    /// Reads a file. Paths in the file are relative to its folder.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let mut config: Self = read_toml(path, FILE_BYTES_MAX)?;
        if let (Some(files), Some(folder)) = (&mut config.certificate, path.parent()) {
            for file in [&mut files.chain, &mut files.key, &mut files.authority] {
                *file = folder.join(&file);
            }
        }
        Ok(config)
    }

    /// Checks for settings that conflict with each other or do not apply to this provider.
    pub fn check(&self, provider: SimulatedProvider) -> Result<(), SimulatorConfigError> {
        let counts = [
            ("server", self.servers.len()),
            ("address", self.addresses.len()),
            ("ovh.key", self.ovh.keys.len()),
            ("ovh.account", self.ovh.accounts.len()),
            ("fault", self.faults.len()),
        ];
        if let Some((key, _)) = counts.iter().find(|(_, count)| *count > EACH_MAX) {
            return Err(SimulatorConfigError::new(format!(
                "{key}: more than {EACH_MAX}"
            )));
        }

        if self.servers.is_empty() || self.addresses.is_empty() {
            let problem = "no server or no address to simulate: add at least one [[server]] and \
                 one [[address]]";
            return Err(SimulatorConfigError::new(problem));
        }

        for (at, server) in self.servers.iter().enumerate() {
            self.check_server(at, server, provider)?;
        }

        for (at, address) in self.addresses.iter().enumerate() {
            let block = address.block;
            if self.addresses[..at]
                .iter()
                .any(|other| other.block == block)
            {
                return Err(SimulatorConfigError::new(format!(
                    "address {block}: is defined twice"
                )));
            }

            if !self
                .servers
                .iter()
                .any(|server| server.name == address.routed_to)
            {
                let problem = format!(
                    "address {block}: routed_to: there is no [[server]] called {}",
                    address.routed_to
                );
                return Err(SimulatorConfigError::new(problem));
            }
        }

        for (at, fault) in self.faults.iter().enumerate() {
            let fault_error =
                |problem| SimulatorConfigError::new(format!("fault {}: {problem}", at + 1));
            fault
                .check(provider)
                .and_then(|()| self.check_fault_targets(&fault.kind))
                .map_err(fault_error)?;
        }

        Ok(())
    }

    /// Checks that the address and server named by a fault exist.
    pub(crate) fn check_fault_targets(&self, fault: &ApiFault) -> Result<(), String> {
        let ApiFault::MoveByHand { address, to } = fault else {
            return Ok(());
        };
        if !self.addresses.iter().any(|known| known.block == *address) {
            return Err(format!("address: there is no [[address]] {address}"));
        }

        match to {
            Some(to) if !self.servers.iter().any(|server| server.name == *to) => {
                Err(format!("to: there is no [[server]] called {to}"))
            }
            _ => Ok(()),
        }
    }

    fn check_server(
        &self,
        at: usize,
        server: &SimulatedServer,
        provider: SimulatedProvider,
    ) -> Result<(), SimulatorConfigError> {
        let problem = if self.servers[..at]
            .iter()
            .any(|other| other.name == server.name)
        {
            "is there twice"
        } else if server.via.is_some() && !server.command.is_empty() {
            "set either `via` or `command`, not both"
        } else if server.device.is_some() && server.via.is_none() {
            "device: requires `via`"
        } else if provider == SimulatedProvider::HetznerRobot
            && (server.ip.is_none() || server.number.is_none())
        {
            "Robot identifies servers by `ip` and `number`: set both"
        } else {
            return Ok(());
        };

        Err(SimulatorConfigError::new(format!(
            "server {}: {problem}",
            server.name
        )))
    }
}

impl std::str::FromStr for Config {
    type Err = SimulatorConfigError;
    fn from_str(text: &str) -> Result<Self, SimulatorConfigError> {
        parse_toml(text).map_err(SimulatorConfigError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_is_complete_for_every_provider() {
        let config: Config = EXAMPLE.parse().unwrap();
        for provider in [SimulatedProvider::Ovh, SimulatedProvider::HetznerRobot] {
            config.check(provider).unwrap();
        }
    }

    #[test]
    fn errors_name_the_problem_and_its_location() {
        let describe_error = |text: &str| match text.parse::<Config>() {
            Err(error) => error.to_string(),
            Ok(config) => config
                .check(SimulatedProvider::HetznerRobot)
                .unwrap_err()
                .to_string(),
        };

        let server = "[[server]]\nname = \"a\"\nip = \"203.0.113.1\"\nnumber = 1\n";
        for (text, expected) in [
            (
                "seed = 1\nspeed = 2\n".to_owned(),
                "2:1: speed: unknown key `speed`",
            ),
            ("time_scale = 0.0\n".to_owned(), "0.1 to 1000"),
            (String::new(), "no address to simulate"),
            (
                format!("{server}[[address]]\nblock = \"198.51.100.7\"\nrouted_to = \"b\"\n"),
                "called b",
            ),
            (
                format!(
                    "{server}{server}[[address]]\nblock = \"198.51.100.7\"\nrouted_to = \"a\"\n"
                ),
                "twice",
            ),
            (
                "[[server]]\n\
                 name = \"a\"\n\
                 [[address]]\n\
                 block = \"198.51.100.7\"\n\
                 routed_to = \"a\"\n"
                    .to_owned(),
                "number",
            ),
            (
                format!(
                    "{server}device = \"eth0\"\n\
                     [[address]]\n\
                     block = \"198.51.100.7\"\n\
                     routed_to = \"a\"\n"
                ),
                "via",
            ),
        ] {
            assert!(
                describe_error(&text).contains(expected),
                "{text}: {}",
                describe_error(&text)
            );
        }
    }
}
