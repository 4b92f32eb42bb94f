//! The leader's record of the tests. It turns a lasting failure into a flaw, and also the lasting
//! silence of a probe that once passed.

use super::{Candidate, Part, Test, likeness, part};
use crate::evidence::grade::{self, Evidence, Flaw, Grade, Impact, Outside};
use crate::evidence::view::View;
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, FloatingIpName, NodeId, Revision, Token};

/// Time for which a test must fail. It covers two rounds of the nodes' tests.
const FAILURE_DELAY: Duration = Duration::from_secs(10);
/// The same for the link, whose test has waited for several replies already.
const LINK_DELAY: Duration = Duration::from_secs(3);
/// Time for which two hosts may differ without any change, so that a rollout can reach both.
const ROLLOUT_TIME: Duration = Duration::from_secs(45);
/// Time for which a probe that once passed may go unanswered. Most causes raise an alarm of their
/// own within it.
const SILENCE_DELAY: Duration = Duration::from_secs(30);

/// The records of one term.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProofLog(BTreeMap<FloatingIpName, AddressLog>);

#[derive(Debug, Clone)]
struct AddressLog {
    layout: Layout,
    nodes: BTreeMap<NodeId, BTreeMap<Part, PartRecord>>,
}

/// The owner's token and the specification. With another of either, other parts are testable.
type Layout = (Option<Token>, Revision);

#[derive(Debug, Clone, Default)]
struct PartRecord {
    was_probed: bool,
    trouble: Option<Trouble>,
    /// The flaw, once the trouble has lasted.
    flaw: Option<Flaw>,
}

#[derive(Debug, Clone, Copy)]
struct Trouble {
    since: BootTime,
    /// The compared digests. Their change shows that a rollout goes on.
    digests: [Option<u64>; 2],
}

fn layout(view: &View<'_>, ip: &FloatingIpSpec) -> Layout {
    let token = view.owner(&ip.name).map(|owner| owner.token);
    (token, view.state.spec_revision)
}

impl ProofLog {
    /// Returns the log after another test of all parts.
    pub(crate) fn sampled(&self, view: &View<'_>) -> Self {
        let addresses = view.spec.service_ips();
        let logs = addresses.map(|ip| (ip.name.clone(), self.sample_address(view, ip)));
        Self(logs.collect())
    }

    /// Returns the parts of a candidate whose tests have failed for long enough.
    pub(crate) fn failures(
        &self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        node: NodeId,
    ) -> impl Iterator<Item = (&Part, &Flaw)> + use<'_> {
        let records = self.records(view, ip, node).into_iter().flatten();
        records.filter_map(|(part, record)| Some((part, record.flaw.as_ref()?)))
    }

    fn records(
        &self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        node: NodeId,
    ) -> Option<&BTreeMap<Part, PartRecord>> {
        let log = self.0.get(&ip.name)?;
        log.nodes
            .get(&node)
            .filter(|_| log.layout == layout(view, ip))
    }

    fn sample_address(&self, view: &View<'_>, ip: &FloatingIpSpec) -> AddressLog {
        let is_calm = is_calm(view, ip);
        let nodes = view.spec.candidates(ip).map(|node| {
            let before = self.records(view, ip, node.id);
            let records = match Candidate::of(view, ip, node.id) {
                Some(candidate) => sample_candidate(&candidate, before, is_calm),
                // A restart must not hide a fault.
                None => before.cloned().unwrap_or_default(),
            };
            (node.id, records)
        });

        AddressLog {
            layout: layout(view, ip),
            nodes: nodes.collect(),
        }
    }
}

/// Whether no known event explains why a probe of an address or its candidates goes unanswered.
fn is_calm(view: &View<'_>, ip: &FloatingIpSpec) -> bool {
    let mut nodes = view.spec.nodes.iter();
    let mut faults = view
        .spec
        .candidates(ip)
        .filter_map(|node| grade::fault(view, ip, node.id));

    nodes.all(|node| view.contact(node.id).is_heard())
        && view.operation(&ip.name).is_none()
        && faults.all(|fault| fault.evidence == Evidence::Takeover)
        && Outside::of(view, ip).warnings().is_empty()
}

fn sample_candidate(
    candidate: &Candidate<'_>,
    before: Option<&BTreeMap<Part, PartRecord>>,
    is_calm: bool,
) -> BTreeMap<Part, PartRecord> {
    let now = candidate.view.now;
    let mut records = BTreeMap::new();

    for part in part::list(candidate) {
        let known = before.and_then(|records| records.get(&part));
        let mut record = PartRecord {
            was_probed: known.is_some_and(|known| known.was_probed),
            ..PartRecord::default()
        };

        let failure = match candidate.test(&part) {
            Test::Probed(_) => {
                record.was_probed = true;
                None
            }
            Test::Fails(why) => Some((why, failure_delay(&part), evidence(candidate, &part))),
            Test::Unanswered(gap) if record.was_probed && is_calm => {
                let why = format!(
                    "{part} passed its test before, but {}; {}",
                    gap.why, gap.remedy
                );
                Some((why, SILENCE_DELAY, Evidence::Warning))
            }
            Test::Used(_) | Test::Down(_) | Test::Unanswered(_) | Test::Untestable(_) => None,
        };

        if let Some((why, delay, evidence)) = failure {
            let digests = likeness::compared_digests(candidate, &part);
            let running = known.and_then(|known| known.trouble);
            let running = running.filter(|trouble| trouble.digests == digests);
            let since = running.map_or(now, |trouble| trouble.since);

            record.trouble = Some(Trouble { since, digests });
            record.flaw = (now >= since + delay).then(|| flaw(evidence, why));
        }
        records.insert(part, record);
    }
    records
}

const fn failure_delay(part: &Part) -> Duration {
    match part {
        Part::Move => Duration::ZERO,
        Part::Link => LINK_DELAY,
        Part::Files(_) | Part::Cookies => ROLLOUT_TIME,
        _ => FAILURE_DELAY,
    }
}

/// A standby's link, certificate and media fail their tests only where the owner's pass, so a move
/// would harm the clients. Other files, cookies or authorities may be the very purpose of a move.
fn evidence(candidate: &Candidate<'_>, part: &Part) -> Evidence {
    let harms_clients = match part {
        Part::Name(name) => !likeness::has_other_private_authority(candidate, name),
        _ => matches!(part, Part::Link | Part::Media),
    };
    if harms_clients && !candidate.is_owner() {
        Evidence::Takeover
    } else {
        Evidence::Warning
    }
}

fn flaw(evidence: Evidence, why: String) -> Flaw {
    Flaw {
        grade: Grade::Impaired,
        evidence,
        // Only the owner's flaws have an effect on clients, and these stop no address.
        impact: Impact::Served,
        why,
    }
}
