//! The handle of a running simulator.

use crate::certificate::{ServerIdentity, SimulatorCertificateError};
use crate::clock::Clock;
use crate::config::{
    Config, ConsumerKey, ServiceAccount, SimulatorConfigError, least_actions, least_rules,
};
use crate::control::{self, SimulatorRequest, SimulatorResponse};
use crate::folder::{self, FolderError};
use crate::introduction::introduction;
use crate::limit::RateLimiter;
use crate::schedule::Schedule;
use crate::secret::{SimulatorSecret, random_name};
use crate::shared::{SimulatedApi, SimulatorContext, State};
use crate::view::{View, view};
use crate::world::{ProviderState, RouteOrder};
use crate::{engine, ovh, robot, routing, server};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use twinsite_provider_faults::faults::ScheduledApiFault;
use twinsite_provider_faults::provider::SimulatedProvider;

/// Why a simulator cannot start.
#[derive(Debug, thiserror::Error)]
pub enum SimulatorStartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] SimulatorConfigError),
    /// Binding the listening address failed.
    #[error("listen: {address}: {source}; choose a free address of this machine, or port 0")]
    Listen {
        address: SocketAddr,
        source: io::Error,
    },
    /// The certificate cannot be generated or loaded.
    #[error(transparent)]
    Certificate(#[from] SimulatorCertificateError),
    /// The folder cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// An address cannot be routed to its initial server.
    #[error("address {block}: cannot be routed to {server}: {why}")]
    Route {
        block: crate::AddressBlock,
        server: crate::ServerName,
        why: String,
    },
    /// The system's random source failed.
    #[error("cannot generate credentials: {0}")]
    Randomness(#[from] getrandom::Error),
}

/// A simulated provider. Dropping it stops it; [`Simulator::stop`] also removes its routes.
pub struct Simulator {
    shared: Arc<SimulatorContext>,
    address: SocketAddr,
    authority: String,
    tasks: JoinSet<()>,
}

impl Simulator {
    /// Starts a simulator in the calling thread's network namespace. If a folder is given, writes
    /// `ca.pem` and the credentials there and listens for [`control::ask`].
    pub async fn start(
        provider: SimulatedProvider,
        mut config: Config,
        directory: Option<&Path>,
    ) -> Result<Self, SimulatorStartError> {
        config.check(provider)?;
        give_credentials(provider, &mut config)?;
        let listener = TcpListener::bind(config.listen).await;
        let failed = |source| SimulatorStartError::Listen {
            address: config.listen,
            source,
        };
        let listener = listener.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let identity = match &config.certificate {
            Some(files) => ServerIdentity::read(files)?,
            None => {
                let own = ["localhost".to_owned(), address.ip().to_string()];
                ServerIdentity::make(
                    own.into_iter()
                        .chain(config.names.iter().cloned())
                        .collect(),
                )?
            }
        };
        let tls = TlsAcceptor::from(identity.server()?);
        let url = base_url(provider, address);
        let control = directory
            .map(|directory| folder::prepare(directory, provider, &config, &identity, &url));
        let control = control.transpose()?;
        route_all(&config).await?;

        let clock = Clock::start(config.time_scale);
        let shared = Arc::new(SimulatorContext::new(
            provider,
            config.clone(),
            clock,
            begin(provider, &config, &clock),
        ));
        let mut tasks = JoinSet::new();
        tasks.spawn(engine::run(Arc::clone(&shared)));
        tasks.spawn(server::serve(listener, tls, Arc::clone(&shared)));
        if let Some(control) = control {
            tasks.spawn(control::serve(control, Arc::clone(&shared)));
        }
        tracing::info!(
            provider = provider.as_str(),
            %address,
            time_scale = %config.time_scale,
            seed = config.seed,
            "listening"
        );
        Ok(Self {
            shared,
            address,
            authority: identity.authority,
            tasks,
        })
    }

    /// Returns the listening address.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the base URL for clients, such as `https://127.0.0.1:8443`, with `/1.0` appended for
    /// OVH.
    pub fn url(&self) -> String {
        base_url(self.shared.provider, self.address)
    }

    /// Returns the CA certificate that clients must trust, in PEM.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns the configuration, including generated credentials.
    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    /// Returns the current state.
    pub fn view(&self) -> View {
        view(&self.shared)
    }

    /// Returns the real-time interval of each move, oldest first, from the call until its last
    /// effect. The end is `None` for a move in progress.
    pub fn work(&self) -> Vec<(Instant, Option<Instant>)> {
        let state = self.shared.state();
        let clock = &self.shared.clock;
        let truly = |moment| clock.instant(moment).into_std();
        state
            .world
            .tasks()
            .map(|task| (truly(task.made), task.over().map(truly)))
            .collect()
    }

    /// Returns the real time at which each failed move ended.
    pub fn failures(&self) -> Vec<Instant> {
        let state = self.shared.state();
        let clock = &self.shared.clock;
        state
            .world
            .tasks()
            .filter_map(|task| Some(clock.instant(task.failed()?).into_std()))
            .collect()
    }

    /// Injects a fault. Returns a description of the result, or the reason for rejection.
    pub fn fault(&self, fault: ScheduledApiFault) -> Result<String, String> {
        self.ask(SimulatorRequest::Fault(fault))
    }

    /// Clears one fault by number, or all faults.
    pub fn heal(&self, number: Option<u64>) -> Result<String, String> {
        self.ask(SimulatorRequest::Heal(number))
    }

    /// Executes a state-changing control request directly, without the socket.
    pub fn ask(&self, request: SimulatorRequest) -> Result<String, String> {
        match control::execute(request, &self.shared) {
            SimulatorResponse::Done(message) => Ok(message),
            SimulatorResponse::Refused(why) => Err(why),
            SimulatorResponse::View(_) => Ok(String::new()),
        }
    }

    /// Returns the start-up text: the node configuration to use, and commands to try.
    pub fn introduction(&self, directory: &Path) -> String {
        introduction(self, directory)
    }

    pub fn provider(&self) -> SimulatedProvider {
        self.shared.provider
    }

    /// Stops the simulator and removes the routes that it added.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
        let config = &self.shared.config;
        for address in self.view().addresses {
            let server = config
                .servers
                .iter()
                .find(|server| Some(&server.name) == address.routed_to.as_ref());
            if server.is_some_and(|server| server.via.is_some())
                && let Err(why) = routing::remove(address.block, config).await
            {
                tracing::warn!(address = %address.block, %why, "removing a route failed");
            }
        }
    }
}

fn base_url(provider: SimulatedProvider, address: SocketAddr) -> String {
    match provider {
        SimulatedProvider::Ovh => format!("https://{address}/1.0"),
        SimulatedProvider::HetznerRobot => format!("https://{address}"),
    }
}

/// Generates credentials if none are configured.
fn give_credentials(
    provider: SimulatedProvider,
    config: &mut Config,
) -> Result<(), getrandom::Error> {
    match provider {
        SimulatedProvider::Ovh if config.ovh.keys.is_empty() && config.ovh.accounts.is_empty() => {
            config.ovh.keys.push(ConsumerKey {
                application_key: random_name()?.split_off(16),
                application_secret: SimulatorSecret::make()?,
                consumer_key: SimulatorSecret::make()?,
                rules: least_rules(),
                allowed_ips: Vec::new(),
                expires_after: None,
            });
            config.ovh.accounts.push(ServiceAccount {
                client_id: format!("EU.{}", random_name()?.split_off(16)),
                client_secret: SimulatorSecret::make()?,
                actions: least_actions(),
            });
        }
        SimulatedProvider::HetznerRobot if config.robot.password.is_none() => {
            config.robot.password = Some(SimulatorSecret::make()?);
        }
        _ => {}
    }
    Ok(())
}

/// Routes every address to its initial server.
async fn route_all(config: &Config) -> Result<(), SimulatorStartError> {
    for address in &config.addresses {
        let block = address.block;
        let server = address.routed_to.clone();
        let order = RouteOrder::at_start(block, server.clone());
        routing::apply(&order, config)
            .await
            .map_err(|why| SimulatorStartError::Route { block, server, why })?;
    }
    Ok(())
}

fn begin(provider: SimulatedProvider, config: &Config, clock: &Clock) -> State {
    let mut schedule = Schedule::default();
    for fault in &config.faults {
        // The schedule cannot be full, because the configuration was checked.
        schedule.add(fault.clone(), clock.now());
    }

    let simulated_api = match (provider, &config.robot.password) {
        (SimulatedProvider::HetznerRobot, Some(password)) => SimulatedApi::Robot(
            robot::RobotAuthenticator::new(&config.robot.user, password.clone()),
        ),
        _ => SimulatedApi::Ovh(ovh::OvhAuthenticator::new(
            &config.ovh.keys,
            &config.ovh.accounts,
        )),
    };

    State {
        world: ProviderState::new(config.seed, config.tasks, &config.addresses),
        schedule,
        limits: RateLimiter::default(),
        simulated_api,
        calls: 0,
        refused: 0,
    }
}
