//! Automatic HTTPS on a node. The leader appoints the issuer, the issuer orders, and every serving
//! node keeps the keys.

mod api;
mod keys;
mod link;

use crate::tasks::proposer;
use crate::tasks::shared::NodeShared;
use crate::tasks::task_set::TaskSet;
use keys::{CHECK_INTERVAL, serving_nodes};
use link::NodeLink;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::{sleep, timeout};
use twinsite_acme::CertificateIssuer;
use twinsite_cluster_tasks::{NodeRuntime, record_task_progress};
use twinsite_consensus::TokioRuntime;
use twinsite_model::acme::{AcmeCommand, HostNames, choose_issuer};
use twinsite_model::spec::AcmeSpec;
use twinsite_model::{Command, Event};

pub(in crate::tasks) fn start(shared: &Arc<NodeShared>, tasks: &mut TaskSet) {
    tasks.vital(
        "the appointment of the certificate issuer",
        appoint_issuer(Arc::clone(shared)),
    );
    if shared.proxy.is_some() {
        tasks.vital("the certificate issuer", issue(Arc::clone(shared)));
        tasks.vital(
            "the replication of private keys",
            keys::replicate(Arc::clone(shared)),
        );
    }
}

/// Logs the events of automatic HTTPS.
pub(crate) fn report(events: &[Event]) {
    for event in events {
        match event {
            Event::CertificateIssued {
                hosts,
                serial,
                expires,
            } => {
                tracing::info!(%hosts, serial, %expires, "certificate issued");
            }
            Event::CertificateOrderFailed { hosts, error } => {
                tracing::warn!(%hosts, error, "certificate order failed");
            }
            _ => {}
        }
    }
}

/// While this node leads, keeps a reachable serving node appointed as the issuer.
async fn appoint_issuer(shared: Arc<NodeShared>) {
    loop {
        record_task_progress();
        TokioRuntime::next_round(CHECK_INTERVAL).await;
        let state = shared.node.raft.state();
        let is_in_use = state.spec.as_ref().is_some_and(|spec| spec.acme.is_some());
        if !is_in_use || !shared.node.raft.status().borrow().is_leader {
            continue;
        }

        let reachable: Vec<_> = serving_nodes(&state)
            .intersection(&shared.node.reachable_nodes())
            .copied()
            .collect();
        if let Some(node) = choose_issuer(&state.acme, &reachable)
            && Some(node) != state.acme.issuer
        {
            let command = Command::Acme(AcmeCommand::AppointIssuer { node });
            if let Ok(Ok(_)) = timeout(4 * CHECK_INTERVAL, proposer::commit(&shared, command)).await
            {
                tracing::info!(%node, "certificate issuer appointed");
            }
        }
    }
}

/// Returns the issuer's work, if this node is the issuer.
fn assignment(shared: &NodeShared) -> Option<(AcmeSpec, BTreeSet<HostNames>)> {
    let state = shared.node.raft.state();
    if state.acme.issuer != Some(shared.node.me) {
        return None;
    }

    let spec = state.spec.as_ref()?;
    Some((spec.acme.clone()?, spec.acme_certificates()))
}

/// Runs the issuer while this node is appointed, and restarts it when its settings change.
async fn issue(shared: Arc<NodeShared>) {
    loop {
        let current = assignment(&shared);
        let changed = async {
            while assignment(&shared) == current {
                record_task_progress();
                sleep(CHECK_INTERVAL).await;
            }
        };
        let Some((acme, certificates)) = current.clone() else {
            changed.await;
            continue;
        };

        let issuer =
            CertificateIssuer::new(Arc::new(NodeLink(Arc::clone(&shared))), acme, certificates);
        tokio::select! {
            () = changed => {}
            () = issuer.run() => {}
        }
    }
}
