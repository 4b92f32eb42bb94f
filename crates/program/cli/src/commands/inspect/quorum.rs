//! Queries a cluster that may have lost its quorum, falling back to the node with the newest state.

use crate::commands::connect::is_out_of_reach;
use crate::error::{CliError, Exit};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::sleep;
use twinsite_api::view::{ClusterView, NodeView};
use twinsite_api::{ApiError, Client, ErrorReason, v1};

/// Time after which a pending query triggers a survey of the nodes' local states.
const DOUBT_AFTER: Duration = Duration::from_secs(1);

/// Local states of all nodes that answer.
pub(crate) struct NodeSurvey {
    /// The address of the node with the newest state.
    newest: SocketAddr,
    pub views: Vec<NodeView>,
}

impl NodeSurvey {
    /// Queries all nodes concurrently.
    pub(crate) async fn take(client: &Client) -> Result<Self, CliError> {
        let mut silent = Vec::new();
        let mut answers = Vec::new();
        for (address, answer) in client.local_states().await {
            match answer {
                Ok(answer) => answers.push((address, answer)),
                Err(error) => silent.push(format!("{address}: {error}")),
            }
        }
        Self::of(answers)
            .ok_or_else(|| CliError::Unreachable(format!("no node answers; {}", silent.join("; "))))
    }

    pub(super) fn of(answers: Vec<(SocketAddr, v1::GetStateResponse)>) -> Option<Self> {
        let (addresses, views): (Vec<_>, Vec<NodeView>) =
            answers.into_iter().map(|(at, it)| (at, it.into())).unzip();
        let (newest, _) = addresses
            .into_iter()
            .zip(&views)
            .max_by_key(|(_, view)| view.recency())?;
        Some(Self { newest, views })
    }

    /// Whether any node knows of a quorum.
    pub(crate) fn has_quorum(&self) -> bool {
        self.views.iter().any(|view| view.response.has_quorum)
    }

    /// Returns a notice with the age of the data, the known causes, the missing voters and the
    /// remedy, one line each.
    pub(crate) fn notice(&self) -> String {
        self.notice_with(true)
    }

    /// Returns the notice for a screen that shows the nodes' problems, which have the missing
    /// voters and the remedy.
    pub(super) fn notice_below_problems(&self) -> String {
        self.notice_with(ClusterView::of(&self.views).is_none_or(|view| view.problems().is_empty()))
    }

    fn notice_with(&self, has_remedy: bool) -> String {
        let Some(view) = ClusterView::of(&self.views) else {
            return "NO QUORUM".to_owned();
        };

        let answer = view.newest;
        let node = answer
            .health
            .as_ref()
            .map_or("", |health| &health.node_name);
        let age = answer.quorum_age_ms.map_or_else(
            || "of unknown age".to_owned(),
            |age| format!("{:.1} s old", age as f64 / 1e3),
        );

        let problem = if self.has_quorum() {
            "the leader is unreachable from here"
        } else {
            "NO QUORUM"
        };

        let mut lines = vec![format!(
            "{problem}: showing the local state of {node}, {age}"
        )];
        for health in &view.healths {
            lines.extend(
                health
                    .diagnosis
                    .iter()
                    .map(|line| format!("  cause      {}: {line}", health.node_name)),
            );
        }

        let all = view.voters().count();
        let missing = view.missing_voters();
        if self.views.iter().all(|view| view.response.revision == 0) && all == 0 {
            lines.push(
                "  to do      no node that answers has joined a cluster: start a majority of \
                 the voters; a new cluster needs `bootstrap = true` in the node.toml of one of \
                 them; if the cluster has run before, start a host with data and run `twinsite \
                 members replace`, or run `twinsite restore` if all data is lost"
                    .to_owned(),
            );
        } else if has_remedy && !self.has_quorum() && !missing.is_empty() {
            let needed = all / 2 + 1;
            let there = all - missing.len();
            let rest = if there >= needed {
                format!("the other {there} voters respond, but have no leader")
            } else {
                format!("{there} of {all} voters are up, and {needed} are needed")
            };
            lines.push(format!("  missing    {}: {rest}", missing.join(" ")));
            lines.push(
                "  to do      start the missing nodes (`systemctl start twinsite-node`), or \
                 repair their network; only if they are permanently lost, run `twinsite recover` \
                 on a surviving node"
                    .to_owned(),
            );
        }

        lines.join("\n")
    }
}

/// Queries the cluster. Without a quorum it reads one node's local state, and reports that on
/// standard error.
pub(crate) async fn read<T>(
    client: &Client,
    question: impl AsyncFn(&Client) -> Result<T, ApiError>,
) -> Result<(T, Exit), CliError> {
    let survey = match ask(client, &question).await {
        Ok(Ok(answer)) => return Ok((answer, Exit::Done)),
        Ok(Err(error)) if !is_out_of_reach(&error) => return Err(error.into()),
        Ok(Err(_)) => NodeSurvey::take(client).await?,
        Err(survey) => survey,
    };
    let Some(local) = client.local(survey.newest) else {
        return Err(ApiError::new(ErrorReason::NoQuorum, survey.notice()).into());
    };

    let answer = question(&local).await.map_err(|error| match error.reason {
        // Some questions need a leader in any case.
        ErrorReason::NotLeader | ErrorReason::NoQuorum => {
            ApiError::new(ErrorReason::NoQuorum, survey.notice().replace("\n  ", "; "))
        }
        _ => error,
    })?;
    anstream::eprintln!("{}", survey.notice());

    Ok((
        answer,
        if survey.has_quorum() {
            Exit::Done
        } else {
            Exit::NoQuorum
        },
    ))
}

/// Returns the cluster's answer, or the nodes' local states if every node that answers reports no
/// quorum.
pub(crate) async fn ask<T>(
    client: &Client,
    question: impl AsyncFn(&Client) -> Result<T, ApiError>,
) -> Result<Result<T, ApiError>, NodeSurvey> {
    tokio::select! {
        biased;
        answer = question(client) => Ok(answer),
        survey = wait_for_quorum_loss(client) => Err(survey),
    }
}

/// Completes when no node reports a quorum.
async fn wait_for_quorum_loss(client: &Client) -> NodeSurvey {
    loop {
        sleep(DOUBT_AFTER).await;
        if let Ok(survey) = NodeSurvey::take(client).await
            && !survey.has_quorum()
        {
            return survey;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(
        node: u64,
        hears: &[u64],
        revision: u64,
        has_quorum: bool,
    ) -> (SocketAddr, v1::GetStateResponse) {
        let member = |id: u64| v1::Member {
            id,
            name: format!("node-{id}"),
            votes: id < 6,
            ..v1::Member::default()
        };
        let health = v1::ClusterHealth {
            node,
            node_name: format!("node-{node}"),
            hears: hears.to_vec(),
            members: (1..=6).map(member).collect(),
            ..v1::ClusterHealth::default()
        };

        let response = v1::GetStateResponse {
            revision,
            has_quorum,
            quorum_age_ms: Some(12_300),
            health: Some(health),
            state: Some(v1::State::default()),
            ..v1::GetStateResponse::default()
        };
        (
            SocketAddr::from(([127, 0, 0, 1], 7_000 + node as u16)),
            response,
        )
    }

    #[test]
    fn without_a_quorum_the_missing_voters_are_named() {
        // Node 3 does not answer here, but it answers node 2.
        let survey = NodeSurvey::of(vec![
            answer(1, &[2], 7, false),
            answer(2, &[1, 3, 6], 9, false),
        ])
        .unwrap();
        let view = ClusterView::of(&survey.views).unwrap();
        assert_eq!(view.newest.revision, 9);
        assert_eq!(view.missing_voters(), ["node-4", "node-5"]);

        let survey = NodeSurvey::of(vec![answer(1, &[2], 7, false)]).unwrap();
        let notice = survey.notice();
        let lines: Vec<_> = notice.lines().collect();
        assert_eq!(
            lines[0],
            "NO QUORUM: showing the local state of node-1, 12.3 s old"
        );
        assert!(
            lines[1].contains("node-3 node-4 node-5: 2 of 5 voters are up, and 3 are needed"),
            "{notice}"
        );
        assert!(NodeSurvey::of(Vec::new()).is_none());
    }

    #[test]
    fn a_cluster_that_is_not_founded_names_its_remedy() {
        let mut empty = answer(2, &[], 0, false);
        empty.1.health.as_mut().unwrap().members.clear();
        let notice = NodeSurvey::of(vec![empty]).unwrap().notice();
        assert!(
            notice.contains("`bootstrap = true`") && !notice.contains("recover"),
            "{notice}"
        );
    }

    #[test]
    fn without_a_quorum_each_diagnosis_is_shown() {
        let mut older = answer(1, &[2], 7, false);
        older
            .1
            .health
            .as_mut()
            .unwrap()
            .diagnosis
            .push("the clock is wrong".to_owned());

        let notice = NodeSurvey::of(vec![older, answer(2, &[1], 9, false)])
            .unwrap()
            .notice();
        assert_eq!(
            notice.lines().nth(1),
            Some("  cause      node-1: the clock is wrong"),
            "{notice}"
        );
    }

    #[test]
    fn an_unreachable_leader_is_not_a_lost_quorum() {
        let survey =
            NodeSurvey::of(vec![answer(1, &[], 9, false), answer(2, &[1, 3], 7, true)]).unwrap();
        let notice = survey.notice();
        assert!(
            notice.starts_with(
                "the leader is unreachable from here: showing the local state of node-2"
            ),
            "{notice}"
        );
    }
}
