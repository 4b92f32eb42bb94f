//! Chooses the timing profile of a new cluster.
//!
//! The cluster is founded with `wan`, which works at any distance. Its nodes then measure the very
//! connections and disks that the leases depend on.

use super::cluster::Cluster;
use crate::bootstrap::ClusterFolder;
use crate::commands::configure::apply::json_of;
use crate::commands::connect::stored_spec;
use crate::error::CliError;
use crate::output;
use std::time::Duration;
use twinsite_api::profiles::{self, Guests, ProfileChoice};
use twinsite_api::{Client, v1};
use twinsite_model::{ClusterSpec, Revision};

/// Timeout for the measurement, which takes five seconds.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(20);

/// Measures the hosts, applies the profile that fits, and records it in the folder.
pub(super) fn choose(
    folder: &ClusterFolder,
    cluster: &Cluster<'_>,
    is_never_paused: bool,
) -> Result<(), CliError> {
    output::line("measuring the round trips and the disks")?;
    let guests = if is_never_paused {
        Guests::NeverPaused
    } else {
        Guests::MayBePaused
    };

    let client = cluster.client()?;
    let applied = cluster.block_on(measure_and_apply(&client, guests));
    let (spec, choice) = applied.map_err(|error| {
        CliError::Refused(format!(
            "the cluster runs, but choosing its timing profile has failed: {error}; run this \
             command again"
        ))
    })?;
    folder.record_profile_choice(&choice)?;

    let ProfileChoice { profile, reason } = choice;
    let seconds = spec.timing().wait().as_secs_f64();
    let has_provider = spec.service_ips().any(|ip| ip.reach().needs_calls());
    let addition = if has_provider {
        ", plus the provider's time"
    } else {
        ""
    };
    output::line(&format!("chose the profile `{profile}`: {reason}"))?;
    output::line(&format!(
        "A failover from a silent host takes {seconds:.1} s{addition}."
    ))
}

/// Returns the specification that is in force afterwards.
async fn measure_and_apply(
    client: &Client,
    guests: Guests,
) -> Result<(ClusterSpec, ProfileChoice), CliError> {
    let request = v1::CheckHostsRequest {
        measure_timing: true,
        ..v1::CheckHostsRequest::default()
    };
    let checked = client.check_hosts(request, MEASUREMENT_TIMEOUT).await?;

    let state = client.state().await?.state.unwrap_or_default();
    let mut spec = stored_spec(&state.spec_json)?;
    let choice = profiles::choose(&spec, &checked.hosts, guests);
    if choice.profile != spec.profile {
        spec.profile = choice.profile;
        let revision = Revision(state.spec_revision);
        client
            .replace_spec(json_of(&spec), revision, false, None)
            .await?;
    }
    Ok((spec, choice))
}
