//! One attempt to get a certificate. It begins a new order, or continues the committed one.

use crate::authority::Authority;
use crate::chain::read_chain;
use crate::cluster::{ClusterLink, CommitRefusal, TxtChange, TxtRecord};
use crate::error::OrderError;
use crate::key::PrivateKey;
use crate::name_servers::NameServers;
use crate::remedy::{describe_with_remedy, failed_validation};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use instant_acme::{AuthorizationStatus, ChallengeStatus, ChallengeType, Order, OrderStatus};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_model::acme::{
    AcmeCommand, AcmeOrder, ChallengeResponse, HostNames, ManagedCertificate, OrderPlan,
};
use twinsite_model::spec::{AcmeSpec, ChallengeKind};

/// First and longest interval between two polls of an order.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(5)];
/// Time for the authority to validate or to issue. The order continues in the next attempt. Tests
/// wait for it in real time.
const POLL_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 180 });
/// Time after `dns_delay` in which the name servers must get the records. OVH's may need several
/// minutes.
const PROPAGATION_TIMEOUT: Duration = Duration::from_mins(5);
/// Longest wait for a certificate whose validity begins in the future, as it may by this host's
/// clock.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(2);

/// The record of one certificate, with the means to change it.
pub(crate) struct Attempt<'a> {
    pub(crate) cluster: &'a dyn ClusterLink,
    pub(crate) acme: &'a AcmeSpec,
    pub(crate) hosts: &'a HostNames,
    pub(crate) record: ManagedCertificate,
}

impl Attempt<'_> {
    /// Commits the record.
    pub(crate) async fn commit(&mut self) -> Result<(), CommitRefusal> {
        let issuer = self.cluster.me();
        let hosts = self.hosts.clone();
        let record = Arc::new(self.record.clone());
        self.record.revision = self
            .cluster
            .commit(AcmeCommand::Update {
                issuer,
                hosts,
                record,
            })
            .await?;
        Ok(())
    }

    /// Drives an order until its certificate is committed.
    pub(crate) async fn run(&mut self, plan: &OrderPlan) -> Result<(), OrderError> {
        let authority = Authority::connect(self.cluster, self.acme, &plan.authority).await?;
        let (mut order, mut key) = self.open(&authority).await?;
        if self.is_overruled(&authority, &mut order).await? {
            deactivate_pending(&mut order).await;
            self.end_order().await;
            (order, key) = self.open(&authority).await?;
        }

        if order.state().status == OrderStatus::Pending {
            self.validate(&authority, &mut order, &plan.challenges)
                .await?;
        }

        if order.state().status == OrderStatus::Ready {
            let request = key.signing_request(self.hosts).map_err(OrderError::Local)?;
            order
                .finalize_csr(&request)
                .await
                .map_err(|error| authority.error(&error))?;
        }

        self.poll_while(OrderStatus::Processing, &authority, &mut order)
            .await?;
        if order.state().status != OrderStatus::Valid {
            return Err(self.failure(&authority, &mut order).await);
        }

        let chain = order
            .certificate()
            .await
            .map_err(|error| authority.error(&error))?
            .unwrap_or_default();
        let unusable = |why: String| {
            OrderError::Rejected(format!("the issued certificate is unusable: {why}"))
        };
        let (names, mut certificate) =
            read_chain(&chain, &key, self.cluster.now()).map_err(unusable)?;
        if !names.covers_all(self.hosts) {
            return Err(unusable(format!("it names only `{names}`")));
        }

        sleep(
            certificate
                .begins
                .since(self.cluster.now())
                .min(CLOCK_SKEW_MAX),
        )
        .await;

        // Nodes that were down when the order began get the key before they must present the
        // certificate.
        self.cluster
            .share_key(&key)
            .await
            .map_err(OrderError::Local)?;
        self.end_order().await;
        certificate.authority = Some(plan.authority.directory.clone());
        self.record
            .install(certificate, self.cluster.now(), fastrand::u64(..));
        Ok(self.commit().await?)
    }

    /// Returns the order with its key, after both are committed.
    async fn open(&mut self, authority: &Authority<'_>) -> Result<(Order, PrivateKey), OrderError> {
        let directory = &authority.spec.directory;
        let begun = self
            .record
            .order
            .clone()
            .filter(|order| order.authority == *directory && !authority.is_new_account);

        let known_key = match &begun {
            Some(order) => {
                self.cluster
                    .find_key(&order.key, self.acme.retry_delay.0)
                    .await
            }
            None => None,
        };
        let key = match known_key {
            Some(key) => key,
            None => self.new_key().await?,
        };

        let mut record = match begun.clone() {
            Some(order) => AcmeOrder {
                key: key.id().clone(),
                ..order
            },
            None => {
                self.end_order().await;
                AcmeOrder {
                    authority: directory.clone(),
                    url: None,
                    key: key.id().clone(),
                    challenges: Vec::new(),
                }
            }
        };
        self.save(&record).await?;

        let order = match &record.url {
            Some(url) => authority.order(url).await?,
            None if begun.is_some()
                && let Some(order) = authority.open_order(self.hosts).await? =>
            {
                order
            }
            None => {
                authority
                    .new_order(self.hosts, self.record.current.as_ref())
                    .await?
            }
        };
        record.url = Some(order.url().to_owned());
        self.save(&record).await?;
        Ok((order, key))
    }

    /// Whether an operator has requested a renewal while the authority still validates an earlier
    /// attempt. The authority may not try again for a day, so only a new order tests the operator's
    /// repair.
    async fn is_overruled(
        &self,
        authority: &Authority<'_>,
        order: &mut Order,
    ) -> Result<bool, OrderError> {
        let is_new_request = self.record.is_requested && self.record.failure.is_none();
        if !is_new_request
            || self.challenges().is_empty()
            || order.state().status != OrderStatus::Pending
        {
            return Ok(false);
        }

        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let authorization = authorization.map_err(|error| authority.error(&error))?;
            if authorization
                .challenges
                .iter()
                .any(|it| it.status == ChallengeStatus::Processing)
            {
                return Ok(true);
            }
        }

        Ok(false)
    }

    async fn save(&mut self, order: &AcmeOrder) -> Result<(), CommitRefusal> {
        if self.record.order.replace(order.clone()).as_ref() == Some(order) {
            Ok(())
        } else {
            self.commit().await
        }
    }

    async fn new_key(&self) -> Result<PrivateKey, OrderError> {
        let kind = self.acme.key_type;
        let key = tokio::task::spawn_blocking(move || PrivateKey::generate(kind)).await;
        let key = key
            .unwrap_or_else(|error| Err(error.to_string()))
            .map_err(OrderError::Local)?;
        self.cluster
            .share_key(&key)
            .await
            .map_err(OrderError::Local)?;
        Ok(key)
    }

    fn challenges(&self) -> &[ChallengeResponse] {
        self.record
            .order
            .as_ref()
            .map_or(&[], |order| &order.challenges)
    }

    /// Publishes the responses, triggers their validation, and waits for its result.
    async fn validate(
        &mut self,
        authority: &Authority<'_>,
        order: &mut Order,
        kinds: &[ChallengeKind],
    ) -> Result<(), OrderError> {
        if let Some(mut record) = self
            .record
            .order
            .clone()
            .filter(|record| record.challenges.is_empty())
        {
            record.challenges = responses(authority, order, kinds).await?;
            self.save(&record).await?;
        }

        let records = self.txt_records();
        if !records.is_empty()
            && let Some(provider) = self.acme.dns
        {
            let change = TxtChange {
                records: records.clone(),
                adds: true,
            };
            self.cluster
                .change_txt(provider, change)
                .await
                .map_err(OrderError::Local)?;
            sleep(self.acme.dns_delay.0).await;
            NameServers::of_this_host()
                .await
                .wait_for(&records, PROPAGATION_TIMEOUT)
                .await;
        }

        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization.map_err(|error| authority.error(&error))?;
            let is_own = |own: &&ChallengeResponse| {
                authorization
                    .challenges
                    .iter()
                    .any(|it| it.token == own.token)
            };
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }

            let own = self.challenges().iter().find(is_own);
            let Some(kind) = own.map(|own| own.kind) else {
                continue;
            };

            let Some(mut challenge) = authorization.challenge(challenge_type(kind)) else {
                continue;
            };
            if challenge.status != ChallengeStatus::Pending {
                continue;
            }

            // The authority validates only once, so a request during a failover would fail the
            // whole order.
            if kind != ChallengeKind::Dns {
                self.cluster
                    .await_owners(self.record.revision)
                    .await
                    .map_err(OrderError::Temporary)?;
            }

            match challenge
                .set_ready()
                .await
                .map_err(|error| authority.error(&error))
            {
                // A former issuer may have triggered the challenge meanwhile. The order's status
                // has the result.
                Ok(()) | Err(OrderError::Rejected(_)) => {}
                Err(error) => return Err(error),
            }
        }

        self.poll_while(OrderStatus::Pending, authority, order)
            .await
    }

    /// Polls an order until it leaves a status, or for [`POLL_TIMEOUT`].
    async fn poll_while(
        &self,
        status: OrderStatus,
        authority: &Authority<'_>,
        order: &mut Order,
    ) -> Result<(), OrderError> {
        let deadline = Instant::now() + POLL_TIMEOUT;
        let [mut interval, longest] = POLL_INTERVALS;

        let mut hint = Duration::ZERO;
        while order.state().status == status && Instant::now() < deadline {
            sleep(interval.max(hint)).await;
            interval = longest.min(2 * interval);
            let current = self
                .cluster
                .state()
                .acme
                .certificates
                .get(self.hosts)
                .map(|it| it.revision);
            if current != Some(self.record.revision) {
                return Err(CommitRefusal("the record changed during the order".to_owned()).into());
            }

            order
                .refresh()
                .await
                .map_err(|error| authority.error(&error))?;

            // In a successful response, `Retry-After` is an estimate and no rate limit. ZeroSSL
            // names a whole day.
            hint = authority
                .retry_after()
                .unwrap_or_default()
                .min(POLL_TIMEOUT / 3);
        }
        Ok(())
    }

    /// Explains an order that has not become valid, with the authority's words and a remedy.
    async fn failure(&self, authority: &Authority<'_>, order: &mut Order) -> OrderError {
        let status = order.state().status;
        let general = order.state().error.as_ref().map(describe_with_remedy);
        if let Some(error) = self.challenge_error(order).await {
            // Some authorities keep a failed challenge open and retry it. The next attempt needs a
            // new one.
            if status == OrderStatus::Pending {
                deactivate_pending(order).await;
            }
            OrderError::Rejected(error)
        } else if status == OrderStatus::Invalid {
            OrderError::Rejected(format!(
                "the order is invalid: {}",
                general.as_deref().unwrap_or("it has expired")
            ))
        } else {
            OrderError::Temporary(format!(
                "{} is still working on the order",
                authority.spec.directory
            ))
        }
    }

    /// Explains the first challenge that has an error and has not succeeded since.
    async fn challenge_error(&self, order: &mut Order) -> Option<String> {
        let mut authorizations = order.authorizations();
        loop {
            let mut authorization = authorizations.next().await?.ok()?;
            let state = authorization.refresh().await.ok()?;
            let failed = state
                .challenges
                .iter()
                .find_map(|it| Some((&it.r#type, it.error.as_ref()?)));
            if state.status != AuthorizationStatus::Valid
                && let Some((kind, problem)) = failed
            {
                let cluster = self.cluster.state();
                let ips = cluster.spec.iter().flat_map(|spec| spec.service_ips());
                let addresses: Vec<_> = ips.filter_map(|ip| cluster.owner_address(ip)).collect();
                return Some(failed_validation(
                    &state.identifier().to_string(),
                    kind,
                    problem,
                    &addresses,
                ));
            }
        }
    }

    fn txt_records(&self) -> Vec<TxtRecord> {
        let record = |challenge: &ChallengeResponse| TxtRecord {
            name: format!("_acme-challenge.{}", challenge.host),
            value: BASE64_URL_SAFE_NO_PAD
                .encode(digest(&SHA256, challenge.key_authorization.as_bytes())),
        };
        self.challenges()
            .iter()
            .filter(|challenge| challenge.kind == ChallengeKind::Dns)
            .map(record)
            .collect()
    }

    /// Removes the order's TXT records, and drops the order from the uncommitted record.
    pub(crate) async fn end_order(&mut self) {
        let records = self.txt_records();
        if !records.is_empty()
            && let Some(provider) = self.acme.dns
            && let Err(error) = self
                .cluster
                .change_txt(
                    provider,
                    TxtChange {
                        records,
                        adds: false,
                    },
                )
                .await
        {
            tracing::warn!(hosts = %self.hosts, error, "challenge record could not be removed");
        }
        self.record.order = None;
    }
}

const fn challenge_type(kind: ChallengeKind) -> ChallengeType {
    match kind {
        ChallengeKind::Http => ChallengeType::Http01,
        ChallengeKind::TlsAlpn => ChallengeType::TlsAlpn01,
        ChallengeKind::Dns => ChallengeType::Dns01,
    }
}

/// Returns a response for each pending authorisation, by the first of `kinds` that it offers.
async fn responses(
    authority: &Authority<'_>,
    order: &mut Order,
    kinds: &[ChallengeKind],
) -> Result<Vec<ChallengeResponse>, OrderError> {
    let mut responses = Vec::new();
    let mut authorizations = order.authorizations();

    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization.map_err(|error| authority.error(&error))?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }

        let host = authorization
            .identifier()
            .identifier
            .authorized(false)
            .to_string();
        let is_offered = |kind: &ChallengeKind| {
            authorization
                .challenges
                .iter()
                .any(|it| it.r#type == challenge_type(*kind))
        };

        let kind = kinds.iter().copied().find(is_offered);
        let Some((kind, challenge)) =
            kind.and_then(|kind| Some((kind, authorization.challenge(challenge_type(kind))?)))
        else {
            let why = format!(
                "the authority offers none of the challenge types for `{host}`: change \
                 `acme.challenges`"
            );
            return Err(OrderError::Rejected(why));
        };

        let token = challenge.token.clone();
        let key_authorization = challenge.key_authorization().as_str().to_owned();
        responses.push(ChallengeResponse {
            kind,
            host,
            token,
            key_authorization,
        });
    }
    Ok(responses)
}

/// Gives up the pending authorisations of an order, so that the authority does not reuse them for
/// the next one.
async fn deactivate_pending(order: &mut Order) {
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        if authorization.status == AuthorizationStatus::Pending
            && let Err(error) = authorization.deactivate().await
        {
            tracing::debug!(%error, "acme authorisation could not be deactivated");
        }
    }
}
