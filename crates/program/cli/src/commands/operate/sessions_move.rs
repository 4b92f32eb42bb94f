//! `twinsite sessions move`: sends new meetings to the target site, waits for running ones to end,
//! then moves the rest.

use super::sessions::set_drains;
use super::sessions_arguments::SessionsMoveArguments;
use crate::commands::connect::connect;
use crate::error::{CliError, Exit};
use crate::output;
use crate::progress::ProgressLine;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_api::{ApiError, Client, ErrorReason, v1};
use twinsite_model::spec::{self, RouteSpec};
use twinsite_model::{ClusterSpec, SiteName, UpstreamName};

/// Polling interval for the list of rooms.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time allowed for participants to rejoin a moved room. Socket.IO retries every few seconds.
const BACK_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum age of the counts of participants, with a margin. A node counts every second, and tells
/// the others every 5 s. A room may thus look empty for this long after its start, or after a reload.
pub(crate) const PARTICIPANTS_KNOWN_AFTER: Duration = Duration::from_secs(7);

type RoomKeyBytes = Vec<u8>;

/// Counts of rooms by outcome, and of moved participants.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct EvacuationSummary {
    /// Rooms that ended before the deadline.
    ended: usize,
    /// Moved rooms that participants rejoined.
    moved: usize,
    /// Moved rooms that no participant rejoined.
    lost: usize,
    /// Rooms that could not be moved.
    pub(super) left: usize,
    /// Number of participants moved.
    people: u32,
}

pub(super) async fn run(arguments: &SessionsMoveArguments) -> Result<Exit, CliError> {
    let outcome = evacuate(arguments).await?;
    if arguments.client.json {
        output::json(&outcome.json())?;
    } else {
        let text = outcome.text(&arguments.to);
        output::line(&format!(
            "{text}\nno other site takes new rooms until `twinsite sessions stay`"
        ))?;
    }

    Ok(if outcome.left == 0 {
        Exit::Done
    } else {
        Exit::Refused
    })
}

/// Drains the instances of the other sites, and moves the rooms that do not end in time.
pub(super) async fn evacuate(
    arguments: &SessionsMoveArguments,
) -> Result<EvacuationSummary, CliError> {
    let client = connect(&arguments.client)?;
    let state = client.state().await?.state.unwrap_or_default();
    let (there, leaving): (Vec<_>, Vec<_>) = state
        .upstreams
        .iter()
        .filter(|upstream| !upstream.tcp)
        .partition(|upstream| upstream.site == arguments.to.as_str());

    let is_well = |upstream: &&&v1::UpstreamState| {
        upstream.verdict() == v1::Verdict::Healthy && !upstream.lacks_media
    };
    let spec: Option<ClusterSpec> = spec::stored_from_json(state.spec_json.as_bytes()).ok();
    let healthy = there
        .iter()
        .filter(is_well)
        .map(|upstream| upstream.name.clone());

    let targets: Vec<_> = healthy
        .filter(|name| share_rooms(spec.as_ref(), [name, name]))
        .collect();
    if targets.is_empty() {
        let why = format!(
            "--to {}: the site has no healthy meeting instance that accepts rooms",
            arguments.to
        );
        return Err(CliError::Usage(why));
    }

    let taking: Vec<_> = leaving
        .iter()
        .copied()
        .filter(|upstream| upstream.drain.is_none())
        .collect();
    set_drains(&client, &taking, true).await?;

    let leaving = leaving
        .into_iter()
        .map(|upstream| upstream.name.clone())
        .collect();
    let mut evacuation = Evacuation {
        client,
        spec,
        leaving,
        targets,
        progress: ProgressLine::new(),
    };
    let outcome = evacuation.execute(arguments).await?;
    evacuation.progress.end();
    Ok(outcome)
}

impl EvacuationSummary {
    pub(super) fn json(&self) -> serde_json::Value {
        let Self {
            ended,
            moved,
            lost,
            left,
            people,
        } = self;
        json!({
            "ended": ended,
            "moved": moved,
            "lost": lost,
            "left": left,
            "people_moved": people,
        })
    }

    pub(super) fn text(&self, to: &SiteName) -> String {
        let Self {
            ended,
            moved,
            lost,
            left,
            people,
        } = self;

        let mut text = format!(
            "{ended} rooms ended normally; {moved} were moved to {to}, with {people} participants"
        );
        if *lost > 0 {
            text += &format!(
                "; in {lost} of the rooms, no participant reconnected within {} s",
                BACK_TIMEOUT.as_secs()
            );
        }

        if *left > 0 {
            text += &format!("; {left} COULD NOT BE MOVED: run the command again");
        }
        text
    }
}

/// Whether one route places rooms on both upstreams. Other upstreams may run another component of
/// the service.
fn share_rooms(spec: Option<&ClusterSpec>, upstreams: [&str; 2]) -> bool {
    let Some(spec) = spec.filter(|spec| spec.routes.iter().any(RouteSpec::has_rooms)) else {
        return true;
    };

    let is_member =
        |member: &UpstreamName, name| spec.upstream(member).is_some_and(|it| it.stands_for(name));
    spec.routes
        .iter()
        .filter(|route| route.has_rooms())
        .any(|route| {
            let has = |name| route.upstreams.iter().any(|member| is_member(member, name));
            route.upstreams.is_empty() || upstreams.into_iter().all(has)
        })
}

struct Evacuation {
    client: Client,
    /// `None` if this program cannot read it.
    spec: Option<ClusterSpec>,
    leaving: BTreeSet<String>,
    targets: Vec<String>,
    progress: ProgressLine,
}

impl Evacuation {
    async fn execute(
        &mut self,
        arguments: &SessionsMoveArguments,
    ) -> Result<EvacuationSummary, CliError> {
        let seen = self.wait_until_empty(arguments.within.0).await?;
        let rest = self.occupied().await?;
        let ended = seen.iter().filter(|room| !rest.contains_key(*room)).count();
        let mut outcome = EvacuationSummary {
            ended,
            ..EvacuationSummary::default()
        };
        let moved = self.move_all(&rest, arguments, &mut outcome).await?;
        self.move_unused(&rest, &mut outcome).await?;
        self.wait_until_back(moved, &mut outcome).await?;
        Ok(outcome)
    }

    /// Returns the occupied rooms on the draining instances, with their instance and participant
    /// count.
    async fn occupied(&self) -> Result<BTreeMap<RoomKeyBytes, (String, u32)>, ApiError> {
        let pins = self.client.pins().await?.into_iter();
        let concerned =
            pins.filter(|pin| pin.participants > 0 && self.leaving.contains(&pin.upstream));
        Ok(concerned
            .map(|pin| (pin.room, (pin.upstream, pin.participants)))
            .collect())
    }

    /// Waits for the meetings to end. Returns every room that was seen.
    async fn wait_until_empty(
        &self,
        timeout: Duration,
    ) -> Result<BTreeSet<RoomKeyBytes>, CliError> {
        let began = Instant::now();
        let deadline = began + timeout;
        let mut seen = BTreeSet::new();

        let mut room_count = usize::MAX;
        loop {
            match self.occupied().await {
                Ok(rooms) => {
                    let people: u32 = rooms.values().map(|(_, people)| people).sum();
                    let left = deadline.saturating_duration_since(Instant::now());
                    if rooms.len() != room_count || self.progress.is_on_terminal() {
                        let left = humantime::format_duration(Duration::from_secs(left.as_secs()));
                        let text = format!(
                            "{} rooms with {people} participants; moving them in {left}",
                            rooms.len()
                        );
                        self.progress.show(&text);
                    }

                    room_count = rooms.len();
                    seen.extend(rooms.into_keys());
                    let is_empty = room_count == 0 && began.elapsed() >= PARTICIPANTS_KNOWN_AFTER;
                    if is_empty || left.is_zero() {
                        return Ok(seen);
                    }
                }
                // The queried node may have stopped; the retry reaches another one.
                Err(error) if error.retryable() && Instant::now() < deadline => {}
                Err(error) => return Err(error.into()),
            }
            sleep(LOOK_EVERY.min(deadline.saturating_duration_since(Instant::now()))).await;
        }
    }

    /// Moves the rooms one at a time, each to the instance with the fewest participants.
    async fn move_all(
        &self,
        rest: &BTreeMap<RoomKeyBytes, (String, u32)>,
        arguments: &SessionsMoveArguments,
        outcome: &mut EvacuationSummary,
    ) -> Result<BTreeSet<RoomKeyBytes>, CliError> {
        let mut load: BTreeMap<&str, u32> =
            self.targets.iter().map(|name| (name.as_str(), 0)).collect();
        for pin in self.client.pins().await? {
            if let Some(people) = load.get_mut(pin.upstream.as_str()) {
                *people += pin.participants;
            }
        }

        let mut moved = BTreeSet::new();
        for (number, (room, (from, people))) in rest.iter().enumerate() {
            let fitting = load
                .iter()
                .filter(|(to, _)| share_rooms(self.spec.as_ref(), [from, to]));
            let Some(to) = fitting
                .min_by_key(|(_, people)| **people)
                .map(|(name, _)| *name)
            else {
                outcome.left += 1;
                continue;
            };

            self.progress
                .hint(&format!("moving room {} of {}", number + 1, rest.len()));
            match self.client.move_room(room, from, to).await {
                Ok(_) => {
                    *load.entry(to).or_default() += people;
                    outcome.people += people;
                    moved.insert(room.clone());
                }
                Err(error) => {
                    tracing::debug!(%error, "room move failed");
                    outcome.left += 1;
                }
            }

            if number + 1 < rest.len() {
                sleep(arguments.pause(rest.len())).await;
            }
        }

        Ok(moved)
    }

    /// Moves all other rooms of the draining instances. Their participants may not be counted yet,
    /// and the next meeting of the same name would return to its instance.
    async fn move_unused(
        &self,
        occupied: &BTreeMap<RoomKeyBytes, (String, u32)>,
        outcome: &mut EvacuationSummary,
    ) -> Result<(), CliError> {
        let mut pins = self.client.pins().await?;
        pins.retain(|pin| {
            self.leaving.contains(&pin.upstream) && !occupied.contains_key(&pin.room)
        });

        for (number, pin) in pins.iter().enumerate() {
            let fits = |to: &&String| share_rooms(self.spec.as_ref(), [&pin.upstream, to]);
            let Some(to) = self.targets.iter().filter(fits).cycle().nth(number) else {
                continue;
            };

            self.progress.hint(&format!(
                "moving empty room {} of {}",
                number + 1,
                pins.len()
            ));
            match self.client.move_room(&pin.room, &pin.upstream, to).await {
                // The room has expired meanwhile.
                Err(error) if error.reason == ErrorReason::UnknownRoom => {}
                Err(error) => {
                    tracing::debug!(%error, "room move failed");
                    outcome.left += 1;
                }
                Ok(_) => {}
            }
        }
        Ok(())
    }

    async fn wait_until_back(
        &self,
        moved: BTreeSet<RoomKeyBytes>,
        outcome: &mut EvacuationSummary,
    ) -> Result<(), CliError> {
        let deadline = Instant::now() + BACK_TIMEOUT;
        let all = moved.len();
        let mut away = moved;
        while !away.is_empty() && Instant::now() < deadline {
            self.progress.hint(&format!(
                "participants have reconnected in {} of {all} rooms",
                all - away.len()
            ));
            for pin in self.client.pins().await? {
                if pin.participants > 0 && !self.leaving.contains(&pin.upstream) {
                    away.remove(&pin.room);
                }
            }
            sleep(LOOK_EVERY).await;
        }
        outcome.moved = all - away.len();
        outcome.lost = away.len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_room_moves_only_to_an_upstream_of_its_route() {
        let mut spec = spec::from_toml(include_str!(
            "../../../../../../deploy/example/cluster.toml"
        ))
        .unwrap();
        let [fixed, dynamic, other] = [0, 1, 2].map(|index| spec.upstreams[index].name.clone());
        assert!(share_rooms(Some(&spec), [fixed.as_str(), other.as_str()]));

        spec.upstreams[1].dynamic = true;
        for route in &mut spec.routes {
            route.upstreams = vec![fixed.clone(), dynamic.clone()];
        }
        assert!(share_rooms(
            Some(&spec),
            [fixed.as_str(), &format!("{dynamic}-10-1-0-7")]
        ));
        assert!(!share_rooms(Some(&spec), [fixed.as_str(), other.as_str()]));
    }
}
