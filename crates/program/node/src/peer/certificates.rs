//! Both sides of the peer calls for automatic HTTPS: private keys, and a node's readiness for
//! challenges.

use super::client::CallPriority;
use super::{PeerClient, PeerError, pb};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tonic::Status;
use twinsite_acme::{KeyStore, PrivateKey};
use twinsite_cluster_tasks::FloatingIpHandles;
use twinsite_model::acme::KeyId;
use twinsite_model::{FloatingIpName, NodeId, Revision, WallTime};
use twinsite_proxy::Proxy;

/// A serving node's certificates and its readiness for challenges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CertificateStatus {
    /// The revision of the replicated state from which the proxy's routing table was built. That
    /// table includes the responses to challenges.
    pub published: Revision,
    /// The floating IPs that the node serves now.
    pub serving: BTreeSet<FloatingIpName>,
    /// The node's private keys.
    pub keys: BTreeSet<KeyId>,
    /// The host names and the expiry of each loaded `[[certificate]]`, by its name.
    pub files: BTreeMap<String, (Vec<String>, WallTime)>,
}

/// The parts of a node that serve these calls.
#[derive(Clone, Default)]
pub struct CertificateDeps {
    /// The private keys; a witness has none.
    pub keys: Option<KeyStore>,
    /// The data plane; a witness has none.
    pub proxy: Option<Proxy>,
    /// See [`CertificateStatus::published`].
    pub published: Arc<AtomicU64>,
    /// The floating IPs that this node may hold.
    pub floating_ips: FloatingIpHandles,
}

/// Runs a blocking call of the key store on another thread.
pub async fn on_store<T: Send + 'static>(
    store: &KeyStore,
    call: impl FnOnce(&KeyStore) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let store = store.clone();
    tokio::task::spawn_blocking(move || call(&store))
        .await
        .map_err(|error| error.to_string())?
}

impl CertificateDeps {
    /// Returns this node's status. The node that orders a certificate reads `published` and
    /// `serving` to learn whether the cluster can respond to a challenge yet. From `keys` and
    /// `files`, the list of certificates tells operators which nodes lack a certificate.
    pub async fn status(&self) -> CertificateStatus {
        // The call fails only if its task panics or is cancelled. The node then reports no keys.
        let keys = match &self.keys {
            Some(store) => on_store(store, |store| Ok(store.ids()))
                .await
                .unwrap_or_default(),
            None => BTreeSet::new(),
        };

        let loaded = self
            .proxy
            .as_ref()
            .map(Proxy::certificates)
            .unwrap_or_default();

        // A file that is not loaded has no expiry, and is omitted. The proxy counts in seconds.
        let files = loaded.certificates.iter().filter_map(|file| {
            let expires = WallTime(
                u64::try_from(file.expires?)
                    .unwrap_or(0)
                    .saturating_mul(1_000),
            );
            Some((file.name.clone(), (file.hosts.clone(), expires)))
        });

        let handles = self.floating_ips.lock();
        let attached = handles
            .iter()
            .filter(|(_, handle)| handle.observe().attached.is_some());
        CertificateStatus {
            published: Revision(self.published.load(Ordering::Acquire)),
            serving: attached.map(|(ip, _)| ip.clone()).collect(),
            keys,
            files: files.collect(),
        }
    }

    fn store(&self) -> Result<&KeyStore, Status> {
        self.keys
            .as_ref()
            .ok_or_else(|| Status::failed_precondition("a witness keeps no keys"))
    }

    pub(super) async fn put_key(
        &self,
        request: pb::PutKeyRequest,
    ) -> Result<pb::PutKeyResponse, Status> {
        let stored = on_store(self.store()?, |store| {
            store.put(&PrivateKey::from_pem(request.pem)?)
        })
        .await;
        stored
            .map(|()| pb::PutKeyResponse {})
            .map_err(Status::failed_precondition)
    }

    pub(super) async fn get_key(
        &self,
        request: pb::GetKeyRequest,
    ) -> Result<pb::GetKeyResponse, Status> {
        let id = KeyId::try_from(request.id).map_err(Status::invalid_argument)?;
        let key = on_store(self.store()?, move |store| Ok(store.get(&id)))
            .await
            .map_err(Status::internal)?;
        Ok(pb::GetKeyResponse {
            pem: key.map(|key| key.expose().to_owned()),
        })
    }

    pub(super) async fn get_status(&self) -> pb::GetCertificateStatusResponse {
        let status = self.status().await;
        let file = |(name, (hosts, expires)): (_, (_, WallTime))| pb::LoadedCertificate {
            name,
            hosts,
            expires_ms: expires.0,
        };
        pb::GetCertificateStatusResponse {
            published: status.published.0,
            serving: status.serving.iter().map(ToString::to_string).collect(),
            keys: status.keys.iter().map(ToString::to_string).collect(),
            files: status.files.into_iter().map(file).collect(),
        }
    }
}

impl PeerClient {
    /// Stores a private key on a serving node.
    pub async fn put_key(
        &self,
        to: NodeId,
        key: &PrivateKey,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        let request = pb::PutKeyRequest {
            pem: key.expose().to_owned(),
        };
        self.call(to, CallPriority::Ordinary, timeout, async |mut client| {
            client.put_key(request).await
        })
        .await?;
        Ok(())
    }

    /// Fetches a private key; `None` if the node lacks it.
    pub async fn get_key(
        &self,
        to: NodeId,
        id: &KeyId,
        timeout: Duration,
    ) -> Result<Option<PrivateKey>, PeerError> {
        let request = pb::GetKeyRequest { id: id.to_string() };
        let response = self.call(to, CallPriority::Ordinary, timeout, async |mut client| {
            client.get_key(request).await
        });
        let Some(pem) = response.await?.pem else {
            return Ok(None);
        };

        Ok(PrivateKey::from_pem(pem).ok().filter(|key| key.id() == id))
    }

    /// Queries a node's certificates and its readiness for challenges.
    pub async fn certificate_status(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> Result<CertificateStatus, PeerError> {
        let response = self.call(to, CallPriority::Ordinary, timeout, async |mut client| {
            client
                .get_certificate_status(pb::GetCertificateStatusRequest {})
                .await
        });
        let response = response.await?;
        Ok(CertificateStatus {
            published: Revision(response.published),
            serving: response
                .serving
                .iter()
                .filter_map(|ip| ip.parse().ok())
                .collect(),
            keys: response
                .keys
                .into_iter()
                .filter_map(|id| id.try_into().ok())
                .collect(),
            files: response
                .files
                .into_iter()
                .map(|it| (it.name, (it.hosts, WallTime(it.expires_ms))))
                .collect(),
        })
    }
}
