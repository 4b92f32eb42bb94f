//! The loop of the node that orders certificates. It handles one certificate at a time, the most
//! urgent first.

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
use twinsite_model::State;
use twinsite_model::acme::{AcmeCommand, HostNames, IssuedCertificate, KeyId, stored_error};
use twinsite_model::spec::{AcmeSpec, AuthoritySpec};

/// Interval between checks of the schedule.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Longest interval between two reviews of a certificate (RFC 9773 section 4.3).
const REVIEW_INTERVAL_MAX: Duration = Duration::from_hours(6);
/// Multiple of `retry_delay` after which a failed review or check is repeated. No certificate waits
/// for them.
const REVIEW_RETRY_FACTOR: u32 = 8;

/// Orders and renews the certificates of one specification.
pub struct CertificateIssuer {
    cluster: Arc<dyn ClusterLink>,
    acme: AcmeSpec,
    certificates: BTreeSet<HostNames>,
    /// The time of each certificate's next review, with the serial number that it applies to.
    reviews: BTreeMap<HostNames, (String, Instant)>,
    /// The time of each authority's next check, by directory URL.
    checks: BTreeMap<String, Instant>,
    /// The exposed account keys for which a check has been scheduled.
    exposed_keys: BTreeSet<KeyId>,
}

impl CertificateIssuer {
    pub fn new(
        cluster: Arc<dyn ClusterLink>,
        acme: AcmeSpec,
        certificates: BTreeSet<HostNames>,
    ) -> Self {
        let (reviews, checks, exposed_keys) = Default::default();
        Self {
            cluster,
            acme,
            certificates,
            reviews,
            checks,
            exposed_keys,
        }
    }

    /// Runs until it is dropped. That is safe at any point, because a successor continues from the
    /// committed records.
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
        let state = self.cluster.state();
        let empty = Arc::default();
        for (directory, account) in state
            .acme
            .accounts
            .iter()
            .filter(|(_, account)| account.is_key_exposed)
        {
            if self.exposed_keys.insert(account.key.clone()) {
                self.checks.remove(directory);
            }
        }

        let record = |hosts| state.acme.certificates.get(hosts).unwrap_or(&empty);
        let plans = self
            .certificates
            .iter()
            .map(|hosts| (hosts, record(hosts).plan(&self.acme, hosts)));
        let due = plans
            .filter(|(_, plan)| plan.at <= self.cluster.now())
            .min_by_key(|(_, plan)| plan.at);

        // The order itself shows whether its authority works.
        let in_use = due.as_ref().map(|(_, plan)| &plan.authority);
        let is_unchecked =
            |it: &AuthoritySpec| Some(it) != in_use && self.is_check_due(&state, &it.directory);
        if let Some(authority) = self.acme.authorities().into_iter().find(is_unchecked) {
            let delay = check(&*self.cluster, &self.acme, &authority).await?;
            self.checks
                .insert(authority.directory, Instant::now() + delay);
            return Ok(());
        }

        let attempt = |hosts| Attempt {
            cluster: &*self.cluster,
            acme: &self.acme,
            hosts,
            record: state.managed_certificate(hosts),
        };

        if let Some((hosts, plan)) = due {
            let mut attempt = attempt(hosts);
            return match attempt.run(&plan).await {
                Ok(()) => {
                    record_authority_error(&*self.cluster, &plan.authority.directory, None).await
                }
                Err(error) => {
                    let had_account = state.acme.accounts.contains_key(&plan.authority.directory);
                    record_failure(attempt, &plan.authority.directory, had_account, error).await
                }
            };
        }

        let unreviewed = self.certificates.iter().find_map(|hosts| {
            let current = record(hosts).current.as_ref()?;
            let is_recent = |(serial, at): &(String, Instant)| {
                *serial == current.serial && Instant::now() < *at
            };
            (!self.reviews.get(hosts).is_some_and(is_recent)).then_some((hosts, current))
        });
        if let Some((hosts, current)) = unreviewed {
            let delay = review(attempt(hosts), current).await?;
            let delay = delay.min(REVIEW_INTERVAL_MAX).max(self.acme.retry_delay.0);
            self.reviews.insert(
                hosts.clone(),
                (current.serial.clone(), Instant::now() + delay),
            );
        }

        Ok(())
    }

    fn is_check_due(&self, state: &State, directory: &str) -> bool {
        let mut limits = state
            .acme
            .certificates
            .values()
            .filter_map(|it| it.rate_limits.get(directory));
        self.checks
            .get(directory)
            .is_none_or(|at| *at <= Instant::now())
            && limits.all(|until| *until <= self.cluster.now())
    }
}

/// Contacts an authority, and creates the account there before a certificate needs it: an unused
/// external account key may expire within days. It also replaces an exposed account key. Returns
/// the delay until the next check.
async fn check(
    cluster: &dyn ClusterLink,
    acme: &AcmeSpec,
    authority: &AuthoritySpec,
) -> Result<Duration, CommitRefusal> {
    let retry_delay = acme.retry_delay.0.saturating_mul(REVIEW_RETRY_FACTOR);
    let checked = async {
        Authority::connect(cluster, acme, authority)
            .await?
            .replace_exposed_key()
            .await
    };
    let (error, delay) = match checked.await {
        Ok(()) => (None, REVIEW_INTERVAL_MAX),
        Err(OrderError::Superseded(refusal)) => return Err(refusal),
        Err(OrderError::RateLimited(error, pause)) => (Some(error), pause.max(retry_delay)),
        Err(error) => (Some(error.to_string()), retry_delay),
    };

    if let Some(error) = &error {
        tracing::warn!(
            authority = authority.directory,
            error,
            "certificate authority is unusable"
        );
    }

    record_authority_error(
        cluster,
        &authority.directory,
        error.as_deref().map(stored_error),
    )
    .await?;
    Ok(delay)
}

async fn record_authority_error(
    cluster: &dyn ClusterLink,
    authority: &str,
    error: Option<String>,
) -> Result<(), CommitRefusal> {
    let state = cluster.state();
    if state.acme.authority_errors.get(authority) != error.as_ref() {
        let issuer = cluster.me();
        let authority = authority.to_owned();
        cluster
            .commit(AcmeCommand::SetAuthorityError {
                issuer,
                authority,
                error,
            })
            .await?;
    }
    Ok(())
}

async fn record_failure(
    mut attempt: Attempt<'_>,
    authority: &str,
    had_account: bool,
    error: OrderError,
) -> Result<(), CommitRefusal> {
    let cluster = attempt.cluster;
    let text = error.to_string();

    let mut node = None;
    match error {
        OrderError::Superseded(refusal) => return Err(refusal),
        OrderError::Local(_) => node = Some(cluster.me()),
        OrderError::Temporary(_) => {}
        OrderError::RateLimited(_, pause) => {
            attempt
                .record
                .rate_limits
                .insert(authority.to_owned(), cluster.now().plus(pause));
        }
        OrderError::Rejected(_) => attempt.end_order().await,
        OrderError::AccountRejected(_) => {
            let authority = authority.to_owned();
            cluster
                .commit(AcmeCommand::SetAccount {
                    issuer: cluster.me(),
                    authority,
                    account: None,
                })
                .await?;
            attempt.end_order().await;
            if had_account && attempt.record.failure.is_none() {
                // The order stays due, and the next attempt creates an account. After a failure,
                // that attempt waits as usual.
                return attempt.commit().await;
            }
        }
    }

    attempt
        .record
        .fail(attempt.acme, &text, node, cluster.now());
    attempt.commit().await
}

/// Checks that a certificate's key still exists, and follows the authority's renewal window.
/// Returns the delay until the next review.
async fn review(
    mut attempt: Attempt<'_>,
    current: &IssuedCertificate,
) -> Result<Duration, CommitRefusal> {
    let cluster = attempt.cluster;
    let acme = attempt.acme;
    let is_key_lost = cluster
        .find_key(&current.key, acme.retry_delay.0)
        .await
        .is_none();
    if std::mem::replace(&mut attempt.record.is_key_lost, is_key_lost) != is_key_lost {
        attempt.commit().await?;
    }

    let authorities = acme.authorities();
    let own = authorities
        .iter()
        .find(|authority| current.authority.as_ref() == Some(&authority.directory));
    if is_key_lost {
        return Ok(REVIEW_INTERVAL_MAX);
    }
    let Some(own) = own else {
        return Ok(REVIEW_INTERVAL_MAX);
    };

    match async {
        Authority::connect(cluster, acme, own)
            .await?
            .renewal_window(current)
            .await
    }
    .await
    {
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
            tracing::info!(
                hosts = %attempt.hosts,
                %error,
                "renewal information is unavailable; keeping the schedule"
            );
            Ok(acme.retry_delay.0.saturating_mul(REVIEW_RETRY_FACTOR))
        }
    }
}
