//! The loop of the node that orders certificates. It handles one certificate at a time, the most urgent first.

use crate::authority::Authority;
use crate::cluster::{ClusterLink, CommitRefusal};
use crate::error::OrderError;
use crate::order::Attempt;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_model::acme::{AcmeCommand, HostNames, IssuedCertificate};
use twinsite_model::spec::AcmeSpec;

/// Interval between checks of the schedule.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Longest interval between two reviews of a certificate (RFC 9773 section 4.3).
const REVIEW_INTERVAL_MAX: Duration = Duration::from_hours(6);

/// Orders and renews the certificates of one specification.
pub struct CertificateIssuer {
    cluster: Arc<dyn ClusterLink>,
    acme: AcmeSpec,
    certificates: BTreeSet<HostNames>,
    /// The time of each certificate's next review, with the serial number that it applies to.
    reviews: BTreeMap<HostNames, (String, Instant)>,
}

impl CertificateIssuer {
    /// Creates the issuer.
    pub fn new(cluster: Arc<dyn ClusterLink>, acme: AcmeSpec, certificates: BTreeSet<HostNames>) -> Self {
        Self { cluster, acme, certificates, reviews: BTreeMap::new() }
    }

    /// Runs until it is dropped. That is safe at any point, because a successor continues from the committed records.
    pub fn run(mut self) -> BoxFuture<'static, ()> {
        async move {
            self.cluster.catch_up().await;
            loop {
                if let Err(refusal) = self.step().await {
                    tracing::debug!(%refusal, "certificate record changed; reading it again");
                    self.cluster.catch_up().await;
                }
                sleep(CHECK_INTERVAL).await;
            }
        }
        .boxed()
    }

    /// Does the most urgent piece of work.
    pub(crate) async fn step(&mut self) -> Result<(), CommitRefusal> {
        let (state, empty) = (self.cluster.state(), Arc::default());
        let record = |hosts| state.acme.certificates.get(hosts).unwrap_or(&empty);
        let plans = self.certificates.iter().map(|hosts| (hosts, record(hosts).plan(&self.acme, hosts)));
        let due = plans.filter(|(_, plan)| plan.at <= self.cluster.now()).min_by_key(|(_, plan)| plan.at);
        let attempt = |hosts| Attempt {
            cluster: &*self.cluster,
            acme: &self.acme,
            hosts,
            record: state.managed_certificate(hosts),
        };
        if let Some((hosts, plan)) = due {
            let mut attempt = attempt(hosts);
            return match attempt.run(&plan).await {
                Ok(()) => Ok(()),
                Err(error) => record_failure(attempt, &plan.authority.directory, error).await,
            };
        }
        let unreviewed = self.certificates.iter().find_map(|hosts| {
            let current = record(hosts).current.as_ref()?;
            let is_recent =
                |(serial, at): &(String, Instant)| *serial == current.serial && Instant::now() < *at;
            (!self.reviews.get(hosts).is_some_and(is_recent)).then_some((hosts, current))
        });
        if let Some((hosts, current)) = unreviewed {
            let delay = review(attempt(hosts), current).await?;
            let delay = delay.min(REVIEW_INTERVAL_MAX).max(self.acme.retry_delay.0);
            self.reviews.insert(hosts.clone(), (current.serial.clone(), Instant::now() + delay));
        }
        Ok(())
    }
}

async fn record_failure(
    mut attempt: Attempt<'_>,
    authority: &str,
    error: OrderError,
) -> Result<(), CommitRefusal> {
    let (cluster, text) = (attempt.cluster, error.to_string());
    let mut node = None;
    match error {
        OrderError::Superseded(refusal) => return Err(refusal),
        OrderError::Local(_) => node = Some(cluster.me()),
        OrderError::Temporary(_) => {}
        OrderError::RateLimited(_, pause) => {
            attempt.record.rate_limits.insert(authority.to_owned(), cluster.now().plus(pause));
        }
        OrderError::Rejected(_) => attempt.end_order().await,
        OrderError::AccountRejected(_) => {
            let authority = authority.to_owned();
            cluster
                .commit(AcmeCommand::SetAccount { issuer: cluster.me(), authority, account: None })
                .await?;
            attempt.end_order().await;
        }
    }
    attempt.record.fail(attempt.acme, &text, node, cluster.now());
    attempt.commit().await
}

/// Checks that a certificate's key still exists, and follows the authority's renewal window. Returns the delay
/// until the next review.
async fn review(mut attempt: Attempt<'_>, current: &IssuedCertificate) -> Result<Duration, CommitRefusal> {
    let (cluster, acme) = (attempt.cluster, attempt.acme);
    let is_key_lost = cluster.find_key(&current.key, acme.retry_delay.0).await.is_none();
    if std::mem::replace(&mut attempt.record.is_key_lost, is_key_lost) != is_key_lost {
        attempt.commit().await?;
    }
    let authorities = acme.authorities();
    let own = authorities.iter().find(|authority| current.authority.as_ref() == Some(&authority.directory));
    let Some(own) = own.filter(|_| !is_key_lost) else { return Ok(REVIEW_INTERVAL_MAX) };
    match async { Authority::connect(cluster, acme, own).await?.renewal_window(current).await }.await {
        Ok(Some((window, delay))) => {
            let before = attempt.record.window;
            attempt.record.follow_window(window, fastrand::u64(..));
            if attempt.record.window != before {
                attempt.commit().await?;
            }
            Ok(delay)
        }
        Ok(None) => Ok(REVIEW_INTERVAL_MAX),
        Err(OrderError::Superseded(refusal)) => Err(refusal),
        Err(OrderError::RateLimited(_, pause)) => Ok(pause),
        Err(error) => {
            tracing::info!(hosts = %attempt.hosts, %error, "renewal information is unavailable; keeping the schedule");
            Ok(acme.retry_delay.0.saturating_mul(8))
        }
    }
}
