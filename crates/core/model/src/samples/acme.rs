//! Test values for automatic HTTPS and dynamic upstreams.
//!
//! The golden files are generated from these values, so add new ones and never change existing
//! ones.

use super::{spec, state_with_redis};
use crate::acme::{
    AcmeAccount, AcmeCommand, AcmeOrder, AcmeState, ChallengeResponse, HostNames,
    IssuedCertificate, KeyId, ManagedCertificate, OrderFailure,
};
use crate::command::Command;
use crate::format::Format;
use crate::ids::{NodeId, Revision};
use crate::spec::{ChallengeKind, ClusterSpec};
use crate::state::State;
use crate::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

const AUTHORITY: &str = "https://ca.example/directory";
const ACME: &str = r#"
directory = "https://ca.example/directory"
accept_terms = true
contact = ["ops@example.org"]
key_type = "rsa2048"
profile = "shortlived"
challenges = ["tls-alpn-01", "http-01", "dns-01"]
dns = "ovh"
ca_file = "/etc/twinsite/ca.pem"
fallback = { directory = "https://other.example/dir", external_account = { key_id = "k", key_file = "/etc/k" } }
certificate = [{ hosts = ["meet.example.org"] }]
"#;

/// A specification with `[acme]`, whose first upstream is dynamic.
pub(crate) fn spec_with_acme() -> ClusterSpec {
    let mut spec = ClusterSpec {
        acme: Some(toml::from_str(ACME).unwrap()),
        ..spec()
    };
    spec.upstreams[0].address = "app:3000".to_owned();
    spec.upstreams[0].dynamic = true;
    spec
}

pub(crate) fn hosts() -> HostNames {
    HostNames::new(["meet.example.org"])
}

pub(crate) fn issued_certificate(number: u8) -> IssuedCertificate {
    IssuedCertificate {
        chain: "-----BEGIN CERTIFICATE-----\n".to_owned(),
        key: KeyId::new(&[number; 32]),
        serial: format!("{number:x}"),
        begins: WallTime(1_800_000_000_000),
        expires: WallTime(1_800_518_400_000),
        authority: Some(AUTHORITY.to_owned()),
    }
}

/// A certificate's record with every field set, so that the golden files cover them all. The values
/// are arbitrary, and need not be consistent with each other.
fn record() -> Arc<ManagedCertificate> {
    let at = WallTime(1_800_300_000_000);
    let challenge = ChallengeResponse {
        kind: ChallengeKind::Http,
        host: "meet.example.org".to_owned(),
        token: "token".to_owned(),
        key_authorization: "token.thumbprint".to_owned(),
    };

    let url = Some("https://ca.example/order/1".to_owned());
    Arc::new(ManagedCertificate {
        revision: Revision(38),
        current: Some(issued_certificate(2)),
        previous: Some(issued_certificate(1)),
        is_key_lost: true,
        is_requested: true,
        renew_at: at,
        window: Some([at, WallTime(at.0 + 1)]),
        order: Some(AcmeOrder {
            authority: AUTHORITY.to_owned(),
            url,
            key: KeyId::new(&[3; 32]),
            challenges: vec![challenge],
        }),
        failure: Some(OrderFailure {
            count: 2,
            error: "timeout".to_owned(),
            at,
            retry_at: at,
            node: Some(NodeId(1)),
        }),
        rate_limits: BTreeMap::from([(AUTHORITY.to_owned(), at)]),
        issuances: vec![at],
    })
}

fn account() -> AcmeAccount {
    AcmeAccount {
        url: "https://ca.example/account/1".to_owned(),
        key: KeyId::new(&[4; 32]),
        is_key_exposed: false,
    }
}

fn addresses() -> BTreeSet<IpAddr> {
    ["10.1.0.7", "fd00::7"]
        .map(|address| address.parse().unwrap())
        .into()
}

/// Returns the sample commands for automatic HTTPS, rewrites and dynamic upstreams, each with the
/// name of its golden file.
pub(super) fn acme_commands() -> Vec<(&'static str, Command)> {
    let issuer = NodeId(1);
    let upstream = spec().upstreams[0].name.clone();
    // An imported certificate has no authority.
    let certificate = Arc::new(IssuedCertificate {
        authority: None,
        ..issued_certificate(5)
    });

    let acme = [
        (
            "appoint-issuer",
            AcmeCommand::AppointIssuer { node: issuer },
        ),
        (
            "set-account",
            AcmeCommand::SetAccount {
                issuer,
                authority: AUTHORITY.to_owned(),
                account: Some(account()),
            },
        ),
        (
            "update-certificate",
            AcmeCommand::Update {
                issuer,
                hosts: hosts(),
                record: record(),
            },
        ),
        (
            "renew-certificate",
            AcmeCommand::Renew {
                certificates: [hosts()].into(),
            },
        ),
        (
            "import-certificate",
            AcmeCommand::Import {
                hosts: hosts(),
                certificate,
            },
        ),
        (
            "set-authority-error",
            AcmeCommand::SetAuthorityError {
                issuer,
                authority: AUTHORITY.to_owned(),
                error: Some("timeout".to_owned()),
            },
        ),
    ];

    let others = [
        (
            "apply-spec-acme",
            Command::ApplySpec {
                spec: Arc::new(spec_with_acme()),
            },
        ),
        (
            "apply-spec-rewrites",
            Command::ApplySpec {
                spec: Arc::new(super::spec_with_rewrites()),
            },
        ),
        (
            "set-upstream-addresses",
            Command::SetUpstreamAddresses {
                upstream,
                addresses: addresses(),
            },
        ),
    ];

    acme.map(|(name, command)| (name, Command::Acme(command)))
        .into_iter()
        .chain(others)
        .collect()
}

/// A state with a managed certificate and a resolved upstream, in the first format that has them.
pub(crate) fn state_with_acme() -> State {
    let acme = AcmeState {
        issuer: Some(NodeId(1)),
        accounts: BTreeMap::from([(AUTHORITY.to_owned(), account())]),
        certificates: BTreeMap::from([(hosts(), record())]),
        authority_errors: BTreeMap::new(),
    };
    let resolved = BTreeMap::from([(spec().upstreams[0].name.clone(), addresses())]);
    let mut state = State {
        format: Format(11),
        acme,
        resolved,
        ..state_with_redis()
    };
    state.set_spec(Arc::new(spec_with_acme()));
    state
}
