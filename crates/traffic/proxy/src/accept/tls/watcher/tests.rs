use super::*;
use crate::accept::tls::certificates::tests::written;
use std::fs;
use twinsite_model::acme::{HostNames, IssuedCertificate, KeyId};

fn work() -> CertificateLoader {
    CertificateLoader::new(
        Arc::default(),
        Arc::new(twinsite_connector::crypto_provider()),
        PathBuf::new(),
    )
}

fn files(files: Vec<CertificateSpec>) -> CertificateSources {
    CertificateSources {
        files,
        ..CertificateSources::default()
    }
}

fn hosts(work: &CertificateLoader) -> Vec<Vec<String>> {
    work.state
        .load()
        .certificates
        .iter()
        .map(|certificate| certificate.hosts.clone())
        .collect()
}

#[test]
fn only_a_valid_file_replaces_the_active_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let one = written(&folder, "one", &["a.example"]);
    let two = written(&folder, "two", &["b.example"]);
    let mut work = work();
    work.follow(files(vec![one.clone(), two.clone()]));
    assert_eq!(hosts(&work), [["a.example"], ["b.example"]]);
    assert!(work.state.load().is_complete());

    fs::write(&one.chain, "not a certificate").unwrap();
    work.poll_files();
    assert_eq!(
        hosts(&work),
        [["a.example"], ["b.example"]],
        "the former one stays"
    );
    let problem = work.state.load().certificates[0].problem.clone().unwrap();
    assert!(problem.contains("one.pem"), "{problem}");
    assert!(work.state.load().is_complete());

    written(&folder, "one", &["c.example"]);
    work.poll_files();
    assert_eq!(hosts(&work), [["c.example"], ["b.example"]]);
    assert_eq!(work.state.load().certificates[0].problem, None);

    work.follow(files(vec![two]));
    assert_eq!(hosts(&work), [["b.example"]]);
}

#[test]
fn a_missing_certificate_does_not_block_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let one = written(&folder, "one", &["a.example"]);
    let missing = CertificateSpec {
        name: "missing".parse().unwrap(),
        chain: "/none".into(),
        key: "/none".into(),
    };
    let mut work = work();
    work.follow(files(vec![missing, one]));
    assert_eq!(hosts(&work), [vec![], vec!["a.example".to_owned()]]);
    assert!(!work.state.load().is_complete());
    assert_eq!(work.state.load().unusable_reason(wall_clock()), None);
}

#[test]
fn having_no_certificate_is_reported_with_a_reason() {
    let now = wall_clock();
    let reason = CertificatesState::default().unusable_reason(now);
    assert_eq!(reason.as_deref(), Some("none was read yet"));

    let missing = CertificateSpec {
        name: "missing".parse().unwrap(),
        chain: "/none.pem".into(),
        key: "/none".into(),
    };
    let mut work = work();
    work.follow(files(vec![missing]));

    let state = work.state.load();
    assert!(
        state
            .unusable_reason(now)
            .is_some_and(|why| why.contains("/none.pem")),
        "{state:?}"
    );
}

#[test]
fn a_certificate_outside_its_validity_is_unusable() {
    let state = |times: &[(i64, i64)]| CertificatesState {
        certificates: times
            .iter()
            .map(|(begins, expires)| CertificateState {
                name: "meet".parse().unwrap(),
                hosts: Vec::new(),
                begins: Some(*begins),
                expires: Some(*expires),
                problem: None,
            })
            .collect(),
        ..CertificatesState::default()
    };

    let at = |seconds: u64| WallTime(seconds * 1_000);
    let ended = state(&[(100, 200)]);
    assert_eq!(ended.unusable_reason(at(150)), None);
    assert!(
        ended
            .unusable_reason(at(200))
            .unwrap()
            .contains("`meet` has ended")
    );

    assert!(
        ended
            .unusable_reason(at(99))
            .unwrap()
            .contains("check the clock")
    );
    assert_eq!(
        state(&[(100, 200), (200, 300)]).unusable_reason(at(250)),
        None,
        "the other one serves"
    );
}

#[test]
fn an_issued_certificate_is_served_once_its_key_arrives_and_yields_to_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let mut work = CertificateLoader {
        key_directory: folder.path().to_owned(),
        ..work()
    };
    work.follow(CertificateSources {
        available_until: Some(WallTime(0)),
        ..CertificateSources::default()
    });
    assert_eq!(
        work.state.load().unusable_reason(wall_clock()),
        None,
        "the first order needs an owner"
    );

    let source = written(&folder, "issued", &["a.example.org"]);
    let key = KeyId::new(&[1; 32]);
    let issued = IssuedCertificate {
        chain: fs::read_to_string(&source.chain).unwrap(),
        key: key.clone(),
        serial: String::new(),
        begins: WallTime(0),
        expires: WallTime(u64::MAX),
        authority: None,
    };
    let automatic = vec![AutomaticSource::Issued(
        HostNames::new(["a.example.org"]),
        issued,
    )];
    let sources = CertificateSources {
        files: Vec::new(),
        automatic,
        available_until: Some(WallTime(u64::MAX)),
    };
    work.follow(sources.clone());
    assert!(
        work.state
            .load()
            .unusable_reason(wall_clock())
            .unwrap()
            .contains("has not arrived")
    );
    fs::rename(&source.key, folder.path().join(key.file_name())).unwrap();
    work.poll_files();
    assert_eq!(work.state.load().unusable_reason(wall_clock()), None);

    let served = |work: &CertificateLoader| {
        work.resolver
            .certificate(Some("a.example.org"))
            .unwrap()
            .cert
            .clone()
    };
    let automatic = served(&work);
    work.follow(CertificateSources {
        files: vec![written(&folder, "file", &["*.example.org"])],
        ..sources.clone()
    });
    assert_ne!(served(&work), automatic);
    work.follow(sources);
    assert_eq!(served(&work), automatic);
}
