//! The state that all services share, and the readers of common request fields.

use crate::backend::ApiBackend;
use crate::caller::CallerCheck;
use crate::error::{ApiError, ErrorReason};
use crate::hub::WatchHub;
use crate::v1;
use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use tokio::sync::{Mutex, Semaphore};
use tonic::Status;
use twinsite_model::{FloatingIpName, Role, State};

/// State shared by all services.
#[derive(Clone)]
pub(super) struct Context {
    pub(super) backend: Arc<dyn ApiBackend>,
    pub(super) hub: WatchHub,
    pub(super) caller: CallerCheck,
    /// One permit for each watch that the node may still accept.
    pub(super) watchers: Arc<Semaphore>,
    /// Held while a specification is only checked. Any viewer may ask for that, and a parsed one
    /// can be large.
    pub(super) spec_check: Arc<Mutex<()>>,
}

/// Returns the state for a read: confirmed by a quorum, or local to this node.
pub(super) async fn state(
    backend: &dyn ApiBackend,
    consistency: v1::Consistency,
) -> Result<Arc<State>, ApiError> {
    match consistency {
        v1::Consistency::Local => Ok(backend.local_state()),
        v1::Consistency::Unspecified | v1::Consistency::Linearizable => {
            backend.linearizable().await
        }
    }
}

pub(super) fn invalid(field: &str, problem: impl Display) -> Status {
    ApiError::invalid_field(field, problem).into()
}

/// Maximum length of the reason for a change, in bytes. The state retains many of them.
const REASON_BYTES_MAX: usize = 4_096;

/// Shortens a reason to its limit. A pause must not fail because of its comment.
pub(super) fn shortened(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason
}

pub(super) fn parsed<T: FromStr>(field: &str, text: &str) -> Result<T, Status>
where
    T::Err: Display,
{
    text.parse().map_err(|error| invalid(field, error))
}

/// Returns the role that a call needs. A dry run is read-only.
pub(super) const fn role(of_change: Role, dry_run: bool) -> Role {
    if dry_run { Role::Viewer } else { of_change }
}

/// Returns one page of a list, and the value of `after` for the next page. Without paging, the list
/// keeps its order.
pub(super) fn page<T>(
    items: impl Iterator<Item = T>,
    id: fn(&T) -> u64,
    size: u32,
    after: u64,
) -> (Vec<T>, u64) {
    let mut items: Vec<_> = items.filter(|item| id(item) > after).collect();
    if size > 0 || after > 0 {
        items.sort_unstable_by_key(id);
    }
    if size == 0 || items.len() <= size as usize {
        return (items, 0);
    }
    items.truncate(size as usize);
    let next = items.last().map_or(0, id);
    (items, next)
}

/// Resolves the name of a floating IP. An empty name selects the only one.
pub(super) fn floating_ip(state: &State, name: &str) -> Result<FloatingIpName, Status> {
    let Some(spec) = &state.spec else {
        return Err(
            ApiError::new(ErrorReason::NoSpec, "the cluster has no specification yet").into(),
        );
    };
    if !name.is_empty() {
        let name: FloatingIpName = parsed("floating_ip", name)?;
        return if spec.floating_ip(&name).is_some() {
            Ok(name)
        } else {
            Err(ApiError::new(
                ErrorReason::UnknownFloatingIp,
                format!("there is no floating IP `{name}`"),
            )
            .into())
        };
    }

    match spec.first_entrances().collect::<Vec<_>>().as_slice() {
        [only] => Ok(only.name.clone()),
        [] => Err(ApiError::new(
            ErrorReason::UnknownFloatingIp,
            "the specification has no floating IP",
        )
        .into()),
        several => {
            let names: Vec<_> = several.iter().map(|ip| ip.name.as_str()).collect();
            Err(invalid(
                "floating_ip",
                format!(
                    "name one of {}; a command takes it as `--ip`",
                    names.join(", ")
                ),
            ))
        }
    }
}
