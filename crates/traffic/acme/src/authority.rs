//! The account at one certificate authority, and the requests that need no running order.

use crate::cluster::ClusterLink;
use crate::error::OrderError;
use crate::key::PrivateKey;
use crate::remedy::{describe_with_remedy, is_type};
use crate::transport::Transport;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::{StatusCode, header};
use instant_acme::{
    Account, AccountCredentials, CertificateIdentifier, Error, ExternalAccountKey, Identifier, Key,
    NewAccount, NewOrder, Order, OrderStatus,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::Value;
use std::time::Duration;
use twinsite_model::WallTime;
use twinsite_model::acme::{AcmeAccount, AcmeCommand, HostNames, IssuedCertificate};
use twinsite_model::spec::{AcmeSpec, AuthoritySpec, ExternalAccountSpec};

/// Pause after a rate limit without `Retry-After`.
const RATE_LIMIT_PAUSE: Duration = Duration::from_hours(1);
/// Number of orders at each end of the account's list that are searched for an open one.
const LISTED_ORDERS_MAX: usize = 20;

/// A session with one authority.
pub(crate) struct Authority<'a> {
    pub(crate) spec: &'a AuthoritySpec,
    /// Whether the account is new, and thus has no earlier orders.
    pub(crate) is_new_account: bool,
    account: Account,
    transport: Transport,
    cluster: &'a dyn ClusterLink,
}

impl<'a> Authority<'a> {
    /// Opens a session. It creates the account if the cluster has none, or has lost its key.
    ///
    /// An exposed key may be lost too: the authority may have replaced it, although the response or
    /// the commit of the new key never arrived.
    pub(crate) async fn connect(
        cluster: &'a dyn ClusterLink,
        acme: &AcmeSpec,
        spec: &'a AuthoritySpec,
    ) -> Result<Self, OrderError> {
        let transport = Transport::new(acme.ca_file.as_deref()).map_err(OrderError::Local)?;
        let builder = Account::builder_with_http(Box::new(transport.clone()));
        let failed = |error| classify(&error, spec, &transport, cluster.now());
        if let Some(known) = cluster.state().acme.accounts.get(&spec.directory)
            && let Some(key) = cluster.find_key(&known.key, acme.retry_delay.0).await
            && let Ok(PrivateKeyDer::Pkcs8(key)) = key.der()
            && !(known.is_key_exposed && is_unknown_key(&key, spec, &transport).await)
        {
            let account = builder
                .from_parts(known.url.clone(), key, spec.directory.clone())
                .await
                .map_err(failed)?;
            return Ok(Self {
                spec,
                is_new_account: false,
                account,
                transport,
                cluster,
            });
        }

        let binding = spec
            .external_account
            .as_ref()
            .map(external_account)
            .transpose()
            .map_err(OrderError::Local)?;

        let contact: Vec<_> = acme
            .contact
            .iter()
            .map(|address| format!("mailto:{address}"))
            .collect();
        let contact: Vec<_> = contact.iter().map(String::as_str).collect();
        let new = NewAccount {
            contact: &contact,
            terms_of_service_agreed: acme.accept_terms,
            only_return_existing: false,
        };

        let created = builder
            .create(&new, spec.directory.clone(), binding.as_ref())
            .await;
        let (account, credentials) = created.map_err(|error| match failed(error) {
            OrderError::Rejected(text) if binding.is_some() => OrderError::Rejected(format!(
                "{text}; if the key of `external_account` is used or has expired, get a new one"
            )),
            error => error,
        })?;

        let this = Self {
            spec,
            is_new_account: true,
            account,
            transport,
            cluster,
        };
        this.record(&credentials).await?;
        tracing::info!(account = this.account.id(), "acme account created");
        Ok(this)
    }

    /// Gives the account a new key, if an excluded node may know the present one (RFC 8555 section
    /// 7.3.5).
    pub(crate) async fn replace_exposed_key(mut self) -> Result<(), OrderError> {
        let cluster = self.cluster;
        let directory = &self.spec.directory;
        if !cluster
            .state()
            .acme
            .accounts
            .get(directory)
            .is_some_and(|account| account.is_key_exposed)
        {
            return Ok(());
        }

        // An issuer that cannot commit the new key would lose the account.
        cluster.catch_up().await;
        if cluster.state().acme.issuer == Some(cluster.me()) {
            let changed = self.account.update_key().await;
            self.record(&changed.map_err(|error| self.error(&error))?)
                .await?;
            tracing::info!(account = self.account.id(), "acme account key replaced");
        }

        Ok(())
    }

    /// Shares the account's key, and commits the account.
    async fn record(&self, credentials: &AccountCredentials) -> Result<(), OrderError> {
        let pair =
            rcgen::KeyPair::try_from(credentials.private_key()).map_err(|error| error.to_string());
        let key = pair
            .and_then(|pair| PrivateKey::from_pem(pair.serialize_pem()))
            .map_err(OrderError::Local)?;
        self.cluster
            .share_key(&key)
            .await
            .map_err(OrderError::Local)?;

        let url = self.account.id().to_owned();
        let authority = self.spec.directory.clone();
        let account = Some(AcmeAccount {
            url,
            key: key.id().clone(),
            is_key_exposed: false,
        });
        self.cluster
            .commit(AcmeCommand::SetAccount {
                issuer: self.cluster.me(),
                authority,
                account,
            })
            .await?;
        Ok(())
    }

    /// Classifies the error of the last request.
    pub(crate) fn error(&self, error: &Error) -> OrderError {
        classify(error, self.spec, &self.transport, self.cluster.now())
    }

    /// Returns the delay that the last response asks for.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        self.transport
            .last_response()?
            .retry_after(self.cluster.now())
    }

    /// Fetches an order.
    pub(crate) async fn order(&self, url: &str) -> Result<Order, OrderError> {
        self.account
            .order(url.to_owned())
            .await
            .map_err(|error| self.error(&error))
    }

    /// Requests an order. Naming the certificate that it replaces exempts it from some rate limits.
    pub(crate) async fn new_order(
        &self,
        hosts: &HostNames,
        current: Option<&IssuedCertificate>,
    ) -> Result<Order, OrderError> {
        let identifiers: Vec<_> = hosts.to_vec().into_iter().map(Identifier::Dns).collect();
        let request = || match &self.spec.profile {
            Some(profile) => NewOrder::new(&identifiers).profile(profile),
            None => NewOrder::new(&identifiers),
        };

        let own =
            current.filter(|current| current.authority.as_ref() == Some(&self.spec.directory));
        if let Some(replaced) = own.and_then(renewal_id) {
            match self.account.new_order(&request().replaces(replaced)).await {
                Ok(order) => return Ok(order),
                Err(Error::Unsupported(_)) => {}
                // The library rejects an order that does not echo `replaces`, although it exists.
                Err(_) if let Some(url) = self.created_url() => return self.order(&url).await,
                Err(error) if matches!(self.error(&error), OrderError::Rejected(_)) => {}
                Err(error) => return Err(self.error(&error)),
            }
        }

        let error = match self.account.new_order(&request()).await {
            Ok(order) => return Ok(order),
            Err(error) => error,
        };
        match self.error(&error) {
            // `unauthorized` also means a profile or a name that this account may not use.
            OrderError::Rejected(text)
                if has_type(&error, "unauthorized") && self.is_account_closed().await =>
            {
                Err(OrderError::AccountRejected(text))
            }
            error => Err(error),
        }
    }

    /// Whether the authority confirms that the account is no longer valid. A doubtful account
    /// stays, because a new one lacks its raised limits and may need another external account key.
    async fn is_account_closed(&self) -> bool {
        let result = self.account.order(self.account.id().to_owned()).await;
        match self
            .transport
            .last_response()
            .filter(|response| response.status.is_success())
        {
            Some(response) => {
                let account: Value = serde_json::from_slice(&response.body).unwrap_or_default();
                account["status"]
                    .as_str()
                    .is_some_and(|status| status != "valid")
            }
            None => result.is_err_and(|error| {
                has_type(&error, "unauthorized") || has_type(&error, "accountDoesNotExist")
            }),
        }
    }

    fn created_url(&self) -> Option<String> {
        let response = self
            .transport
            .last_response()
            .filter(|response| response.status == StatusCode::CREATED)?;
        response.header(header::LOCATION).map(str::to_owned)
    }

    /// Searches the account's list of orders (RFC 8555 section 7.1.2.1) for an open one with these
    /// names.
    pub(crate) async fn open_order(&self, hosts: &HostNames) -> Result<Option<Order>, OrderError> {
        let account = self.read(self.account.id()).await?;
        let Some(list) = account["orders"].as_str().filter(|url| !url.is_empty()) else {
            return Ok(None);
        };

        let list = self.read(list).await?;
        let urls: Vec<_> = list["orders"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();

        // The standard does not specify whether the newest order is the first or the last.
        let (first, rest) = urls.split_at(urls.len().saturating_sub(LISTED_ORDERS_MAX));
        for url in rest
            .iter()
            .rev()
            .chain(first.iter().take(LISTED_ORDERS_MAX))
        {
            let order = self.read(url).await?;
            let identifiers = order["identifiers"].as_array().into_iter().flatten();
            let is_open = matches!(
                serde_json::from_value(order["status"].clone()),
                Ok(OrderStatus::Pending | OrderStatus::Ready)
            );
            if is_open
                && HostNames::new(identifiers.filter_map(|it| it["value"].as_str())) == *hosts
            {
                return self.order(url).await.map(Some);
            }
        }

        Ok(None)
    }

    /// Reads any resource; `null` if the authority rejects the request. The library signs a read
    /// only for an order, so its result is ignored in favour of the raw response.
    async fn read(&self, url: &str) -> Result<Value, OrderError> {
        let result = self.order(url).await;
        match (
            self.transport
                .last_response()
                .filter(|response| response.status.is_success()),
            result,
        ) {
            (Some(response), _) => Ok(serde_json::from_slice(&response.body).unwrap_or_default()),
            (None, Ok(_) | Err(OrderError::Rejected(_))) => Ok(Value::Null),
            (None, Err(error)) => Err(error),
        }
    }

    /// Returns the suggested renewal window and the delay until the next query; `None` without
    /// support for RFC 9773.
    pub(crate) async fn renewal_window(
        &self,
        certificate: &IssuedCertificate,
    ) -> Result<Option<([WallTime; 2], Duration)>, OrderError> {
        let Some(id) = renewal_id(certificate) else {
            return Ok(None);
        };

        match self.account.renewal_info(&id).await {
            Ok((info, delay)) => {
                let window = [info.suggested_window.start, info.suggested_window.end];
                let millis = window.map(|time| {
                    u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(0)
                });
                Ok(Some((millis.map(WallTime), delay)))
            }
            Err(Error::Unsupported(_)) => Ok(None),
            Err(error) => Err(self.error(&error)),
        }
    }
}

/// Whether the authority confirms that no account has this key (RFC 8555 section 7.3.1).
async fn is_unknown_key(
    der: &PrivatePkcs8KeyDer<'_>,
    authority: &AuthoritySpec,
    transport: &Transport,
) -> bool {
    let Ok(key) = Key::from_pkcs8_der(der.clone_key()) else {
        return false;
    };

    let found = Account::builder_with_http(Box::new(transport.clone()))
        .from_key((key, der.clone_key().into()), authority.directory.clone())
        .await;
    found.is_err_and(|error| has_type(&error, "accountDoesNotExist"))
}

fn renewal_id(certificate: &IssuedCertificate) -> Option<CertificateIdentifier<'static>> {
    let der = CertificateDer::from_pem_slice(certificate.chain.as_bytes()).ok()?;
    CertificateIdentifier::try_from(&der)
        .ok()
        .map(CertificateIdentifier::into_owned)
}

fn external_account(spec: &ExternalAccountSpec) -> Result<ExternalAccountKey, String> {
    let text = twinsite_diagnostics::read_secret(&spec.key_file)
        .map_err(|error| format!("external_account.key_file: {error}"))?;
    let key = BASE64_URL_SAFE_NO_PAD
        .decode(text.trim_end_matches('='))
        .map_err(|_| {
            format!(
                "{}: it is not base64url; write the authority's HMAC key alone",
                spec.key_file.display()
            )
        })?;
    Ok(ExternalAccountKey::new(spec.key_id.clone(), &key))
}

fn has_type(error: &Error, name: &str) -> bool {
    matches!(error, Error::Api(problem) if is_type(problem, name))
}

fn classify(
    error: &Error,
    authority: &AuthoritySpec,
    transport: &Transport,
    now: WallTime,
) -> OrderError {
    let url = &authority.directory;
    let Some(response) = transport.last_response() else {
        return OrderError::Local(format!(
            "{url} is unreachable: {error}; check the URL and this node's network"
        ));
    };

    let problem = if let Error::Api(problem) = error {
        Some(problem)
    } else {
        None
    };
    let is = |name| has_type(error, name);
    let detail = problem.map_or_else(
        || format!("status {}, {error}", response.status.as_u16()),
        describe_with_remedy,
    );

    let is_limited = is("rateLimited") || response.status == StatusCode::TOO_MANY_REQUESTS;
    let pause = if is_limited || response.status.is_server_error() {
        response.retry_after(now)
    } else {
        None
    };
    if let Some(pause) = pause.or(is_limited.then_some(RATE_LIMIT_PAUSE)) {
        OrderError::RateLimited(
            format!("{url} asks for a pause until {}: {detail}", now.plus(pause)),
            pause,
        )
    } else if is("accountDoesNotExist") {
        OrderError::AccountRejected(format!("{url} does not know the account: {detail}"))
    } else if is("externalAccountRequired") {
        OrderError::Rejected(format!(
            "{url} requires a customer account: set `external_account`"
        ))
    } else if problem.is_none() || is("badNonce") || response.status.is_server_error() {
        OrderError::Temporary(format!("{url} gave no usable response: {detail}"))
    } else {
        OrderError::Rejected(format!("{url} rejected the request: {detail}"))
    }
}
