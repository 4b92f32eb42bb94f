//! Orders the restarts of instances that read their address only at start-up.

use std::time::Duration;
use twinsite_model::UpstreamName;

/// An instance that is down for longer counts as broken rather than restarting, and is not waited
/// for.
const COMES_BACK_TIMEOUT: Duration = Duration::from_mins(2);

/// An instance of a site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    pub upstream: UpstreamName,
    /// Whether it announces the wrong address.
    pub is_wrong: bool,
    /// How long it has been down; `None` while it serves.
    pub down_for: Option<Duration>,
    /// Number of its participants.
    pub people: u32,
}

/// Returns the instance to restart next: one at a time, fewest participants first. Every node
/// computes the same result, so no coordination is needed.
pub fn next_to_restart(instances: &[Instance]) -> Option<&UpstreamName> {
    let wrong = instances.iter().filter(|instance| instance.is_wrong);
    let next = wrong.min_by_key(|instance| (instance.people, &instance.upstream))?;
    let mut others = instances
        .iter()
        .filter(|other| other.upstream != next.upstream);
    let is_awaited =
        others.any(|other| other.down_for.is_some_and(|down| down < COMES_BACK_TIMEOUT));
    (!is_awaited).then_some(&next.upstream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_one_at_a_time_and_empty_instances_first() {
        let of = |name: &str, is_wrong, people| Instance {
            upstream: UpstreamName::new(name).unwrap(),
            is_wrong,
            down_for: None,
            people,
        };
        let next = |instances: &[Instance]| next_to_restart(instances).map(ToString::to_string);
        let mut all = [
            of("a", true, 7),
            of("b", true, 3),
            of("c", true, 0),
            of("d", false, 0),
            of("e", true, 0),
        ];
        assert_eq!(next(&all).as_deref(), Some("c"));

        all[2].down_for = Some(Duration::from_secs(3));
        assert_eq!(
            next(&all).as_deref(),
            Some("c"),
            "it is on its way back, and still its turn"
        );

        all[2].is_wrong = false;
        all[2].people = 1;
        assert_eq!(next(&all), None, "it does not serve yet");
        all[2].down_for = None;
        assert_eq!(next(&all).as_deref(), Some("e"));

        all[4].is_wrong = false;
        assert_eq!(next(&all).as_deref(), Some("b"));
        all[3].down_for = Some(Duration::from_secs(3600));
        assert_eq!(
            next(&all).as_deref(),
            Some("b"),
            "no restart waits for a broken instance"
        );

        all[1].is_wrong = false;
        all[0].is_wrong = false;
        assert_eq!(next(&all), None);
    }
}
