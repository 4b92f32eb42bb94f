//! Both sides of the peer call that lets the open alarms outlast a change of leader.

use super::client::CallPriority;
use super::{PeerClient, PeerError, pb};
use crate::tasks::SharedAlarmTracker;
use std::time::Duration;
use tonic::Status;
use twinsite_controller::Alarm;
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
    /// Whether every target has got the message with this title, and no end is due.
    pub is_delivered: bool,
    /// The name of the alarm whose message has told people of this one.
    pub part_of: Option<&'static str>,
}

/// What one node knows of the messages that were sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SentMessages {
    pub alarms: Vec<OpenAlarm>,
    /// The keys of the recent outages of which a message has told.
    pub outages: Vec<String>,
}

fn to_pb(alarms: Vec<OpenAlarm>) -> Vec<pb::OpenAlarm> {
    let convert = |alarm: OpenAlarm| pb::OpenAlarm {
        subject: alarm.subject,
        name: alarm.name,
        title: alarm.title,
        is_ending: alarm.is_ending,
        is_delivered: alarm.is_delivered,
        part_of: alarm.part_of.unwrap_or_default().to_owned(),
    };
    alarms.into_iter().map(convert).collect()
}

fn from_pb(alarms: Vec<pb::OpenAlarm>) -> Vec<OpenAlarm> {
    let convert = |alarm: pb::OpenAlarm| OpenAlarm {
        part_of: Alarm::NAMES.into_iter().find(|name| *name == alarm.part_of),
        subject: alarm.subject,
        name: alarm.name,
        title: alarm.title,
        is_ending: alarm.is_ending,
        is_delivered: alarm.is_delivered,
    };
    alarms.into_iter().map(convert).collect()
}

/// Serves the call.
pub(super) fn exchange(
    tracker: &SharedAlarmTracker,
    request: pb::ExchangeAlarmsRequest,
) -> Result<pb::ExchangeAlarmsResponse, Status> {
    let mut tracker = tracker.lock();
    let open = tracker.exchange(request.term, from_pb(request.alarms));
    let open = open.ok_or_else(|| {
        Status::failed_precondition("this node sends no notifications in that term")
    })?;

    tracker.reported_outages.extend(request.reported_outages);
    Ok(pb::ExchangeAlarmsResponse {
        alarms: to_pb(open),
        reported_outages: tracker.reported_outages.iter().cloned().collect(),
    })
}

impl PeerClient {
    /// Hands this node's knowledge to the leader of a term, and returns the leader's.
    pub async fn exchange_alarms(
        &self,
        to: NodeId,
        term: u64,
        known: SentMessages,
        timeout: Duration,
    ) -> Result<SentMessages, PeerError> {
        let request = pb::ExchangeAlarmsRequest {
            term,
            alarms: to_pb(known.alarms),
            reported_outages: known.outages,
        };
        let response = self
            .call(to, CallPriority::Ordinary, timeout, async |mut client| {
                client.exchange_alarms(request).await
            })
            .await?;
        Ok(SentMessages {
            alarms: from_pb(response.alarms),
            outages: response.reported_outages,
        })
    }
}
