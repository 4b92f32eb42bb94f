//! The parts of a client's path, and what is known of each at every candidate. See
//! `docs/guides/proofs.md`.
//!
//! A part is proved, has failed, or is untested. Each flaw that lowers a candidate's grade is the
//! failure of a part. The flaws that can move an address come from [`super::grade`] with every
//! report. The others come from the tests here, which [`ProofLog`] samples.

mod likeness;
mod log;
mod media;
mod network;
mod part;
mod service;

pub(crate) use log::ProofLog;
pub use part::Part;

use super::grade::{self, Flaw, Impact};
use super::view::View;
use crate::report::{NodeReport, PARTS_INTERVAL, PartsView};
use std::time::Duration;
use twinsite_model::NodeId;
use twinsite_model::spec::FloatingIpSpec;

/// What is known of one part at one candidate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    pub node: NodeId,
    pub part: Part,
    pub finding: Finding,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// The part has worked at most this long ago.
    Proved(Duration),
    /// The cause and the remedy.
    Failed(String),
    Untested(Gap),
}

/// The reason why a part is untested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    pub why: String,
    /// How to make the part testable. Empty if that needs only time.
    pub remedy: &'static str,
}

impl Gap {
    fn new(why: impl Into<String>, remedy: &'static str) -> Self {
        Self {
            why: why.into(),
            remedy,
        }
    }
}

/// The result of one look at the reports.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Test {
    /// A probe that repeats by itself has passed at most this long ago.
    Probed(Duration),
    /// A client, a move or a spare has passed this long ago. None of them need come again.
    Used(Duration),
    Fails(String),
    /// The judgement of the routes has found the part down, and raises its own alarm.
    Down(&'static str),
    /// The probe gets no answer. That is a failure if it once did.
    Unanswered(Gap),
    Untestable(Gap),
}

impl Test {
    fn pending(why: impl Into<String>) -> Self {
        Self::Untestable(Gap::new(why, ""))
    }
}

/// A candidate that reports, with the address for which it is tested.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    view: View<'a>,
    ip: &'a FloatingIpSpec,
    report: &'a NodeReport,
}

impl<'a> Candidate<'a> {
    fn of(view: &View<'a>, ip: &'a FloatingIpSpec, node: NodeId) -> Option<Self> {
        Some(Self {
            view: *view,
            ip,
            report: view.contact(node).heard()?,
        })
    }

    /// Tests one part. A new kind of part does not compile until it has its test here.
    fn test(&self, part: &Part) -> Test {
        match part {
            Part::Host => service::host(self),
            Part::Link => network::link(self),
            Part::WayBack => network::way_back(self),
            Part::Port(port) => network::port(self, *port),
            Part::Move => network::way_to_move(self),
            Part::Name(name) => likeness::certificate(self, name),
            Part::Files(root) => likeness::files(self, root),
            Part::Cookies => likeness::cookies(self),
            Part::Route(route) => service::route(self, route),
            Part::Upstreams => service::upstreams(self),
            Part::Redis => service::redis(self),
            Part::Media => media::test(self),
        }
    }

    const fn node(&self) -> NodeId {
        self.report.node
    }

    fn is_owner(&self) -> bool {
        let owner = self.view.owner(&self.ip.name);
        owner.is_some_and(|owner| owner.node == self.node())
    }

    /// Returns the owner, if it reports. That may be this candidate.
    fn owner(&self) -> Option<Self> {
        Self::of(&self.view, self.ip, self.view.owner(&self.ip.name)?.node)
    }

    /// Returns the other candidates that report.
    fn others(&self) -> impl Iterator<Item = Self> {
        grade::others(&self.view, self.ip, self.node())
            .filter_map(|node| Self::of(&self.view, self.ip, node))
    }

    fn parts(&self) -> Option<&'a PartsView> {
        self.report.parts.as_deref()
    }

    fn report_age(&self) -> Duration {
        let latest = self.view.leader_term.reports.latest(self.node());
        latest.map_or(Duration::ZERO, |(at, _)| self.view.now.since(at))
    }

    /// Returns the usual upper limit of a probe's age. Reports do not carry the time of each probe,
    /// and the tests of the parts repeat least often.
    fn probe_age(&self) -> Duration {
        self.report_age() + PARTS_INTERVAL
    }

    /// Returns the result for a probe that has passed.
    fn probed(&self) -> Test {
        Test::Probed(self.probe_age())
    }
}

/// Returns the proofs of all candidates of an address.
pub(crate) fn all(view: &View<'_>, ip: &FloatingIpSpec) -> Vec<Proof> {
    let candidates = view.spec.candidates(ip);
    candidates.flat_map(|node| at(view, ip, node.id)).collect()
}

/// Returns the proofs of one candidate.
pub(crate) fn at(view: &View<'_>, ip: &FloatingIpSpec, node: NodeId) -> Vec<Proof> {
    let proof = |part, finding| Proof {
        node,
        part,
        finding,
    };
    let Some(candidate) = Candidate::of(view, ip, node) else {
        let gap = Gap::new("it does not report", "");
        return vec![proof(Part::Host, Finding::Untested(gap))];
    };

    let tested = part::list(&candidate).into_iter().map(|part| {
        let finding = match candidate.test(&part) {
            Test::Probed(age) | Test::Used(age) => Finding::Proved(age),
            Test::Unanswered(gap) | Test::Untestable(gap) => Finding::Untested(gap),
            Test::Down(why) => Finding::Failed(why.to_owned()),
            // A failure counts once it has lasted, and then has a flaw below.
            Test::Fails(why) => Finding::Untested(Gap::new(format!("just now, {why}"), "")),
        };
        proof(part, finding)
    });
    let mut proofs: Vec<_> = tested.collect();

    // The worst flaw comes last, and so describes its part.
    let flaws = grade::flaws(view, ip, node).into_iter().rev();
    for flaw in flaws.filter(is_failure) {
        for part in part::failed_by(&candidate, &flaw, &proofs) {
            let finding = Finding::Failed(flaw.why.clone());
            match proofs.iter_mut().find(|it| it.part == part) {
                Some(known) => known.finding = finding,
                None => proofs.push(proof(part, finding)),
            }
        }
    }
    proofs
}

fn is_failure(flaw: &Flaw) -> bool {
    flaw.grade.is_impaired_or_dead() && flaw.impact != Impact::Unconfirmed
}
