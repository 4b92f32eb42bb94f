//! Commands of automatic HTTPS.

use super::*;
use crate::acme::{AcmeCommand, HostNames, ManagedCertificate};
use crate::samples::{hosts, issued_certificate};

pub(super) fn cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.done(Command::ApplySpec {
        spec: Arc::new(samples::spec_with_acme()),
    });
    cluster.done(appoint(1));
    cluster
}

fn appoint(node: u64) -> Command {
    Command::Acme(AcmeCommand::AppointIssuer { node: NodeId(node) })
}

fn update(issuer: u64, record: ManagedCertificate) -> Command {
    Command::Acme(AcmeCommand::Update {
        issuer: NodeId(issuer),
        hosts: hosts(),
        record: Arc::new(record),
    })
}

fn import(names: &[&str]) -> Command {
    let certificate = Arc::new(issued_certificate(1));
    Command::Acme(AcmeCommand::Import {
        hosts: HostNames::new(names),
        certificate,
    })
}

#[test]
fn only_the_issuer_updates_and_only_the_newest_record() {
    let mut cluster = cluster();
    let empty = ManagedCertificate::default;
    cluster.refused(update(2, empty()), &Refusal::NotIssuer(NodeId(2)));
    cluster.done(update(1, empty()));

    let actual = Revision(cluster.index);
    cluster.refused(
        update(1, empty()),
        &Refusal::RevisionMismatch {
            expected: Revision(0),
            actual,
        },
    );
    cluster.done(appoint(2));
    cluster.refused(
        update(1, cluster.state.managed_certificate(&hosts())),
        &Refusal::NotIssuer(NodeId(1)),
    );
    cluster.refused(appoint(5), &Refusal::UnknownNode(NodeId(5)));
}

#[test]
fn a_repeated_renewal_request_changes_nothing() {
    let mut cluster = cluster();
    let renew = |hosts| {
        Command::Acme(AcmeCommand::Renew {
            certificates: [hosts].into(),
        })
    };
    cluster.done(renew(hosts()));
    cluster.unchanged(renew(hosts()));
    let other = HostNames::new(["other.example.org"]);
    cluster.refused(renew(other.clone()), &Refusal::UnknownCertificate(other));
}

#[test]
fn an_import_must_cover_an_ordered_certificate() {
    let mut cluster = cluster();
    cluster.refused(
        import(&["example.org"]),
        &Refusal::UnknownCertificate(HostNames::new(["example.org"])),
    );
    let events = cluster.done(import(&["example.org", "*.example.org"]));
    assert!(
        matches!(&events[..], [Event::CertificateIssued { hosts: names, .. }] if *names == hosts())
    );
}

#[test]
fn a_certificate_outlives_its_section_until_it_expires() {
    let mut cluster = cluster();
    cluster.done(import(&["meet.example.org"]));
    cluster.done(Command::ApplySpec {
        spec: Arc::new(samples::spec()),
    });
    assert_eq!(
        (
            cluster.state.acme.certificates.len(),
            cluster.state.acme.issuer
        ),
        (1, None)
    );

    cluster.wall = issued_certificate(1).expires.0;
    cluster.done(Command::ApplySpec {
        spec: Arc::new(samples::spec_with_edge()),
    });
    assert!(cluster.state.acme.certificates.is_empty());
}

#[test]
fn an_authority_error_lasts_until_a_check_passes_or_the_authority_is_removed() {
    let mut cluster = cluster();
    let set = |issuer, error: Option<&str>| {
        let authority = "https://other.example/dir".to_owned();
        let error = error.map(str::to_owned);
        Command::Acme(AcmeCommand::SetAuthorityError {
            issuer: NodeId(issuer),
            authority,
            error,
        })
    };
    cluster.refused(set(2, Some("expired")), &Refusal::NotIssuer(NodeId(2)));
    cluster.done(set(1, Some("expired")));
    cluster.unchanged(set(1, Some("expired")));
    let stored =
        crate::encoding::decode_state(&crate::encoding::encode_state(&cluster.state)).unwrap();
    assert_eq!(
        stored.acme.authority_errors["https://other.example/dir"],
        "expired"
    );
    cluster.done(set(1, None));
    assert!(cluster.state.acme.authority_errors.is_empty());

    cluster.done(set(1, Some("expired")));
    let mut spec = samples::spec_with_acme();
    spec.acme.as_mut().unwrap().fallback = None;
    cluster.done(Command::ApplySpec {
        spec: Arc::new(spec),
    });
    assert!(cluster.state.acme.authority_errors.is_empty());
}
