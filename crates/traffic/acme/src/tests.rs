//! Tests of the issuer against authorities that reject or delay. The end-to-end tests cover
//! successful orders.

mod authority;
mod cluster;

use crate::authority::Authority;
use crate::{CertificateIssuer, ClusterLink};
use authority::{MockAuthority, problem};
use cluster::MemoryCluster;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use twinsite_model::Command;
use twinsite_model::acme::{AcmeCommand, HostNames, ManagedCertificate};

const HOST: &str = "meet.example.org";
const SPEC: &str = r#"
version = 1
cluster = "meet"
site = [{ name = "gra" }, { name = "sbg" }]
node = [{ id = 1, name = "gra-1", site = "gra", peer = "127.0.0.1:7100", api = "127.0.0.1:7101", http = ["127.0.0.1:8080"] }]
route = [{ name = "all", hosts = ["meet.example.org"], respond.body = "hello" }]
[acme]
accept_terms = true
retry_delay = "100ms"
directory = "ORIGIN/first/directory"
ca_file = "FOLDER/ca.pem"
"#;
const FALLBACK: &str = r#"
fallback = { directory = "ORIGIN/second/directory", external_account = { key_id = "k", key_file = "FOLDER/hmac" } }
"#;

struct IssuerTest {
    authority: MockAuthority,
    cluster: Arc<MemoryCluster>,
    issuer: CertificateIssuer,
    folder: tempfile::TempDir,
}

impl IssuerTest {
    async fn start(keys: &str) -> Self {
        let authority = MockAuthority::start().await;
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("ca.pem"), &authority.pem).unwrap();
        let text = format!("{SPEC}{keys}").replace("ORIGIN", &authority.origin);
        let text = text.replace("FOLDER", folder.path().to_str().unwrap());
        let spec = twinsite_model::spec::from_toml(&text).unwrap();
        let cluster = Arc::new(MemoryCluster::new(spec.clone()));
        let issuer = CertificateIssuer::new(
            cluster.clone(),
            spec.acme.clone().unwrap(),
            spec.acme_certificates(),
        );

        Self {
            authority,
            cluster,
            issuer,
            folder,
        }
    }

    fn record(&self) -> ManagedCertificate {
        self.cluster
            .state()
            .managed_certificate(&HostNames::new([HOST]))
    }

    fn authority_error(&self) -> String {
        self.cluster
            .state()
            .acme
            .authority_errors
            .values()
            .cloned()
            .collect()
    }

    async fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let run = async {
            while !is_done(self) {
                self.issuer.step().await.unwrap();
                sleep(Duration::from_millis(10)).await;
            }
        };
        let result = timeout(Duration::from_secs(40), run).await;
        assert!(result.is_ok(), "{:?}", self.cluster.state().acme);
    }

    /// Runs until the certificate has this number of failures, and returns the last error.
    async fn fail(&mut self, count: u32) -> String {
        self.run_until(|test| {
            test.record()
                .failure
                .is_some_and(|failure| failure.count == count)
        })
        .await;
        self.record().failure.unwrap().error
    }
}

#[tokio::test]
async fn an_unauthorized_order_discards_only_a_closed_account() {
    for (account, accounts) in [
        ((200, json!({ "status": "valid" })), 1),
        (problem(500, "serverInternal", "try later"), 1),
        (problem(405, "malformed", "accounts cannot be read"), 1),
        ((200, json!({ "status": "revoked" })), 2),
        (
            problem(403, "unauthorized", "the account is deactivated"),
            2,
        ),
    ] {
        let mut test = IssuerTest::start("").await;
        let rejection = problem(403, "unauthorized", "this profile is not permitted");
        test.authority.state().overrides = vec![
            ("/first/new-order", rejection),
            ("/first/account", account.clone()),
        ];
        assert!(test.fail(2).await.contains("this profile is not permitted"));
        assert_eq!(
            test.authority.state().count("/first/new-account"),
            accounts,
            "{account:?}"
        );
    }
}

#[tokio::test]
async fn a_withdrawal_replaces_the_account_key_and_a_failure_keeps_the_account() {
    let mut test = IssuerTest::start("").await;
    let account = |test: &IssuerTest| {
        test.cluster
            .state()
            .acme
            .accounts
            .values()
            .next()
            .cloned()
            .unwrap()
    };
    let rejection = (
        "/first/new-order",
        problem(400, "rejectedIdentifier", "not this name"),
    );
    test.authority.state().overrides = vec![
        rejection,
        (
            "/first/key-change",
            problem(500, "serverInternal", "no change now"),
        ),
    ];
    test.fail(1).await;
    let first = account(&test);
    test.cluster
        .apply(Command::WithdrawCertificate {
            serial: "a1".parse().unwrap(),
            reason: String::new(),
        })
        .unwrap();
    test.run_until(|test| test.authority_error().contains("no change now"))
        .await;
    assert_eq!(account(&test).key, first.key);

    test.authority.state().overrides.pop();
    test.run_until(|test| !account(test).is_key_exposed).await;
    assert!(account(&test).url == first.url && account(&test).key != first.key);
    assert_eq!(test.authority.state().count("/first/new-account"), 1);
}

#[tokio::test]
async fn an_unconfirmed_key_change_replaces_the_account_only_if_it_happened() {
    let mut test = IssuerTest::start("").await;
    test.authority.state().overrides = vec![
        (
            "/first/new-order",
            problem(400, "rejectedIdentifier", "not this name"),
        ),
        (
            "/first/key-change",
            problem(502, "serverInternal", "response lost"),
        ),
        (
            "/first/find-account",
            problem(500, "serverInternal", "try later"),
        ),
    ];
    test.fail(1).await;
    let withdrawal = Command::WithdrawCertificate {
        serial: "a1".parse().unwrap(),
        reason: String::new(),
    };
    test.cluster.apply(withdrawal).unwrap();
    test.run_until(|test| test.authority_error().contains("response lost"))
        .await;
    assert_eq!(test.authority.state().count("/first/new-account"), 1);

    test.authority.state().overrides[2].1 = problem(400, "accountDoesNotExist", "unknown key");
    test.run_until(|test| test.authority_error().is_empty())
        .await;
    assert_eq!(test.authority.state().count("/first/new-account"), 2);
}

#[tokio::test]
async fn a_lost_account_is_replaced_before_the_first_failure() {
    let mut test = IssuerTest::start("").await;
    let acme = test
        .cluster
        .state()
        .spec
        .as_ref()
        .unwrap()
        .acme
        .clone()
        .unwrap();
    assert!(
        Authority::connect(&*test.cluster, &acme, &acme.authorities()[0])
            .await
            .is_ok()
    );

    test.authority.state().overrides = vec![(
        "/first/new-order",
        problem(400, "accountDoesNotExist", "unknown"),
    )];

    // This authority rejects the new account too, which must end the retries.
    test.fail(1).await;
    assert_eq!(test.authority.state().count("/first/new-account"), 2);
}

#[tokio::test]
async fn the_fallback_gets_its_account_before_it_is_needed() {
    let mut test = IssuerTest::start(FALLBACK).await;
    // With a valid certificate, no order contacts an authority.
    let certificate = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    let key = crate::PrivateKey::from_pem(certificate.signing_key.serialize_pem()).unwrap();
    let (hosts, certificate) =
        crate::read_chain(&certificate.cert.pem(), &key, test.cluster.now()).unwrap();
    let certificate = twinsite_model::acme::IssuedCertificate {
        begins: test.cluster.now(),
        ..certificate
    };
    test.cluster.share_key(&key).await.unwrap();
    test.cluster
        .commit(AcmeCommand::Import {
            hosts,
            certificate: Arc::new(certificate),
        })
        .await
        .unwrap();

    test.run_until(|test| test.authority_error().contains("external_account.key_file"))
        .await;
    std::fs::write(test.folder.path().join("hmac"), "c2VjcmV0").unwrap();
    let expired = problem(403, "unauthorized", "the key has expired");
    test.authority.state().overrides = vec![("/second/new-account", expired)];
    test.run_until(|test| {
        test.authority_error()
            .contains("the key has expired; if the key")
    })
    .await;
    test.authority.state().overrides.clear();
    test.run_until(|test| test.authority_error().is_empty())
        .await;
    assert_eq!(test.cluster.state().acme.accounts.len(), 2);
    assert_eq!(
        (
            test.record().failure,
            test.authority.state().count("/second/new-order")
        ),
        (None, 0)
    );
}

#[tokio::test]
async fn an_unusable_fallback_blocks_no_order() {
    let mut test = IssuerTest::start(FALLBACK).await;
    test.authority.state().overrides =
        vec![("/first/new-order", problem(403, "caa", "CAA forbids it"))];
    assert!(test.fail(1).await.contains("CAA records"));
    assert!(!test.authority_error().is_empty());
}

#[tokio::test]
#[ignore = "takes 8 s"]
async fn a_slow_validation_is_no_rate_limit_and_renew_replaces_its_order() {
    let mut test = IssuerTest::start("").await;
    assert!(test.fail(2).await.contains("is still working on the order"));
    assert!(test.record().rate_limits.is_empty());
    assert_eq!(test.authority.state().count("/first/new-order"), 1);

    let certificates = [HostNames::new([HOST])].into();
    test.cluster
        .commit(AcmeCommand::Renew { certificates })
        .await
        .unwrap();
    test.fail(2).await;
    let seen = test.authority.state();
    assert_eq!(
        (
            seen.deactivations,
            seen.count("/first/new-order"),
            seen.count("/first/challenge")
        ),
        (1, 2, 2)
    );
}

#[tokio::test]
async fn renew_interrupts_the_polling_of_an_earlier_attempt() {
    let mut test = IssuerTest::start("").await;
    test.fail(1).await;
    test.run_until(|test| test.record().failure.unwrap().retry_at <= test.cluster.now())
        .await;

    let certificates = [HostNames::new([HOST])].into();
    let renew = async {
        test.cluster
            .commit(AcmeCommand::Renew { certificates })
            .await
    };
    let (attempt, renewal) = tokio::join!(biased; test.issuer.step(), renew);
    assert!(
        renewal.is_ok() && attempt.is_err_and(|refusal| refusal.0.contains("during the order"))
    );
}

#[tokio::test]
async fn the_error_of_a_retried_challenge_is_shown_and_ends_the_order() {
    let mut test = IssuerTest::start("").await;
    test.authority.state().challenge_error =
        Some(problem(400, "connection", "Timeout during connect").1);
    assert!(
        test.fail(1)
            .await
            .contains("Timeout during connect; point its DNS records")
    );
    assert_eq!(
        (test.record().order, test.authority.state().deactivations),
        (None, 1)
    );
}
