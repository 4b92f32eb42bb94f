use super::*;
use crate::acme::KeyId;
use crate::spec::LETS_ENCRYPT;
use proptest::prelude::*;
use std::sync::Arc;

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const START: WallTime = WallTime(1_800_000_000_000);
const FALLBACK: &str = "https://fallback.example/directory";

fn certificate(begins: WallTime, lifetime: Duration) -> IssuedCertificate {
    IssuedCertificate {
        chain: String::new(),
        key: KeyId::new(&[1; 32]),
        serial: "1".to_owned(),
        begins,
        expires: begins.plus(lifetime),
        authority: Some(LETS_ENCRYPT.to_owned()),
    }
}

fn issued(lifetime: Duration, random: u64) -> ManagedCertificate {
    let mut managed = ManagedCertificate::default();
    managed.install(certificate(START, lifetime), START, random);
    managed
}

fn plan(managed: &ManagedCertificate, acme: &AcmeSpec) -> OrderPlan {
    managed.plan(acme, &HostNames::new(["meet.example.org"]))
}

fn with_fallback() -> AcmeSpec {
    toml::from_str(&format!("fallback.directory = '{FALLBACK}'")).unwrap()
}

proptest! {
    #[test]
    fn renewal_is_due_shortly_before_two_thirds(days in 1..400u32, random: u64) {
        let age = plan(&issued(days * DAY, random), &AcmeSpec::default()).at.since(START);
        prop_assert!((days * DAY * 19 / 30..=days * DAY * 2 / 3).contains(&age));
    }

    /// The authority is away from the renewal until shortly before the expiry.
    #[test]
    fn an_outage_of_days_raises_the_alarm_and_ends_in_time(days in prop_oneof![Just(6u32), Just(90)], random: u64) {
        let acme = AcmeSpec::default();
        let mut managed = issued(days * DAY, random);
        let expires = START.plus(days * DAY);
        let mut attempts = Vec::new();
        let mut alarm = None;
        prop_assert!(!managed.needs_attention(managed.renew_at));
        while expires.since(plan(&managed, &acme).at) > 3 * HOUR {
            let now = plan(&managed, &acme).at;
            managed.fail(&acme, "connection refused", None, now);
            attempts.push(now);
            alarm = alarm.or(managed.needs_attention(now).then_some(now));
        }
        prop_assert!(plan(&managed, &acme).at < expires);
        prop_assert!(expires.since(alarm.unwrap()) > days * DAY * 3 / 10);
        prop_assert!(attempts.windows(6).all(|six| six[5].since(six[0]) > HOUR), "five failures an hour");
    }
}

#[test]
fn failures_alternate_challenge_types_and_then_authorities() {
    let acme = with_fallback();
    let mut managed = ManagedCertificate::default();
    let mut turns = Vec::new();
    for _ in 0..5 {
        let next = plan(&managed, &acme);
        turns.push((next.authority.directory == FALLBACK, next.challenges[0]));
        managed.fail(&acme, "no", None, next.at);
    }

    let http = ChallengeKind::Http;
    let alpn = ChallengeKind::TlsAlpn;
    assert_eq!(
        turns,
        [
            (false, http),
            (false, alpn),
            (true, http),
            (true, alpn),
            (false, http)
        ]
    );
}

#[test]
fn a_rate_limit_holds_even_against_an_operator() {
    let mut managed = ManagedCertificate {
        is_requested: true,
        ..issued(90 * DAY, 0)
    };
    managed
        .rate_limits
        .insert(LETS_ENCRYPT.to_owned(), START.plus(DAY));
    assert_eq!(plan(&managed, &AcmeSpec::default()).at, START.plus(DAY));

    let other = plan(&managed, &with_fallback());
    assert_eq!(
        (other.at, other.authority.directory.as_str()),
        (WallTime(0), FALLBACK)
    );
}

#[test]
fn at_most_five_certificates_are_ordered_in_a_week() {
    let mut managed = issued(90 * DAY, 0);
    for hour in 1..5 {
        managed.is_key_lost = true;
        assert_eq!(plan(&managed, &AcmeSpec::default()).at, WallTime(0));
        managed.install(
            certificate(START.plus(hour * HOUR), 90 * DAY),
            START.plus(hour * HOUR),
            0,
        );
    }
    managed.is_key_lost = true;
    assert_eq!(plan(&managed, &AcmeSpec::default()).at, START.plus(7 * DAY));
}

#[test]
fn the_renewal_follows_a_usable_window_and_stays_there() {
    let mut managed = issued(90 * DAY, 0);
    let default = managed.renew_at;
    let window = |start: u32, end: u32| [START.plus(start * DAY), START.plus(end * DAY)];
    for unusable in [window(3, 2), window(91, 92)] {
        managed.follow_window(unusable, 7);
        assert_eq!(managed.renew_at, default);
    }
    managed.follow_window(window(2, 3), 7);
    managed.follow_window(window(2, 3), 8);
    assert_eq!(managed.renew_at.0, START.plus(2 * DAY).0 + 7);
    managed.follow_window(window(89, 200), 7);
    assert_eq!(managed.renew_at, START.plus(81 * DAY));
}

#[test]
fn another_authority_replaces_its_predecessors_certificate_at_once() {
    let acme = AcmeSpec {
        directory: FALLBACK.to_owned(),
        ..AcmeSpec::default()
    };
    assert_eq!(plan(&issued(90 * DAY, 0), &acme).at, WallTime(0));
}

#[test]
fn a_renewal_that_never_starts_needs_attention() {
    let managed = issued(90 * DAY, 0);
    assert!(
        !managed.needs_attention(START.plus(67 * DAY))
            && managed.needs_attention(START.plus(68 * DAY))
    );
}

#[test]
fn the_issuer_changes_only_when_unreachable_or_suspect() {
    let nodes = [NodeId(1), NodeId(2), NodeId(3)];
    let mut state = AcmeState::default();
    assert_eq!(choose_issuer(&state, &nodes), Some(NodeId(1)));

    state.issuer = Some(NodeId(2));
    assert_eq!(choose_issuer(&state, &nodes), Some(NodeId(2)));
    assert_eq!(choose_issuer(&state, &nodes[..1]), Some(NodeId(1)));
    assert_eq!(choose_issuer(&state, &[]), None);

    let mut failed = ManagedCertificate::default();
    failed.fail(
        &AcmeSpec::default(),
        "no route to host",
        Some(NodeId(2)),
        START,
    );
    state
        .certificates
        .insert(HostNames::new(["a.example.org"]), Arc::new(failed));
    assert_eq!(choose_issuer(&state, &nodes), Some(NodeId(3)));
    assert_eq!(choose_issuer(&state, &nodes[1..2]), Some(NodeId(2)));
}
