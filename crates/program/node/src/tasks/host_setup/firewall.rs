//! Keeps the host's firewall rules current. Only `twinsite-firewall` or the operator loads them in
//! the first place, so a host without rules gets none.

use super::host_facts::inspect_host;
use super::{RECHECK_INTERVAL, SpecWatch};
use crate::tasks::drills::runner::ClusterAccess;
use crate::tasks::shared::NodeShared;
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use twinsite_api::{Client, v1};
use twinsite_cluster_tasks::{NodeRuntime, timing};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::FaultKind;
use twinsite_floating_ip::RuleComments;
use twinsite_model::spec::{NodeSpec, UpstreamSpec, stored_from_json};
use twinsite_model::{ClusterSpec, NodeId};
use twinsite_node_config::config::NodeConfig;
use twinsite_node_config::firewall::{
    ADDITIONS_FILE, HostFacts, HostRules, RulesLabel, TABLE, upstream_port,
};

const NFT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which the node compares its rules with the specification.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the node looks for its rules. Their ports are open while they are lost.
const LOSS_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The link that `systemctl enable twinsite-firewall` creates.
const ENABLED_LINK: &str = "/etc/systemd/system/multi-user.target.wants/twinsite-firewall.service";
/// The file that exists while `twinsite-firewall` is active.
const LOADED_MARKER: &str = "/run/twinsite-firewall.loaded";
const RENDER_AGAIN: &str = "load the output of `twinsite render firewall` there, or enable \
                            twinsite-firewall";

/// `None` if this process cannot read the kernel's rules.
static COMMENTS: LazyLock<Option<Mutex<RuleComments>>> =
    LazyLock::new(|| RuleComments::open().ok().map(Mutex::new));

/// The rules in the kernel, compared with those of a specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LoadedRules {
    /// The kernel has no rules for this node.
    Absent,
    /// `twinsite-firewall` is enabled, but has stopped or failed.
    Stopped,
    /// `twinsite-firewall` is active, but another program has removed its rules.
    Lost,
    Current,
    /// They differ, and the node may replace them.
    Outdated,
    /// They differ, and the operator has loaded them.
    OutdatedManual,
}

impl LoadedRules {
    fn of(comments: &[String], wanted: RulesLabel) -> Self {
        // Rules that were rendered on another machine admit all nodes, which does no harm.
        let is_current = |label: RulesLabel| {
            let is_rendered_elsewhere = !label.is_managed && label.carried.is_none();
            label.content == wanted.content
                && (label.carried == wanted.carried || is_rendered_elsewhere)
        };

        match comments.iter().find_map(|it| RulesLabel::read(it)) {
            None if comments.is_empty() => Self::Absent,
            Some(label) if label.host != wanted.host => Self::Absent,
            Some(label) if is_current(label) => Self::Current,
            Some(label) if label.is_managed => Self::Outdated,
            Some(_) | None => Self::OutdatedManual,
        }
    }

    const fn are_in_force(self) -> bool {
        !matches!(self, Self::Absent | Self::Stopped | Self::Lost)
    }

    /// Asks the kernel. The call blocks.
    fn read(me: &NodeSpec, wanted: RulesLabel) -> Self {
        // A demo must not touch the rules of a real node on the same host.
        if me.peer.ip().is_loopback() {
            return Self::Absent;
        }

        let comments = COMMENTS.as_ref().map(|it| it.lock().of_table(TABLE));
        let Some(Ok(comments)) = comments else {
            return Self::Absent;
        };

        // The order matters: a stopping unit removes its marker before its rules.
        if comments.is_empty() && Path::new(LOADED_MARKER).exists() {
            return Self::Lost;
        }
        if comments.is_empty() && Path::new(ENABLED_LINK).is_symlink() {
            return Self::Stopped;
        }
        Self::of(&comments, wanted)
    }
}

/// Replaces outdated rules, or reports them as a fault. Never returns.
pub(in crate::tasks) async fn keep_current(
    config: NodeConfig,
    shared: Arc<NodeShared>,
    access: ClusterAccess,
) {
    let mut watch = SpecWatch::new(Arc::clone(&shared)).with_interval(CHECK_INTERVAL);
    let mut wanted: Option<WantedRules> = None;
    let mut has_fault = false;
    loop {
        let next = async {
            let (spec, me) = next_spec(&mut watch, &shared, &access).await?;
            let is_known = wanted.as_ref().is_some_and(|it| it.is_current(&spec));
            if is_known {
                return None;
            }
            Some(WantedRules::new(&config, spec, me).await)
        };

        // `next` may wait for other nodes and for DNS. Lost rules return as they were, without that.
        let changed = tokio::select! {
            changed = next => changed,
            () = until_lost(), if wanted.is_some() && !has_fault => None,
        };
        wanted = changed.or(wanted);
        let Some(wanted) = &wanted else { continue };

        let (me, label) = (wanted.me.clone(), wanted.rules.label());
        let Ok(loaded) = spawn_blocking(move || LoadedRules::read(&me, label)).await else {
            continue;
        };

        let fault = match loaded {
            LoadedRules::Absent | LoadedRules::Current => None,
            LoadedRules::Stopped => Some(
                "its firewall is enabled but off, so its internal ports are open; run `systemctl \
                 start twinsite-firewall` there, or disable that service"
                    .to_owned(),
            ),
            LoadedRules::OutdatedManual => Some(format!(
                "its firewall rules were loaded by hand, and are outdated; {RENDER_AGAIN}"
            )),
            LoadedRules::Outdated | LoadedRules::Lost => {
                let replaced = replace(&config, wanted.rules.clone(), loaded).await;
                replaced.err().map(|why| {
                    format!(
                        "its firewall rules are outdated or lost, and cannot be replaced ({why}); \
                         repair that, and run `systemctl reload twinsite-firewall` there"
                    )
                })
            }
        };
        has_fault = fault.is_some();
        shared.node.faults.set(FaultKind::Firewall, fault);
    }
}

/// Returns when another program has removed the rules of the active `twinsite-firewall`.
async fn until_lost() {
    let are_lost = || {
        let is_empty = |it: &Mutex<RuleComments>| {
            let comments = it.lock().of_table(TABLE);
            comments.is_ok_and(|comments| comments.is_empty())
        };
        Path::new(LOADED_MARKER).exists() && COMMENTS.as_ref().is_some_and(is_empty)
    };

    loop {
        TokioRuntime::next_round(LOSS_CHECK_INTERVAL).await;
        if spawn_blocking(are_lost).await.unwrap_or(false) {
            return;
        }
    }
}

/// The rules that this host should have.
struct WantedRules {
    spec: Arc<ClusterSpec>,
    me: NodeSpec,
    rules: HostRules,
    /// The time at which the host's addresses and the upstreams' names are looked up again.
    expire_at: Instant,
}

impl WantedRules {
    async fn new(config: &NodeConfig, spec: Arc<ClusterSpec>, me: NodeSpec) -> Self {
        let facts = inspect_host(config, &spec, &me).await;
        Self {
            rules: HostRules::of_node(&spec, &me, &facts).managed(),
            spec,
            me,
            expire_at: Instant::now() + RECHECK_INTERVAL,
        }
    }

    fn is_current(&self, spec: &Arc<ClusterSpec>) -> bool {
        Arc::ptr_eq(&self.spec, spec) && Instant::now() < self.expire_at
    }
}

/// Returns the specification that the rules must follow, and this node's entry.
///
/// Outdated rules may drop the leader, if that has got its address while this node was down. The
/// node would then never learn of the change. So a node without a quorum asks the others.
async fn next_spec(
    watch: &mut SpecWatch,
    shared: &NodeShared,
    access: &ClusterAccess,
) -> Option<(Arc<ClusterSpec>, NodeSpec)> {
    let node = &shared.node;
    let own = timeout(RECHECK_INTERVAL, watch.next()).await.ok();
    if node.quorum.is_known::<TokioRuntime>(&timing(&node.raft)) {
        return own;
    }

    // Without rules, nothing keeps the leader out.
    let known = node.raft.state().spec.clone()?;
    let me = known.node(node.me)?;
    let label = HostRules::of_node(&known, me, &HostFacts::default()).label();
    if !LoadedRules::read(me, label).are_in_force() {
        return own;
    }

    let Some(agreed) = spec_of_quorum(&known, access).await else {
        return own;
    };
    let me = agreed.node(node.me)?.clone();
    Some((Arc::new(agreed), me))
}

/// Returns the specification of any node that has a quorum. The rules leave its API open.
async fn spec_of_quorum(known: &ClusterSpec, access: &ClusterAccess) -> Option<ClusterSpec> {
    let voters = known.nodes.iter().filter(|node| node.kind.votes());
    let client = Client::new(access.options(voters.map(|node| node.api).collect())).ok()?;

    let responses = client.local_states().await.into_iter();
    let mut responses = responses.filter_map(|(_, response)| response.ok());
    let state = responses.find(|response| response.has_quorum)?.state?;
    stored_from_json(state.spec_json.as_bytes()).ok()
}

/// Returns what the rules in the kernel protect; `None` in a demo. The call blocks.
pub(in crate::tasks) fn report(
    config: &NodeConfig,
    spec: &ClusterSpec,
    me: NodeId,
) -> Option<v1::FirewallReport> {
    let me = spec.node(me).filter(|me| !me.peer.ip().is_loopback())?;
    let facts = Handle::current().block_on(inspect_host(config, spec, me));
    let rules = HostRules::of_node(spec, me, &facts);
    let is_loaded = LoadedRules::read(me, rules.label()).are_in_force();

    let rules = rules.sparing_ssh();
    let is_closed = |upstream: &&UpstreamSpec| {
        facts.has_upstream(spec, me, upstream)
            && upstream_port(upstream).is_some_and(|port| rules.restricts(port))
    };
    let closed = spec.upstreams.iter().filter(is_closed);
    Some(v1::FirewallReport {
        loaded: is_loaded,
        upstreams: closed.map(|it| it.name.to_string()).collect(),
    })
}

/// Returns why the rules of this host would not follow `spec`, unless that is a fault already. The
/// call blocks.
pub(in crate::tasks) fn obstacle(
    config: &NodeConfig,
    spec: &ClusterSpec,
    me: NodeId,
    is_in_force: bool,
) -> Option<String> {
    let me = spec.node(me)?;
    let facts = Handle::current().block_on(inspect_host(config, spec, me));
    let rules = HostRules::of_node(spec, me, &facts).managed();
    match LoadedRules::read(me, rules.label()) {
        LoadedRules::OutdatedManual if !is_in_force => Some(format!(
            "has firewall rules that were loaded by hand; after this change, {RENDER_AGAIN}"
        )),
        LoadedRules::Outdated if !is_in_force => {
            let script = script(config, rules, LoadedRules::Outdated);
            let checked = script.and_then(|it| Handle::current().block_on(nft(&["--check"], &it)));
            let why = checked.err()?;
            Some(format!("cannot replace its firewall rules: {why}"))
        }
        _ => None,
    }
}

/// Returns the operator's own rules, which each replacement of the table would remove.
fn additions(config: &NodeConfig) -> Result<Vec<u8>, String> {
    let path = config.file.with_file_name(ADDITIONS_FILE);
    match std::fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(|error| format!("the node cannot read {}: {error}", path.display())),
    }
}

/// Returns the transaction that puts `rules` in the place of the `loaded` ones.
fn script(config: &NodeConfig, rules: HostRules, loaded: LoadedRules) -> Result<Vec<u8>, String> {
    // The deletion fails if the operator has just stopped the firewall, which then stays off.
    let mut text = format!("delete table inet {TABLE}\n");
    if loaded == LoadedRules::Lost {
        text.insert_str(0, &format!("add table inet {TABLE}\n"));
    }

    text += &rules.sparing_ssh().table();
    let mut script = text.into_bytes();
    script.extend(additions(config)?);
    script.push(b'\n');
    Ok(script)
}

/// Replaces the table in one transaction. After an error, the former rules stay.
async fn replace(config: &NodeConfig, rules: HostRules, loaded: LoadedRules) -> Result<(), String> {
    nft(&[], &script(config, rules, loaded)?).await?;
    tracing::info!(found = ?loaded, "firewall rules replaced");
    Ok(())
}

/// Runs a script. The error is one line.
async fn nft(options: &[&str], script: &[u8]) -> Result<(), String> {
    let output = timeout(NFT_TIMEOUT, run_nft(options, script)).await;
    let output = output.map_err(|_| "nft does not finish".to_owned())?;
    let output = output.map_err(|error| format!("cannot run nft: {error}"))?;
    if output.status.success() {
        return Ok(());
    }

    // nft prints the place, the error, and then the faulty line. The place is one in `script`.
    let errors = String::from_utf8_lossy(&output.stderr);
    let error = errors.split_once("Error: ").map_or(&*errors, |it| it.1);
    let lines: Vec<_> = error.lines().take(2).map(str::trim).collect();
    Err(format!("nft: {}", lines.join(": ")))
}

async fn run_nft(options: &[&str], script: &[u8]) -> io::Result<std::process::Output> {
    let mut child = Command::new("nft")
        .args(options)
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // If nft does not read the script, its output tells why.
        input.write_all(script).await.ok();
    }
    child.wait_with_output().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_managed_rules_of_this_node_are_replaced() {
        let label = |host, content, is_managed| RulesLabel {
            host,
            content,
            carried: None,
            is_managed,
        };
        let wanted = label(1, 1, true);

        for (loaded, expected) in [
            (label(1, 1, false), LoadedRules::Current),
            (label(1, 2, true), LoadedRules::Outdated),
            (label(1, 2, false), LoadedRules::OutdatedManual),
            (label(2, 2, true), LoadedRules::Absent),
        ] {
            let comments = ["the operator's own".to_owned(), loaded.to_string()];
            assert_eq!(LoadedRules::of(&comments, wanted), expected);
        }
        assert_eq!(LoadedRules::of(&[], wanted), LoadedRules::Absent);
        assert_eq!(
            LoadedRules::of(&[String::new()], wanted),
            LoadedRules::OutdatedManual
        );
    }
}
