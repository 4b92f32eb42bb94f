use super::*;
use proptest::prelude::*;

const MAX: u32 = 30;

fn apply(share: &Arc<FairShare>, key: ClientKey, max: u32) -> Option<SharePermit> {
    let applicant = Applicant {
        key,
        service: Service::Web,
        is_proxy: false,
    };
    share
        .take(max, Service::Web, || Some(key))
        .or_else(|| share.take_provisional(applicant, false, max, 4))
}

fn is_revoked(permit: &SharePermit) -> bool {
    permit
        .tracked
        .as_ref()
        .is_some_and(|usage| usage.revoked.is_set())
}

/// Lets these addresses open a tunnel in turn. Returns the positions of those that hold one in the
/// end.
fn holders(addresses: impl Iterator<Item = String>) -> Vec<usize> {
    let share = Arc::<FairShare>::default();
    let mut held = BTreeMap::new();
    for (position, address) in addresses.enumerate() {
        let permit = apply(&share, ClientKey::of(address.parse().unwrap()), MAX);
        let permit =
            permit.filter(|permit| !permit.is_provisional() || permit.confirm(1).is_some());
        held.extend(permit.map(|permit| (position, (permit.begin(Work::Tunnel), permit))));
        held.retain(|_, (_, permit)| !is_revoked(permit));
    }

    let positions = held.into_keys().collect();
    assert!(share.open() == 0 && share.dominant().is_none());
    positions
}

#[test]
fn the_largest_network_loses_its_newest_permits() {
    let network = |number| (0..40).map(move |host| format!("fd00:0:0:{number}::{host}"));
    assert_eq!(
        holders(network(1).chain(network(2)).chain(network(1))),
        (0..23).chain(40..47).collect::<Vec<_>>()
    );
}

#[test]
fn ordinary_clients_never_give_way() {
    assert_eq!(
        holders((0..60).map(|n| format!("::ffff:10.0.0.{}", n / 6))),
        (0..30).collect::<Vec<_>>()
    );
}

#[test]
fn one_silent_client_cannot_take_the_reserve_from_another() {
    let share = Arc::<FairShare>::default();
    let key = |host| ClientKey::of([10, 0, 0, host].into());
    let _school: Vec<_> = (0..MAX)
        .map(|_| apply(&share, key(1), MAX).unwrap())
        .collect();
    let mut silent: Vec<_> = (0..9).filter_map(|_| apply(&share, key(2), MAX)).collect();
    let newcomer = apply(&share, key(3), MAX).unwrap();
    for _ in 0..9 {
        silent.retain(|permit| !is_revoked(permit));
        silent.extend(apply(&share, key(2), MAX));
    }
    assert_eq!(newcomer.confirm(4), Some(true));
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Connect(u8),
    Begin(usize, Work),
    End(usize),
    Close(usize),
}

struct Connection {
    work: Option<(Work, Option<WorkGuard>)>,
    permit: SharePermit,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let client = prop_oneof![3 => Just(0), 1 => 1..4_u8];
    let work = prop_oneof![Just(Work::Request), Just(Work::Tunnel)];
    let step = prop_oneof![
        4 => client.prop_map(Step::Connect),
        12 => (0..5_usize, work).prop_map(|(age, work)| Step::Begin(age, work)),
        1 => (0..40_usize).prop_map(Step::End),
        1 => (0..40_usize).prop_map(Step::Close),
    ];
    proptest::collection::vec(step, 300..600)
}

proptest! {
    #![proptest_config(twinsite_fuzz::config())]

    #[test]
    fn work_is_interrupted_only_for_a_request_and_after_all_idle_connections(steps in steps()) {
        let share = Arc::<FairShare>::default();
        let mut open = Vec::<Connection>::new();
        for step in steps {
            let at = |age: usize| open.len().checked_sub(age + 1);
            match step {
                Step::Connect(client) => {
                    let permit = apply(&share, ClientKey::of([10, 0, 0, client].into()), MAX);
                    open.extend(permit.map(|permit| Connection { work: None, permit }));
                }
                Step::Begin(age, work)
                    if let Some(at) = at(age).filter(|at| open[*at].work.is_none()) =>
                {
                    let Connection { work: own, permit } = &mut open[at];
                    let guard = permit.begin(work);
                    *own = (!permit.is_provisional() || permit.confirm(4).is_some())
                        .then_some((work, guard));
                }
                Step::End(age) if let Some(at) = at(age) => open[at].work = None,
                Step::Close(age) if let Some(at) = at(age) => drop(open.remove(at)),
                _ => {}
            }
            let interrupted = open
                .extract_if(.., |it| is_revoked(&it.permit))
                .filter(|it| it.work.is_some())
                .count();
            let is_idle = |it: &Connection| {
                it.work.is_none() && it.permit.tracked.is_some() && !it.permit.is_provisional()
            };
            prop_assert!(
                interrupted == 0 || (matches!(step, Step::Begin(..)) && !open.iter().any(is_idle)),
                "{step:?}"
            );
            prop_assert_eq!(
                share.open() as usize,
                open.iter().filter(|it| !it.permit.is_provisional()).count()
            );
            prop_assert!(share.open() <= MAX && open.len() <= MAX as usize + 4);
        }
    }
}
