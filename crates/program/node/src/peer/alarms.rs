//! Both sides of the peer call that lets the open alarms outlast a change of leader.

use super::client::CallPriority;
use super::{PeerClient, PeerError, pb};
use crate::tasks::SharedAlarmTracker;
use std::time::Duration;
use tonic::Status;
use twinsite_model::NodeId;

/// An alarm that a recipient of notifications may still take to be active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenAlarm {
    /// The key of the problem.
    pub subject: String,
    pub name: String,
    /// The alarm's title in the last message.
    pub title: String,
    /// Whether the message about its end is on its way.
    pub is_ending: bool,
}

fn to_pb(alarms: Vec<OpenAlarm>) -> Vec<pb::OpenAlarm> {
    let convert = |OpenAlarm {
                       subject,
                       name,
                       title,
                       is_ending,
                   }| pb::OpenAlarm {
        subject,
        name,
        title,
        is_ending,
    };
    alarms.into_iter().map(convert).collect()
}

fn from_pb(alarms: Vec<pb::OpenAlarm>) -> Vec<OpenAlarm> {
    let convert = |pb::OpenAlarm {
                       subject,
                       name,
                       title,
                       is_ending,
                   }| OpenAlarm {
        subject,
        name,
        title,
        is_ending,
    };
    alarms.into_iter().map(convert).collect()
}

/// Serves the call.
pub(super) fn exchange(
    tracker: &SharedAlarmTracker,
    request: pb::ExchangeAlarmsRequest,
) -> Result<pb::ExchangeAlarmsResponse, Status> {
    let open = tracker
        .lock()
        .exchange(request.term, from_pb(request.alarms));
    let open = open.ok_or_else(|| {
        Status::failed_precondition("this node sends no notifications in that term")
    })?;
    Ok(pb::ExchangeAlarmsResponse {
        alarms: to_pb(open),
    })
}

impl PeerClient {
    /// Hands alarms to the leader of a term, and returns all its open alarms.
    pub async fn exchange_alarms(
        &self,
        to: NodeId,
        term: u64,
        alarms: Vec<OpenAlarm>,
        timeout: Duration,
    ) -> Result<Vec<OpenAlarm>, PeerError> {
        let request = pb::ExchangeAlarmsRequest {
            term,
            alarms: to_pb(alarms),
        };
        let response = self
            .call(to, CallPriority::Ordinary, timeout, async |mut client| {
                client.exchange_alarms(request).await
            })
            .await?;
        Ok(from_pb(response.alarms))
    }
}
