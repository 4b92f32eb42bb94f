//! A scenario's description of its simulated provider.

use serde::Deserialize;
use std::fmt;
use twinsite_provider_faults::faults::ScheduledApiFault;
use twinsite_provider_faults::provider::SimulatedProvider as Api;
use twinsite_provider_faults::time_scale::TimeScale;

/// The settings of the simulated provider.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProviderPlan {
    /// The provider API to simulate.
    pub api: Api,
    /// Speed of the provider's clock relative to real time. At 20, moves of 20 to 90 s take 1 to
    /// 4.5 s.
    #[serde(default)]
    pub time_scale: TimeScale,
    /// Faults that are always active.
    #[serde(default)]
    #[serde(rename = "troubles")]
    pub faults: Vec<ProviderFaultSpec>,
}

/// A provider fault, in the syntax of `twinsite simulate-provider fault add`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ProviderFaultSpec(pub ScheduledApiFault);

impl TryFrom<String> for ProviderFaultSpec {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        let mut words = text.split_whitespace().map(str::to_owned);
        let kind = words.next().ok_or("name a fault, as in `down for=10m`")?;
        ScheduledApiFault::from_words(&kind, &words.collect::<Vec<_>>()).map(Self)
    }
}

impl fmt::Display for ProviderFaultSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
