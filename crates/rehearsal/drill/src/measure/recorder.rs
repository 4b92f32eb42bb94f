//! Records the clients' observations during a drill.

use super::downloads::Download;
use super::holders::HolderPeriod;
use super::{AnnouncedSample, ResponseRecord, Tunnel};
use crate::http_client::Failure;
use crate::process_name::ProcessName;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};
use twinsite_model::UpstreamName;

/// Maximum number of records of each kind. A drill of several hours at full load stays below it.
const RECORDS_MAX: usize = 4_000_000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientRequestCounts {
    /// Requests that got a response.
    pub ok: u64,
    /// Successful requests that needed a retry or a wait for a listener, as in a browser.
    pub retried: u64,
    /// Failed requests, by reason.
    pub failed: BTreeMap<Failure, u64>,
    /// Failed attempts that were retried, by reason. A client without retries would see these.
    pub hidden: BTreeMap<Failure, u64>,
}

impl ClientRequestCounts {
    /// Returns the total number of failed requests.
    pub fn failures(&self) -> u64 {
        self.failed.values().sum()
    }

    /// Returns the number of attempts that were refused or got no reply to the connection attempt.
    pub fn refused(&self) -> u64 {
        self.attempts()
            .filter(|(failure, _)| is_connect_failure(*failure))
            .map(|(_, count)| count)
            .sum()
    }

    /// Returns the attempts that connected but got no good response, by reason. A reason may appear
    /// twice.
    pub fn broken(&self) -> impl Iterator<Item = (Failure, u64)> {
        self.attempts()
            .filter(|(failure, _)| !is_connect_failure(*failure))
    }

    fn attempts(&self) -> impl Iterator<Item = (Failure, u64)> {
        self.failed
            .iter()
            .chain(&self.hidden)
            .map(|(failure, count)| (*failure, *count))
    }
}

fn is_connect_failure(failure: Failure) -> bool {
    matches!(failure, Failure::Refused | Failure::Unanswered)
}

/// All recorded observations.
#[derive(Debug, Clone, Default)]
pub struct Recording {
    /// Every answer, roughly in the order of reception.
    pub answers: Vec<ResponseRecord>,
    /// Requests of the keep-alive clients.
    pub requests: ClientRequestCounts,
    /// Times and reasons of keep-alive requests that failed despite retries.
    pub failures: Vec<(Instant, Failure)>,
    /// The new connections.
    pub connects: ClientRequestCounts,
    /// The large downloads, in the order of their ends.
    pub downloads: Vec<Download>,
    /// The record of every WebSocket. The index is its number.
    pub tunnels: Vec<Tunnel>,
    /// Times at which a participant lost its login.
    pub logins_lost: Vec<Instant>,
    /// Times at which the meeting server rejected a participant permanently.
    pub participants_lost: Vec<Instant>,
    /// Samples of the instances' announced addresses.
    pub announced: Vec<AnnouncedSample>,
    /// Which processes listened on the floating address.
    pub listeners: Vec<OwnerPeriod>,
    /// Which hosts of a lab held the floating address.
    pub holders: Vec<HolderPeriod>,
    /// The worst scheduling delay of this process.
    pub lag: Duration,
    /// Whether records were dropped, which makes the recording unreliable.
    pub overflow: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClientTotals {
    /// Requests that got a response.
    pub answers: u64,
    /// Requests of patient clients that failed despite retries.
    pub failed: u64,
}

/// The recorder that all clients of a drill share.
#[derive(Debug, Default)]
pub struct Recorder(Mutex<Recording>);

impl Recorder {
    fn lock(&self) -> MutexGuard<'_, Recording> {
        self.0.lock()
    }

    pub fn answer(&self, answer: ResponseRecord) {
        let recording = &mut *self.lock();
        push(&mut recording.answers, answer, &mut recording.overflow);
    }

    /// Counts a request of a keep-alive client that was answered.
    pub fn request_ok(&self, retried: bool) {
        let requests = &mut self.lock().requests;
        requests.ok += 1;
        requests.retried += u64::from(retried);
    }

    /// Counts a request of a keep-alive client that failed.
    pub fn request_failed(&self, failure: Failure) {
        let recording = &mut *self.lock();
        *recording.requests.failed.entry(failure).or_default() += 1;
        push(
            &mut recording.failures,
            (Instant::now(), failure),
            &mut recording.overflow,
        );
    }

    /// Counts a failed attempt that its client retries.
    pub fn attempt_failed(&self, failure: Failure) {
        *self.lock().requests.hidden.entry(failure).or_default() += 1;
    }

    /// Counts a new connection with its one request.
    pub fn connect(&self, outcome: Result<(), Failure>) {
        let connects = &mut self.lock().connects;
        match outcome {
            Ok(()) => connects.ok += 1,
            Err(failure) => *connects.failed.entry(failure).or_default() += 1,
        }
    }

    /// Records the outcome of a large download.
    pub fn download(&self, download: Download) {
        let recording = &mut *self.lock();
        push(&mut recording.downloads, download, &mut recording.overflow);
    }

    /// Returns the large downloads so far.
    pub fn downloads(&self) -> Vec<Download> {
        self.lock().downloads.clone()
    }

    /// Records a new WebSocket and returns its number, or `None` if the recording is full.
    pub fn tunnel_opened(&self, tunnel: Tunnel) -> Option<usize> {
        let recording = &mut *self.lock();
        let number = recording.tunnels.len();
        push(&mut recording.tunnels, tunnel, &mut recording.overflow);
        (recording.tunnels.len() > number).then_some(number)
    }

    /// Records that a message arrived on a WebSocket.
    pub fn tunnel_message_received(&self, number: usize, at: Instant) {
        if let Some(tunnel) = self.lock().tunnels.get_mut(number) {
            tunnel.last = tunnel.last.max(at);
        }
    }

    /// Records that a participant lost or abandoned its WebSocket.
    pub fn tunnel_lost(&self, number: usize, at: Instant) {
        if let Some(tunnel) = self.lock().tunnels.get_mut(number) {
            tunnel.lost.get_or_insert(at);
        }
    }

    /// Records that a participant lost its login.
    pub fn login_lost(&self, at: Instant) {
        let recording = &mut *self.lock();
        push(&mut recording.logins_lost, at, &mut recording.overflow);
    }

    /// Records that the meeting server rejected a participant permanently.
    pub fn participant_lost(&self, at: Instant) {
        let recording = &mut *self.lock();
        push(
            &mut recording.participants_lost,
            at,
            &mut recording.overflow,
        );
    }

    /// Records a sample of an instance's announced address.
    pub fn announced(&self, sample: AnnouncedSample) {
        let recording = &mut *self.lock();
        push(&mut recording.announced, sample, &mut recording.overflow);
    }

    /// Records which processes listen on the floating address.
    pub fn listeners(&self, period: OwnerPeriod) {
        let recording = &mut *self.lock();
        push(&mut recording.listeners, period, &mut recording.overflow);
    }

    /// Records which hosts of a lab hold the floating address.
    pub fn holders(&self, period: HolderPeriod) {
        let recording = &mut *self.lock();
        push(&mut recording.holders, period, &mut recording.overflow);
    }

    /// Records a scheduling delay of this process.
    pub fn lag(&self, lag: Duration) {
        let recording = &mut *self.lock();
        recording.lag = recording.lag.max(lag);
    }

    /// Returns the number of responses so far, and of failed requests of patient clients.
    pub fn totals(&self) -> ClientTotals {
        let recording = self.lock();
        ClientTotals {
            answers: recording.requests.ok + recording.connects.ok,
            failed: recording.requests.failures(),
        }
    }

    /// Returns a copy of the recording.
    pub fn recording(&self) -> Recording {
        self.lock().clone()
    }

    /// Returns the record of every WebSocket so far.
    pub fn tunnels(&self) -> Vec<Tunnel> {
        self.lock().tunnels.clone()
    }

    /// Returns the last announced address of each of these instances.
    pub fn announced_last<'a>(
        &self,
        instances: impl Iterator<Item = &'a UpstreamName>,
    ) -> BTreeMap<&'a UpstreamName, Option<IpAddr>> {
        let recording = self.lock();
        let last = |name: &'a UpstreamName| {
            let sample = recording
                .announced
                .iter()
                .rev()
                .find(|sample| sample.instance == *name);
            (name, sample.and_then(|sample| sample.address))
        };
        instances.map(last).collect()
    }

    /// Returns the number of open WebSocket connections.
    pub fn tunnels_up(&self) -> usize {
        self.lock()
            .tunnels
            .iter()
            .filter(|tunnel| tunnel.lost.is_none())
            .count()
    }

    /// When the last answer came through the floating address.
    pub fn last_answer(&self) -> Option<Instant> {
        let recording = self.lock();
        let newest = recording
            .answers
            .iter()
            .rev()
            .find(|answer| answer.floating);
        newest.map(|answer| answer.received)
    }

    /// Returns the time and identity of the last response through the floating address that names
    /// its node.
    pub fn last_identity(&self) -> Option<(Instant, super::ResponderIdentity)> {
        let recording = self.lock();
        let mut newest = recording
            .answers
            .iter()
            .rev()
            .filter(|answer| answer.floating);
        newest.find_map(|answer| Some((answer.received, answer.identity.clone()?)))
    }
}

fn push<T>(records: &mut Vec<T>, record: T, overflow: &mut bool) {
    if records.len() < RECORDS_MAX {
        records.push(record);
    } else {
        *overflow = true;
    }
}

/// A period in which the same processes listened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerPeriod {
    /// Start of the period.
    pub from: Instant,
    /// End of the period.
    pub to: Instant,
    /// The listening processes.
    pub owners: BTreeSet<ProcessName>,
}
