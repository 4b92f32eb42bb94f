//! `status`: prints the cluster's state, most important facts first. It also works without a
//! quorum.

use super::encryption_text::EncryptionStatus;
use super::problem_text;
use super::quorum::{NodeSurvey, ask};
use super::spare_text;
use super::upstream_text::{announcement, upstream_json, upstreams_text};
use crate::commands::administer::certificates::expiry_warnings;
use crate::commands::arguments::StatusArguments;
use crate::commands::connect::{connect, is_out_of_reach};
use crate::commands::drill::live_text;
use crate::error::{CliError, Exit};
use crate::{format, output};
use serde_json::{Value, json};
use std::time::Duration;
use twinsite_api::view::{ClusterView, NodeView};
use twinsite_api::{Client, WatchMessage, v1};

/// Debounce interval: changes within this time cause one redraw.
const SETTLE: Duration = Duration::from_millis(100);

/// The note for an address that no node probes through a router.
pub(crate) const SEGMENT_ONLY: &str = "no node probes it from beyond the router, so a fault \
     there can stay unseen; put the witness there, or set the floating IP's `probe_target`";

/// `twinsite status`.
pub(crate) async fn run(arguments: &StatusArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let exit = show(&client, arguments).await?;
    if !arguments.watch {
        return Ok(exit);
    }

    let mut changes = client.watch(None).await?;
    let mut had_quorum = exit == Exit::Done;
    while let Some(message) = changes.recv().await {
        let has_quorum = message != WatchMessage::NoQuorum;
        let is_same = std::mem::replace(&mut had_quorum, has_quorum) == has_quorum;
        if is_same && matches!(message, WatchMessage::Bookmark(_) | WatchMessage::NoQuorum) {
            continue;
        }
        tokio::time::sleep(SETTLE).await;
        while changes.try_recv().is_ok() {}
        output::line("")?;
        show(&client, arguments).await?;
    }

    Ok(exit)
}

async fn show(client: &Client, arguments: &StatusArguments) -> Result<Exit, CliError> {
    let (mut views, notice) = fetch_views(client, arguments.local).await?;
    let mut certificates = Vec::new();
    let mut hosts = Vec::new();
    let mut open_ports = Vec::new();
    let mut notes = Vec::new();
    let mut encryption = EncryptionStatus::default();

    let mut bootstrap = None;
    if notice.is_none()
        && let Some(view) = views
            .iter_mut()
            .max_by_key(|view| (view.leads(), view.recency()))
        && view.response.has_quorum
    {
        let checks = client.check_hosts(v1::CheckHostsRequest::default(), Duration::ZERO);
        let (warnings, checks) = tokio::join!(
            expiry_warnings(client, arguments.client.client.as_deref()),
            checks
        );

        // The checks only add warnings, so their failure hides no status.
        let checks = checks.unwrap_or_default();

        // A demo ends with its only machine.
        let mut members = view
            .response
            .health
            .iter()
            .flat_map(|health| &health.members);
        let is_demo = members.all(|member| member.address.starts_with("127."));
        bootstrap = if is_demo {
            None
        } else {
            checks.bootstrap_warning()
        };
        encryption = EncryptionStatus::of(&checks);
        certificates = warnings;
        hosts = checks.differences;
        open_ports = checks.open_ports;
        notes = checks.notes;

        for ip in view
            .response
            .state
            .iter()
            .flat_map(|state| &state.floating_ips)
        {
            // The explanation is optional, so it is omitted during a leader change.
            view.explanations
                .extend(client.explain(Some(&ip.name)).await.ok());
        }
    }

    let screen = StatusScreen::of(&views, notice)
        .ok_or_else(|| CliError::Unreachable("no node has sent its state; try again".to_owned()))?;
    let screen = StatusScreen {
        certificates,
        hosts,
        open_ports,
        notes,
        encryption,
        bootstrap,
        ..screen
    };
    if arguments.client.json {
        output::json(&screen.json())?;
    } else {
        output::escaped(&screen.text())?;
    }

    Ok(if screen.view.newest.has_quorum {
        Exit::Done
    } else {
        Exit::NoQuorum
    })
}

/// Returns the cluster's response. Without one, it returns the nodes' local states and a notice
/// about them.
async fn fetch_views(
    client: &Client,
    local: bool,
) -> Result<(Vec<NodeView>, Option<String>), CliError> {
    let agreed = if local {
        None
    } else {
        Some(ask(client, async |client| client.state().await).await)
    };
    let survey = match agreed {
        Some(Ok(Ok(response))) => return Ok((vec![response.into()], None)),
        Some(Ok(Err(error))) if !is_out_of_reach(&error) => return Err(error.into()),
        Some(Err(survey)) => survey,
        Some(Ok(Err(_))) | None => NodeSurvey::take(client).await?,
    };
    let notice = (!local || !survey.has_quorum()).then(|| survey.notice_below_problems());
    Ok((survey.views, notice))
}

/// The data that `status` prints.
pub(super) struct StatusScreen<'a> {
    view: ClusterView<'a>,
    state: &'a v1::State,
    health: &'a v1::ClusterHealth,
    /// The reason why the view is one node's local state.
    notice: Option<String>,
    /// Warnings about certificates that expire soon.
    certificates: Vec<String>,
    /// Differences between the hosts.
    hosts: Vec<String>,
    /// The internal ports that twinsite's firewall does not close.
    open_ports: Vec<String>,
    /// Facts that are no faults, such as that a faster profile fits.
    notes: Vec<String>,
    encryption: EncryptionStatus,
    /// The warning about hosts that may still found a cluster.
    bootstrap: Option<String>,
}

impl<'a> StatusScreen<'a> {
    pub(super) fn of(views: &'a [NodeView], notice: Option<String>) -> Option<Self> {
        let view = ClusterView::of(views)?;
        Some(Self {
            state: view.state,
            health: view.health()?,
            view,
            notice,
            certificates: Vec::new(),
            hosts: Vec::new(),
            open_ports: Vec::new(),
            notes: Vec::new(),
            encryption: EncryptionStatus::default(),
            bootstrap: None,
        })
    }

    fn json(&self) -> Value {
        json!({
            "cluster": self.state.cluster,
            "headline": self.health.headline.as_ref().map(|headline| json!({
                "severity": headline.severity().name(),
                "text": headline.text,
            })),
            "alarms": self.health.alarms.iter().map(|alarm| json!({
                "name": alarm.name,
                "severity": alarm.severity().name(),
                "title": alarm.title,
            })).collect::<Vec<_>>(),
            "problems": self.health.problems.iter()
                .map(problem_text::problem_json)
                .collect::<Vec<_>>(),
            "outages": self.state.outages.iter()
                .map(super::events::outage_json)
                .collect::<Vec<_>>(),
            "trial": self.state.trial.as_ref().map(problem_text::trial_json),
            "revision": self.view.newest.revision,
            "generation": self.state.generation,
            "leader": (!self.health.leader_name.is_empty()).then_some(&self.health.leader_name),
            "term": self.health.term,
            "quorum": self.view.newest.has_quorum,
            "age_ms": self.view.newest.quorum_age_ms,
            "answered_by": self.health.node_name,
            "missing": self.notice.as_ref().map(|_| self.view.missing_voters()).unwrap_or_default(),
            "tolerated_failures": self.health.tolerated_failures,
            "paused_until_ms": self.state.pause.as_ref().map(|pause| pause.until_ms),
            "format_held_until_ms": self.health.format_held_until_ms,
            "certificates_due": self.certificates,
            "host_differences": self.hosts,
            "open_ports": self.open_ports,
            "notes": self.notes,
            "encryption": self.encryption.json(),
            "application_moves": self.state.application_moves.iter()
                .map(|made| json!({ "at_ms": made.at_ms, "to": made.to, "why": made.why }))
                .collect::<Vec<_>>(),
            "application_site": Some(&self.state.application_site).filter(|site| !site.is_empty()),
            "drill": self.state.drill.as_ref().map(live_text::drill_json),
            "redis": self.state.redis.as_ref().map(crate::commands::operate::redis::redis_json),
            "last_drill": self.state.last_drill.as_ref().map(live_text::drill_json),
            "floating_ips": self.state.floating_ips.iter()
                .map(|ip| self.ip_json(ip))
                .collect::<Vec<_>>(),
            "nodes": self.state.nodes.iter().map(|node| self.node_json(node)).collect::<Vec<_>>(),
            "upstreams": self.state.upstreams.iter().map(upstream_json).collect::<Vec<_>>(),
        })
    }

    fn ip_json(&self, ip: &v1::FloatingIpState) -> Value {
        let truth = self.truth(&ip.name);
        let forecast = self.view.forecast(&ip.name);

        json!({
            "name": ip.name,
            "address": ip.address,
            "records": ip.records,
            "ports": ip.ports,
            "joins": (!ip.joins.is_empty()).then_some(&ip.joins),
            "fixed": ip.fixed,
            "closure": ip.closure.as_ref().map(|closure| json!({
                "since_ms": closure.since_ms,
                "why": closure.why,
                "manual": closure.manual,
            })),
            "availability": ip.availability.as_ref().map(problem_text::availability_json),
            "owner": ip.owner.as_ref().map(|owner| json!({
                "node": owner.node_name,
                "site": owner.site,
                "token": format::token(owner.token.as_ref()),
                "since_ms": owner.since_ms,
            })),
            "held_by": truth.held_by.iter().map(|holder| json!({
                "node": holder.node_name,
                "token": format::token(holder.token.as_ref()),
            })).collect::<Vec<_>>(),
            "outside": truth.outside.iter().map(|probe| json!({
                "asked_by": probe.asked_by,
                "node": probe.node.map(|_| &probe.node_name),
                "token": probe.token.as_ref().map(|token| format::token(Some(token))),
                "silent": (!probe.silent.is_empty()).then_some(&probe.silent),
                "beyond_router": probe.beyond_router,
                "lossy": probe.lossy,
            })).collect::<Vec<_>>(),
            "segment_only": truth.segment_only,
            "untested": truth.untested,
            "spare": ip.spare.as_ref().map(|it| spare_text::json(it, &truth.rehearsal_obstacle)),
            "provider": truth.provider.iter().map(provider_json).collect::<Vec<_>>(),
            "unable": truth.unable.iter().map(|unable| json!({
                "node": unable.node_name,
                "why": unable.why,
            })).collect::<Vec<_>>(),
            "pending": self.view.pending(&ip.name),
            "stranger": (!truth.stranger.is_empty()).then_some(&truth.stranger),
            "media": truth.media.iter().map(|probe| json!({
                "asked_by": probe.asked_by,
                "reached": probe.reached,
                "lost": probe.lost.iter().map(|lost| &lost.upstream).collect::<Vec<_>>(),
            })).collect::<Vec<_>>(),
            "agree": self.view.disagreements(ip).is_empty(),
            "moving": ip.operation.as_ref().map(super::events::operation_json),
            "failover": forecast.and_then(|forecast| forecast.possible.map(|possible| json!({
                "possible": possible,
                "to": (!forecast.target_name.is_empty()).then_some(&forecast.target_name),
                "after_crash_ms": possible.then_some(forecast.after_crash_ms),
                "after_silence_ms": possible.then_some(forecast.after_silence_ms),
                "after_crash_moves": possible.then_some(forecast.after_crash_moves),
                "after_silence_moves": possible.then_some(forecast.after_silence_moves),
                "why_not": forecast.why_not,
            }))),
        })
    }

    fn node_json(&self, node: &v1::NodeState) -> Value {
        let member = self.view.member(node.id);
        json!({
            "id": node.id,
            "name": node.name,
            "site": node.site,
            "kind": node.kind,
            "version": node.version,
            "incarnation": node.incarnation,
            "votes": member.is_some_and(|member| member.votes),
            "leads": member.is_some_and(|member| member.leads),
            "heard": self.is_up(node.id),
            "carried_connections": member.and_then(|member| member.carried_connections),
        })
    }

    /// Whether a node is up, according to the leader or else to the surveyed nodes.
    fn is_up(&self, node: u64) -> Option<bool> {
        if self.notice.is_some() {
            Some(self.view.is_up(node))
        } else {
            self.view.member(node)?.heard
        }
    }

    fn truth(&self, ip: &str) -> v1::FloatingIpTruth {
        self.view.truth(ip).cloned().unwrap_or_default()
    }

    pub(super) fn text(&self) -> String {
        let mut text = problem_text::summary(self.health);
        text.extend(self.notice.iter().map(|notice| format!("{notice}\n")));
        let leader = if self.health.leader_name.is_empty() || !self.view.newest.has_quorum {
            "nobody"
        } else {
            &self.health.leader_name
        };

        let tolerates = if self.view.newest.has_quorum {
            self.health.tolerated_failures
        } else {
            None
        };
        let tolerates = tolerates.map_or_else(String::new, |count| match count {
            0 => "; TOLERATES NO FURTHER FAILURE".to_owned(),
            1 => "; tolerates 1 more failure".to_owned(),
            count => format!("; tolerates {count} more failures"),
        });
        let untested = self.health.truths.iter().map(|it| it.untested.len()).sum();
        let untested = match untested {
            0_usize => String::new(),
            1 => "; 1 part is untested".to_owned(),
            count => format!("; {count} parts are untested"),
        };
        text.push_str(&format!(
            "cluster {}, revision {}; {leader} leads{tolerates}{untested}\n",
            self.state.cluster, self.view.newest.revision
        ));

        for line in self.hosts.iter().chain(&self.bootstrap) {
            text.push_str(&format!(
                "  HOST       {}\n",
                twinsite_diagnostics::one_line(line)
            ));
        }

        for line in &self.open_ports {
            let line = twinsite_diagnostics::one_line(line);
            text.push_str(&format!("  open       {line}\n"));
        }

        text.push_str(&self.encryption.text());
        for line in &self.notes {
            let line = twinsite_diagnostics::one_line(line);
            text.push_str(&format!("  note       {line}\n"));
        }
        for line in &self.certificates {
            text.push_str(&format!("{line}\n"));
        }
        for ip in &self.state.floating_ips {
            text.push('\n');
            text.push_str(&self.ip_text(ip));
        }
        for node in &self.state.nodes {
            let carried = self.view.carried(node.id).map(twinsite_api::view::carrying);
            text.extend(carried.map(|carried| format!("  kept       {} {carried}\n", node.name)));
        }
        for difference in self.misannounced() {
            text.push_str(&format!("  DIFFERS    {difference}\n"));
        }

        if !self.state.application_site.is_empty() {
            let site = &self.state.application_site;
            text.push_str(&format!("\napplication  runs at {site} only\n"));
        }

        if let Some(redis) = &self.state.redis {
            text.push_str(&format!(
                "\nredis  {}\n",
                crate::commands::operate::redis::summary(redis, &self.health.redis_problems)
            ));
        }

        if let Some(pause) = &self.state.pause {
            let until = format::time(pause.until_ms);
            text.push_str(&format!(
                "\nPAUSED until {until} by {}: {}\n",
                pause.by,
                twinsite_diagnostics::one_line(&pause.reason)
            ));
        }

        if let Some(trial) = self
            .state
            .trial
            .as_ref()
            .filter(|trial| trial.outcome() == v1::TrialOutcome::Unspecified)
        {
            text.push_str(&format!(
                "\nTRIAL of the change by {} until {}\n",
                trial.by,
                format::time(trial.until_ms)
            ));
            if trial.needs_confirmation {
                text.push_str(&format!(
                    "  The change is then undone, unless you run `twinsite spec confirm {}`.\n",
                    trial.revision
                ));
            }
        }

        if let Some(until) = self.health.format_held_until_ms {
            text.push_str(&format!(
                "\nUPGRADE can be undone until {}, because the cluster keeps format {}\n  \
                 `twinsite upgrade finish` ends that now.\n",
                format::time(until),
                self.state.format
            ));
        }

        if let Some(drill) = live_text::status_line(self.state) {
            text.push_str(&format!("\n{drill}\n"));
        }
        text.push('\n');
        text.push_str(&self.nodes_text());
        text.push_str("\n\n");
        text.push_str(&upstreams_text(self.state));
        text
    }

    /// Formats the owner according to each source, and any disagreements.
    fn ip_text(&self, ip: &v1::FloatingIpState) -> String {
        let truth = self.truth(&ip.name);
        let owner = ip.owner.as_ref().map_or_else(
            || "nobody".to_owned(),
            |owner| {
                let token = format::token(owner.token.as_ref());
                format!(
                    "{} at {} (token {token}, for {})",
                    owner.node_name,
                    owner.site,
                    format::ago(owner.since_ms)
                )
            },
        );

        let joins = if ip.joins.is_empty() {
            String::new()
        } else {
            format!(", second entrance to {}", ip.joins)
        };
        let address = twinsite_api::view::address_or_records(&ip.address, &ip.records);
        let mut text = format!("{} {address}{joins}\n  agreed     {owner}\n", ip.name);
        if let Some(closure) = &ip.closure {
            let why = twinsite_diagnostics::one_line(&closure.why);
            return text
                + &format!(
                    "  CLOSED     for {}: {why}\n",
                    format::ago(closure.since_ms)
                );
        }

        if let Some(site) = self.view.shared_site(ip) {
            text.push_str(&format!(
                "  SAME SITE  both entrances are at {site}, so its loss takes both; `twinsite \
                 switchover --return` separates them\n"
            ));
        }

        if let Some(outage) = self.view.running_outage(&ip.name) {
            text.push_str(&format!(
                "  DOWN       since {} ({})\n",
                format::time(outage.began_ms),
                format::ago(outage.began_ms)
            ));
        }

        let list = |items: Vec<String>, none: &str| {
            if items.is_empty() {
                none.to_owned()
            } else {
                items.join(", ")
            }
        };
        let unknown = if self.notice.is_some() || self.health.truths.is_empty() {
            "unknown to this node"
        } else {
            "nobody"
        };

        let held = truth.held_by.iter().map(|holder| {
            format!(
                "{} (token {})",
                holder.node_name,
                format::token(holder.token.as_ref())
            )
        });
        text.push_str(&format!("  kernel     {}\n", list(held.collect(), unknown)));

        let mut seen = std::collections::BTreeMap::<String, Vec<&str>>::new();
        for probe in &truth.outside {
            let what = if probe.node.is_some() {
                format!(
                    "{} (token {})",
                    probe.node_name,
                    format::token(probe.token.as_ref())
                )
            } else {
                probe.silent.clone()
            };
            seen.entry(what).or_default().push(&probe.asked_by);
        }

        let seen = seen
            .into_iter()
            .map(|(what, by)| format!("{what}, seen by {}", by.join(" ")));
        text.push_str(&format!("  outside    {}\n", list(seen.collect(), unknown)));
        if truth.segment_only {
            text.push_str(&format!("  note       {SEGMENT_ONLY}\n"));
        }
        text.push_str(&provider_text(&truth.provider, |line| {
            self.view.without_known_reason(line).to_owned()
        }));

        for unable in &truth.unable {
            let line = format!("{} could not serve it: {}", unable.node_name, unable.why);
            text.push_str(&format!(
                "  UNABLE     {}\n",
                self.view.without_known_reason(&line)
            ));
        }

        for untested in &truth.untested {
            let untested = twinsite_diagnostics::one_line(untested);
            text.push_str(&format!("  untested   {untested}\n"));
        }

        if let Some(spare) = &ip.spare {
            text.push_str(&spare_text::lines(spare, &truth.rehearsal_obstacle));
        }

        if let Some(pending) = self.view.pending(&ip.name) {
            text.push_str(&format!("  PENDING    {pending}\n"));
        }

        let mut announced = std::collections::BTreeMap::<(&str, &str), u32>::new();
        for upstream in self.state.upstreams.iter().filter(|upstream| !upstream.tcp) {
            *announced
                .entry((&upstream.site, &upstream.announced_ip))
                .or_default() += 1;
        }

        let announced = announced.into_iter().map(|((site, address), count)| {
            let address = if address.is_empty() {
                "unknown"
            } else {
                address
            };
            format!("{address} at {site} ({count})")
        });
        if !self.state.without_media && ip.joins.is_empty() {
            text.push_str(&format!(
                "  announced  {}\n",
                list(announced.collect(), "nothing")
            ));
        }

        let media = truth.media.iter().map(|probe| {
            let lost = probe
                .lost
                .iter()
                .map(|lost| format!("{}: {}", lost.upstream, lost.detail));
            let lost = std::iter::once(format!("{} reached", probe.reached))
                .chain(lost)
                .collect::<Vec<_>>();
            format!("{} from {}", lost.join(", "), probe.asked_by)
        });

        if !truth.media.is_empty() {
            text.push_str(&format!(
                "  media      {}\n",
                media.collect::<Vec<_>>().join("; ")
            ));
        }

        for difference in self.view.disagreements(ip) {
            text.push_str(&format!("  DIFFERS    {difference}\n"));
        }

        if !truth.stranger.is_empty() {
            text.push_str(&format!(
                "  CONFLICT   a host that is no node answers for it too, hardware address {}\n",
                truth.stranger
            ));
        }

        if let Some(operation) = &ip.operation {
            text.push_str(&format!(
                "  MOVING     {}\n",
                super::events::operation_text(operation)
            ));
        }

        if !ip.fixed
            && let Some(forecast) = self.view.forecast(&ip.name)
        {
            text.push_str(&if forecast.possible() {
                let to = &forecast.target_name;
                let site = self.site_suffix(forecast.target);
                format!(
                    "  failover   possible now, to {to}{site}: {}\n",
                    forecast.outages()
                )
            } else {
                format!(
                    "  FAILOVER   NOT POSSIBLE NOW: {}\n",
                    self.view.why_no_failover(forecast)
                )
            });
        }

        text
    }

    /// Returns ` at SITE` for a known node, or an empty string.
    fn site_suffix(&self, node: u64) -> String {
        let node = self.state.nodes.iter().find(|known| known.id == node);
        node.map_or_else(String::new, |node| format!(" at {}", node.site))
    }

    /// Lists the instances whose announced address differs from the one expected for the current
    /// owners.
    fn misannounced(&self) -> Vec<String> {
        let wrong = self.state.upstreams.iter().filter_map(|upstream| {
            let v1::UpstreamState {
                name, expected_ip, ..
            } = upstream;
            let announced = announcement(upstream);
            let differs =
                !announced.is_empty() && !expected_ip.is_empty() && announced != *expected_ip;
            differs
                .then(|| format!("{name} announces {announced}, and should announce {expected_ip}"))
        });
        wrong.collect()
    }

    fn nodes_text(&self) -> String {
        let mut table =
            output::table(&["NODE", "SITE", "KIND", "PART", "HEARD", "VERSION", "UP FOR"]);

        for node in &self.state.nodes {
            let member = self.view.member(node.id);
            let part = match member {
                Some(member) if member.leads => "leader",
                Some(member) if member.votes => "voter",
                Some(_) => "learner",
                None => "not a member",
            };
            let heard = match self.is_up(node.id) {
                Some(true) => "yes",
                Some(false) => "NO",
                None => "?",
            };

            let up = format::ago(node.since_ms);
            table.add_row([
                &*node.name,
                &node.site,
                &node.kind,
                part,
                heard,
                &node.version,
                &up,
            ]);
        }
        table.to_string()
    }
}

/// Formats the newest routing, and the nodes that failed to move the address. `shorten` omits a
/// known reason.
fn provider_text(sights: &[v1::ProviderSight], shorten: impl Fn(&str) -> String) -> String {
    let mut text = String::new();
    let known = sights
        .iter()
        .filter(|sight| sight.answered || sight.age_ms.is_some());
    if let Some(sight) = known.min_by_key(|sight| sight.age_ms) {
        let to = if sight.node.is_some() {
            &*sight.node_name
        } else {
            "no node"
        };
        let busy = if sight.busy { " (being changed)" } else { "" };
        let by = if sight.read_by.is_empty() {
            &sight.asked_by
        } else {
            &sight.read_by
        };

        let age = sight
            .age_ms
            .map(|age| format!(" {} s ago", age / 1_000))
            .unwrap_or_default();
        text.push_str(&format!(
            "  provider   routes it to {to}{busy}, seen by {by}{age}\n"
        ));
    }

    for sight in sights.iter().filter(|sight| !sight.trouble.is_empty()) {
        let line = format!("{} cannot move it: {}", sight.asked_by, sight.trouble);
        text.push_str(&format!("  PROVIDER   {}\n", shorten(&line)));
    }
    text
}

fn provider_json(sight: &v1::ProviderSight) -> Value {
    json!({
        "asked_by": sight.asked_by,
        "answered": sight.answered,
        "node": sight.node.map(|_| &sight.node_name),
        "busy": sight.busy,
        "read_by": (!sight.read_by.is_empty()).then_some(&sight.read_by),
        "age_ms": sight.age_ms,
        "trouble": (!sight.trouble.is_empty()).then_some(&sight.trouble),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::screens::{SampleCluster, assert_screen};
    use twinsite_api::v1::ProviderSight;

    fn screen(
        SampleCluster {
            state,
            health,
            explanation,
        }: SampleCluster,
    ) -> String {
        let revision = state.revision;
        let state = Some(state);
        let health = Some(health);
        let response = v1::GetStateResponse {
            revision,
            has_quorum: true,
            state,
            health,
            ..Default::default()
        };
        let views = [NodeView {
            explanations: vec![explanation],
            ..response.into()
        }];
        StatusScreen::of(&views, None).unwrap().text()
    }

    #[test]
    fn a_healthy_cluster_shows_its_owner_and_the_forecast() {
        assert_screen("status-healthy", &screen(SampleCluster::healthy()));
    }

    #[test]
    fn a_degraded_cluster_shows_each_problem() {
        assert_screen("status-degraded", &screen(SampleCluster::degraded()));
    }

    #[test]
    fn provider_lines_show_routing_and_errors() {
        let sight = |asked_by: &str, node: Option<u64>, failure: &str| ProviderSight {
            asked_by: asked_by.to_owned(),
            node,
            node_name: node.map(|node| format!("gra-{node}")).unwrap_or_default(),
            answered: failure.is_empty(),
            busy: false,
            trouble: failure.to_owned(),
            read_by: "wit-1".to_owned(),
            age_ms: node.map(|_| 12_345),
        };

        let all = [
            sight("gra-1", Some(1), ""),
            sight("wit-1", Some(1), ""),
            sight("sbg-1", None, "the key has ended"),
        ];
        assert_eq!(
            provider_text(&all, str::to_owned),
            "  provider   routes it to gra-1, seen by wit-1 12 s ago\n  PROVIDER   sbg-1 \
             cannot move it: the key has ended\n"
        );
        assert_eq!(provider_text(&[], str::to_owned), "");
    }
}
