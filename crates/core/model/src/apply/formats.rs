//! Which commands a format allows, and when a cluster may begin a newer format.

use super::HandlerResult;
use super::refusal::Refusal;
use crate::apply::Effect;
use crate::command::Command;
use crate::disabled_rules::DisabledRule;
use crate::event::Event;
use crate::format::Format;
use crate::spec::NodeSpec;
use crate::state::State;

impl State {
    /// Whether the cluster still has a format that this program only replays. It then does nothing
    /// but raise that format, so no other code needs to know an old one.
    pub fn awaits_raise(&self) -> bool {
        self.spec.is_some() && self.format < Format::PREVIOUS
    }

    /// Rejects a command that must not enter the log. A member with an older program would stop at
    /// its entry, or apply it differently.
    pub fn check_may_propose(&self, command: &Command) -> Result<(), Refusal> {
        if self.awaits_raise() && !command.leads_to_raise() {
            return Err(Refusal::FormatTooNew(Format::PREVIOUS));
        }
        self.check_format(command.required_format(), command)
    }

    /// Rejects a command that needs a newer format than the cluster has.
    pub(super) fn check_format(&self, required: Format, command: &Command) -> Result<(), Refusal> {
        // Old logs have their first specification before their first raise.
        let is_first_spec = self.spec.is_none() && matches!(command, Command::ApplySpec { .. });
        let raises_to_required =
            matches!(command, Command::RaiseFormat { format } if *format == required);

        if required > self.format && !is_first_spec && !raises_to_required {
            return Err(Refusal::FormatTooNew(required));
        }
        Ok(())
    }

    /// Whether the members allow a format. One that has never started is not asked, and neither is
    /// one that has missed a whole release. The others must be a majority of the voters, because
    /// such a member stops if it returns with an older program.
    pub fn members_read(&self, format: Format) -> bool {
        let Some(spec) = &self.spec else { return false };
        let reads = |node: &NodeSpec| {
            let newest = self.nodes.get(&node.id)?.format_max;
            (!format.begins_without(newest)).then_some(newest >= format)
        };

        let voters = spec.nodes.iter().filter(|node| node.kind.votes());
        let has_majority = 2 * voters.clone().filter_map(reads).count() > voters.count();
        spec.nodes.iter().all(|node| {
            reads(node).unwrap_or(format.begins_without_unstarted_members() && has_majority)
        })
    }

    pub(super) fn raise_format(&mut self, format: Format) -> HandlerResult {
        if format <= self.format {
            return Ok((Effect::Unchanged, Vec::new()));
        }

        // The founder of a cluster chooses its format, before there are members.
        let is_supported = self.spec.is_none() || self.members_read(format);
        let is_supported = DisabledRule::FormatRaisedTooEarly.hook(is_supported, true);
        if !is_supported {
            return Err(Refusal::FormatUnsupported(format));
        }

        // Older formats record no outages, so the record begins now.
        if !self.format.records_outages() && format.records_outages() {
            self.outages.since = self.wall;
        }
        // A trial that began under an older format has its base only in the history.
        if format.keeps_trial_through_changes() {
            self.spec_before_trial = self.trial_base().cloned();
        }

        self.format = format;
        Ok((Effect::Done, vec![Event::FormatRaised(format)]))
    }
}
