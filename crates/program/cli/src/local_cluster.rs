//! A whole cluster on this machine: code shared by `demo`, `drill` and `lab up`.

use crate::client_file::{self, ClientFile};
use crate::error::CliError;
use crate::progress::ProgressLine;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use twinsite_drill::client::DrillApi;
use twinsite_drill::cluster_api::{ClusterApi, DrillEvent};
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_drill::scenario::{Scenario, StoreRequirement};
use twinsite_lab::lab::LabNetwork;
use twinsite_lab::layout::Layout;
use twinsite_lab::process::{self, Cluster, ClusterOptions, Launcher};
use twinsite_model::Profile;
use twinsite_model::dial::DialMap;

/// Time allowed for a healthy cluster's API to respond.
const API_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a serving cluster may take to agree that all its parts are healthy.
const HEALTHY_TIMEOUT: Duration = Duration::from_mins(1);

/// Name of the client file in the cluster's folder.
pub const CLIENT_FILE: &str = "client.toml";

/// Returns the default session store: a dedicated Redis if one can be started, else the embedded
/// store.
pub fn default_store(launcher: &Launcher) -> StoreChoice {
    if launcher.has_redis() {
        StoreChoice::OwnRedis
    } else {
        StoreChoice::Embedded
    }
}

/// Notice printed when falling back to the embedded store.
pub const NO_REDIS: &str = "no redis-server found: using the embedded store for session placement";
/// Error text for a required Redis that is not installed.
pub const INSTALL_REDIS: &str =
    "there is no redis-server on this machine; install it (Debian: apt-get install redis-server)";

/// Chooses the session store from the options and the scenario's requirements.
pub fn store(
    redis: Option<&str>,
    embedded: bool,
    scenario: Option<&Scenario>,
    launcher: &Launcher,
) -> Result<StoreChoice, CliError> {
    match redis {
        Some(url) if url.starts_with("redis://") || url.starts_with("rediss://") => {
            return Ok(StoreChoice::OtherRedis(url.to_owned()));
        }
        Some(url) => {
            return Err(CliError::Usage(format!(
                "--redis {url}: write redis://HOST:PORT or rediss://HOST:PORT"
            )));
        }
        None if embedded => return Ok(StoreChoice::Embedded),
        None => {}
    }

    let store = default_store(launcher);
    if store == StoreChoice::Embedded {
        if scenario.is_some_and(|scenario| scenario.guards.store == StoreRequirement::OwnRedis) {
            return Err(CliError::Usage(format!(
                "this scenario breaks Redis, and {INSTALL_REDIS}"
            )));
        }
        anstream::eprintln!("{NO_REDIS}");
    }

    Ok(store)
}

/// Returns the requested timing profile, else the scenario's, else `lan`.
pub fn profile(wanted: Option<Profile>, scenario: Option<&Scenario>) -> Profile {
    let of_scenario = scenario.and_then(|scenario| scenario.topology.profile);
    wanted.or(of_scenario).unwrap_or(Profile::Lan)
}

/// Whether this machine can run two clusters with the timings `lan`, such as a demo and a drill.
///
/// The heartbeats of one such cluster take about one processor. Only root can give them priority
/// over other work.
pub fn has_room_for_two_clusters() -> bool {
    const PROCESSORS_MIN: usize = 4;

    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    processors >= PROCESSORS_MIN || rustix::process::geteuid().is_root()
}

/// Creates a lab for a cluster of this shape and moves this thread into its client namespace. Only
/// threads started later inherit the namespace, so call this before creating a runtime.
pub fn enter_lab(shape: &ClusterShape) -> Result<Arc<LabNetwork>, CliError> {
    // Addresses in a lab do not depend on the loopback block, the timings or the store.
    let layout = Layout::on(
        NetworkMode::Lab,
        0,
        Profile::Lan,
        shape,
        StoreChoice::Embedded,
    );
    let lab = LabNetwork::up(&layout)?;
    lab.enter()?;
    Ok(lab)
}

/// A running cluster that commands find automatically, with its API client. Dropping it kills all
/// its processes.
pub struct LocalCluster {
    /// The processes.
    pub cluster: Cluster,
    /// The API client.
    pub api: DrillApi,
    /// The settings of that client.
    pub file: ClientFile,
    default_cluster: DefaultCluster,
}

/// Makes a cluster the default for commands. When dropped, it restores the former default, such as
/// the demo beside a drill.
struct DefaultCluster {
    own: PathBuf,
    former: Option<PathBuf>,
}

impl DefaultCluster {
    fn set(own: PathBuf) -> Result<Self, CliError> {
        let former = client_file::current_demo().filter(|former| *former != own);
        client_file::point_demo_at(&own)?;
        Ok(Self { own, former })
    }
}

impl Drop for DefaultCluster {
    fn drop(&mut self) {
        client_file::forget_demo(&self.own);

        let has_newer_default = client_file::current_demo().is_some();
        if !has_newer_default
            && let Some(former) = &self.former
            && former.exists()
        {
            // Without the link, commands still reach that cluster with `--client`.
            client_file::point_demo_at(former).ok();
        }
    }
}

impl LocalCluster {
    /// Starts the cluster and waits until it is healthy.
    pub async fn start(options: ClusterOptions, progress: &ProgressLine) -> Result<Self, CliError> {
        let namespace = options.lab.as_ref().map(|lab| lab.clients());
        let mut on_progress =
            |at: process::StartupProgress| progress.starting(at.stage, at.done, at.of);
        let cluster = Cluster::start(options, &mut on_progress).await?;
        let file = write_client_file(cluster.directory(), cluster.layout(), namespace)?;
        let default_cluster = DefaultCluster::set(cluster.directory().join(CLIENT_FILE))?;
        let api = DrillApi::local(client_file::client(&file)?, &cluster.layout().spec());
        wait_until_healthy(&api).await?;
        Ok(Self {
            cluster,
            api,
            file,
            default_cluster,
        })
    }

    /// Stops the cluster gracefully.
    pub async fn stop(self) {
        drop(self.default_cluster);
        self.cluster.stop().await;
    }
}

/// Writes the client file into the cluster's folder. A cluster in a lab is reached from a network
/// namespace.
pub fn write_client_file(
    directory: &Path,
    layout: &Layout,
    namespace: Option<String>,
) -> Result<ClientFile, CliError> {
    let file = ClientFile {
        cluster: layout.cluster.clone(),
        endpoints: layout.nodes.iter().map(|node| layout.api(node)).collect(),
        namespace,
        tls: twinsite_node_config::config::TlsConfig {
            ca: directory.join("ca.pem"),
            cert: directory.join("operator.pem"),
            key: directory.join("operator.key"),
        },
        dial: DialMap::default(),
        members_file: None,
    };
    file.write(&directory.join(CLIENT_FILE))?;
    Ok(file)
}

/// Waits until the cluster would accept a switchover. It serves clients earlier, before it has
/// agreed on all verdicts.
pub async fn wait_until_healthy(api: &DrillApi) -> Result<(), CliError> {
    let deadline = tokio::time::Instant::now() + HEALTHY_TIMEOUT;
    while let Some(why) = api
        .obstacle_to_moves()
        .await
        .unwrap_or_else(|error| Some(error.message))
    {
        if tokio::time::Instant::now() >= deadline {
            return Err(CliError::Unreachable(format!(
                "the cluster did not become healthy: {why}"
            )));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Waits until the API of a healthy cluster answers, and follows its changes.
pub async fn watch(api: &DrillApi) -> Result<mpsc::Receiver<DrillEvent>, CliError> {
    let ready = async {
        loop {
            match api.watch().await {
                Ok(changes) => return changes,
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    };
    let watching = tokio::time::timeout(API_TIMEOUT, ready).await;
    watching.map_err(|_| CliError::Unreachable("the cluster's API did not respond".to_owned()))
}

/// Describes the cluster's parts in one sentence.
pub fn describe(layout: &Layout) -> String {
    let store = match &layout.store {
        StoreChoice::OwnRedis => format!("Redis on {}", layout.redis()),
        StoreChoice::OtherRedis(_) => "your Redis".to_owned(),
        StoreChoice::Embedded => "the embedded session store".to_owned(),
    };

    let sites: Vec<_> = layout
        .sites
        .iter()
        .map(|site| match layout.instances_at(site).count() {
            0 => format!("{site} as witness"),
            instances => {
                let proxies = layout.nodes_at(site).count();
                format!(
                    "{site} with {} and {}",
                    counted(proxies, "proxy", "proxies"),
                    counted(instances, "meeting instance", "meeting instances")
                )
            }
        })
        .collect();
    format!("{}; {store}", sites.join(", "))
}

/// Returns a target for a switchover: the serving site that is not the preferred one.
pub fn other_site(layout: &Layout) -> &str {
    layout
        .serving_sites()
        .last()
        .map_or("sbg", |site| site.as_str())
}

fn counted(count: usize, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

/// Returns the path of this program, for use in suggested commands.
pub fn this_program() -> String {
    std::env::current_exe().map_or_else(
        |_| "this program".to_owned(),
        |path| path.display().to_string(),
    )
}
