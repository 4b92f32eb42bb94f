//! The timing of the lease and of elections, and the inequalities between them. See
//! `docs/explanation/how-it-works.md`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The durations on which safety and fast recovery depend. A profile sets them, and each can be
/// overridden.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Timing {
    /// Interval between the Raft leader's heartbeats.
    pub heartbeat: Duration,
    /// The lower end of the random part of an election timeout.
    pub election_min: Duration,
    /// The upper end of that random part, and the voters' lease: after contact with a leader, a
    /// voter rejects other candidates for this long.
    pub election_max: Duration,
    /// How often the owner of a floating IP renews its lease.
    pub renew: Duration,
    /// `L`: how long a grant lasts, from the moment at which the owner sent its renewal.
    pub lease: Duration,
    /// `K`: allowance for kernel ticks, the guardian's wake-up and a kill.
    pub slack: Duration,
    pub provider_call: Duration,
    /// `r`: the bound on the rate error of any clock in the cluster, in parts per million.
    pub drift_ppm: u32,
    /// The least [`Self::detection_unit`]. It keeps a short lease from shortening the delays for
    /// partial failures.
    pub detection_unit_min: Duration,
}

/// A named set of timings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// For round trips of about a millisecond; replaces a silent host within about 0.3 s.
    Lan,
    /// For round trips of up to about 20 ms between the sites; replaces a silent host within a second.
    Region,
    /// For sites on a wide-area network; tolerates a pause of less than 2.7 s.
    #[default]
    Wan,
}

impl Profile {
    /// All profiles, the one with the shortest lease first.
    pub const ALL: [Self; 3] = [Self::Lan, Self::Region, Self::Wan];
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lan => "lan",
            Self::Region => "region",
            Self::Wan => "wan",
        })
    }
}

/// The rate error that no working clock exceeds: 0.1 % is far above what crystals and `adjtimex`
/// slewing (500 ppm) reach together.
const DRIFT_PPM_DEFAULT: u32 = 1_000;

impl Timing {
    /// Returns the timings of a profile, without the specification's overrides. Each set satisfies
    /// `inequalities`. A `detection_unit_min` of zero lets the lease alone set the detection unit.
    pub const fn of(profile: Profile) -> Self {
        let ms = Duration::from_millis;
        match profile {
            Profile::Lan => Self {
                heartbeat: ms(25),
                election_min: ms(80),
                election_max: ms(120),
                renew: ms(25),
                lease: ms(300),
                slack: ms(20),
                provider_call: ms(2_000),
                drift_ppm: DRIFT_PPM_DEFAULT,
                detection_unit_min: Duration::ZERO,
            },
            // Probes and providers cross the same public networks as with `wan`, and get the same
            // time.
            Profile::Region => Self {
                heartbeat: ms(75),
                election_min: ms(150),
                election_max: ms(250),
                renew: ms(75),
                lease: ms(850),
                slack: ms(50),
                provider_call: ms(10_000),
                drift_ppm: DRIFT_PPM_DEFAULT,
                detection_unit_min: ms(3_000),
            },
            // Heartbeat and voters' lease are long enough for a round trip of 0.35 s between the
            // sites. They are short enough to recover within `lease + 1.5 s` if leader and owner
            // are lost together.
            Profile::Wan => Self {
                heartbeat: ms(350),
                election_min: ms(500),
                election_max: ms(800),
                renew: ms(200),
                lease: ms(3_000),
                slack: ms(100),
                provider_call: ms(10_000),
                drift_ppm: DRIFT_PPM_DEFAULT,
                detection_unit_min: Duration::ZERO,
            },
        }
    }

    /// `W = L·(1+r)/(1-r) + K`: how long a leader waits after its last grant (or after its
    /// election) until no clock within the bound can still show a valid lease. Rounded up.
    pub fn wait(&self) -> Duration {
        self.outlast(self.lease)
    }

    /// `T` of the liveness rule: longest time without service after the loss of an owner, while a
    /// quorum and a candidate are healthy.
    pub fn takeover_limit(&self) -> Duration {
        let elections = self.election_max.saturating_mul(6);
        elections
            .saturating_add(self.lease.saturating_mul(2))
            .saturating_add(self.wait())
    }

    /// Time from which the pace of probes and the delays for partial failures derive.
    pub fn detection_unit(&self) -> Duration {
        self.lease.max(self.detection_unit_min)
    }

    /// `D` of the liveness rule: time for which a running owner must be unreachable before its
    /// address moves.
    pub fn detection_time(&self) -> Duration {
        self.detection_unit()
            .saturating_mul(3)
            .max(Duration::from_secs(3))
    }

    /// Time that a move waits for another node to reach the address at its new owner.
    pub fn verify_timeout(&self) -> Duration {
        self.detection_unit()
            .saturating_mul(2)
            .max(Duration::from_secs(5))
    }

    /// Time that the liveness rule adds for each candidate that gets the address and fails to serve
    /// it.
    pub fn attempt_limit(&self) -> Duration {
        self.verify_timeout().saturating_add(self.wait())
    }

    /// Returns the wait after which `time` has elapsed on every clock within the drift bound.
    /// Rounded up.
    pub fn outlast(&self, time: Duration) -> Duration {
        const MILLION: u128 = 1_000_000;
        let drift = u128::from(self.drift_ppm).min(MILLION - 1);
        // No overflow: the longest duration has 94 bits of nanoseconds, and the factor has 21.
        let nanos = (time.as_nanos() * (MILLION + drift)).div_ceil(MILLION - drift);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).saturating_add(self.slack)
    }

    /// Validity of a permit to use the primary Redis, counted from before the quorum request. It is
    /// long enough for an orderly leader election. It does not exceed a lease, because it is waited
    /// out when a site is lost.
    pub fn permit(&self) -> Duration {
        self.election_max.saturating_mul(2).min(self.lease)
    }

    /// Longest round trip between two nodes for which these timings are designed. A somewhat more
    /// distant voter still votes, but the loss of a leader may then interrupt a healthy owner.
    pub fn round_trip_max(&self) -> Duration {
        self.heartbeat
    }

    /// Longest time by which the grant of a renewal may be late. After it, the owner stops serving.
    pub fn renewal_delay_max(&self) -> Duration {
        self.lease
            .saturating_sub(self.renew)
            .saturating_sub(self.slack)
    }

    /// Whether both have the same heartbeat and election timeouts.
    pub fn has_elections_of(&self, other: &Self) -> bool {
        let of = |timing: &Self| (timing.heartbeat, timing.election_min, timing.election_max);
        of(self) == of(other)
    }

    /// Returns every required inequality with its numbers, whether or not it holds. The validation
    /// rejects a specification that breaks one, and `twinsite check --timing` prints them all.
    pub fn inequalities(&self) -> Vec<Inequality> {
        let mut all = Vec::new();
        let mut require_less =
            |low: Duration, high: Duration, rule: &'static str, why: &'static str| {
                all.push(Inequality {
                    rule,
                    low,
                    high,
                    holds: low < high,
                    why,
                });
            };

        let times = Duration::saturating_mul;
        // The voters wait out their lease, and then the random part of the timeout. Each takes up
        // to `election_max`. The owner's last renewal may already be `renew` old, and the last
        // `slack` of its lease is reserved for stopping.
        require_less(
            times(self.election_max, 2)
                .saturating_add(self.renew)
                .saturating_add(self.slack),
            self.lease,
            "2*election_max + renew + slack < lease",
            "losing the leader must not interrupt a healthy owner",
        );

        // The interval and the slowest response (`round_trip_max`) take one `heartbeat` each. The
        // remaining quarter covers the late tick of the leader's timer.
        require_less(
            times(self.heartbeat, 9) / 4,
            self.election_max,
            "9/4*heartbeat < election_max",
            "a leader must keep its followers through one heartbeat, a tick by which it is \
             late, and the slowest response",
        );

        require_less(
            self.heartbeat,
            self.election_min,
            "heartbeat < election_min",
            "one late heartbeat must not start an election",
        );
        require_less(
            self.election_min,
            self.election_max,
            "election_min < election_max",
            "election timeouts are spread over the difference",
        );

        require_less(
            times(self.renew, 4),
            self.lease,
            "4*renew < lease",
            "the lease must survive several lost renewals",
        );

        // The guardian kills an unresponsive owner one `slack` before the lease ends, so a large
        // slack leaves a busy owner little time.
        require_less(
            times(self.slack, 4),
            self.lease,
            "4*slack < lease",
            "the guardian must not kill a node that is merely busy",
        );
        require_less(
            Duration::from_millis(5),
            self.slack,
            "5ms < slack",
            "the slack must cover a kernel tick, a wake-up and a kill",
        );

        require_less(
            Duration::from_millis(4),
            self.heartbeat,
            "4ms < heartbeat",
            "a heartbeat must be longer than a scheduler tick",
        );

        // The time left to ten minutes is positive exactly if the lease is shorter.
        require_less(
            Duration::ZERO,
            Duration::from_mins(10).saturating_sub(self.lease),
            "lease < 10min",
            "an outage as long as the lease must be acceptable to users",
        );

        // An inequality compares durations, so parts per million appear as microseconds per second.
        require_less(
            Duration::from_micros(u64::from(self.drift_ppm)),
            Duration::from_micros(100_001),
            "drift_ppm <= 100000",
            "a clock that is wrong by more than 10 % is broken",
        );
        all
    }
}

/// The longest lease that any leader may have granted, and the wait that outlasts it. A leader
/// knows neither its predecessors' grants nor the specification that they used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct LeaseBound {
    /// The longest `L`.
    pub lease: Duration,
    /// The longest `W`.
    pub wait: Duration,
}

impl LeaseBound {
    /// Returns the bound for one set of timings, capped at the encoding's limit of 584 years.
    pub fn of(timing: &Timing) -> Self {
        let max = Duration::from_nanos(u64::MAX);
        Self {
            lease: timing.lease.min(max),
            wait: timing.wait().min(max),
        }
    }

    /// Combines two bounds, taking the longer of each duration.
    #[must_use]
    pub fn max_each(self, other: Self) -> Self {
        Self {
            lease: self.lease.max(other.lease),
            wait: self.wait.max(other.wait),
        }
    }
}

/// One rule between two durations, and whether it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inequality {
    /// The rule, in the names of the configuration.
    pub rule: &'static str,
    /// The side that must be smaller, computed.
    pub low: Duration,
    /// The side that must be larger, computed.
    pub high: Duration,
    pub holds: bool,
    /// The reason for the rule.
    pub why: &'static str,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_keeps_the_delays_of_wan_for_partial_failures() {
        let delays = |timing: Timing| {
            (
                timing.detection_time(),
                timing.verify_timeout(),
                timing.provider_call,
            )
        };
        assert_eq!(
            delays(Timing::of(Profile::Region)),
            delays(Timing::of(Profile::Wan))
        );
        assert!(Timing::of(Profile::Region).wait() < Duration::from_secs(1));
    }

    #[test]
    fn all_profiles_hold_their_inequalities() {
        for profile in Profile::ALL {
            for rule in Timing::of(profile).inequalities() {
                assert!(rule.holds, "{profile}: {rule:?}");
            }
        }
    }

    #[test]
    fn the_wait_outlasts_the_lease_on_the_worst_clocks() {
        let timing = Timing::of(Profile::Wan);
        let r = f64::from(timing.drift_ppm) / 1e6;
        // The owner's clock is slow: its lease lasts L/(1-r) of true time. The leader's is fast: it
        // waits W/(1+r).
        let owner_holds = timing.lease.as_secs_f64() / (1.0 - r);
        let leader_waits = timing.wait().as_secs_f64() / (1.0 + r);
        assert!(leader_waits > owner_holds);
        assert!(leader_waits - owner_holds >= timing.slack.as_secs_f64() / (1.0 + r) - 1e-9);
    }

    #[test]
    fn maximum_durations_do_not_overflow() {
        let max = Duration::MAX;
        let timing = Timing {
            heartbeat: max,
            election_min: max,
            election_max: max,
            renew: max,
            lease: max,
            slack: max,
            provider_call: max,
            drift_ppm: u32::MAX,
            detection_unit_min: max,
        };
        assert!(timing.inequalities().iter().any(|rule| !rule.holds));
        assert_eq!(timing.wait(), max);
        assert_eq!(LeaseBound::of(&timing).wait, Duration::from_nanos(u64::MAX));
    }

    #[test]
    fn a_short_lease_breaks_a_named_rule() {
        let timing = Timing {
            lease: Duration::from_millis(200),
            ..Timing::of(Profile::Lan)
        };
        let broken: Vec<_> = timing
            .inequalities()
            .into_iter()
            .filter(|r| !r.holds)
            .collect();
        assert_eq!(broken[0].rule, "2*election_max + renew + slack < lease");
    }
}
