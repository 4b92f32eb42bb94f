//! Estimates the memory that h2 holds for a client, for its [limit](crate::runtime::memory).

use super::STREAMS_MAX;
use super::flood::TrafficReport;
use crate::exchange::headers;
use crate::http2::received::ReceivedBodies;
use crate::runtime::memory::{Charge, MemoryAccount};
use bytes::Bytes;
use http::{HeaderMap, Request};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

/// Size of a header's entry in a map, with the map's spare room.
const HEADER_BYTES: usize = 192;
/// Factor between the limit of a head and its decoded size, if it consists of empty headers.
const DECODING_FACTOR: usize = 6;

/// The charges that a connection's streams share.
#[derive(Debug)]
pub(crate) struct StreamBuffers {
    account: Arc<MemoryAccount>,
    pub(crate) uploads: Rc<ReceivedBodies>,
    /// Number and largest size of the response heads that may be unwritten. They outlive the tasks
    /// of their streams.
    heads: Cell<(usize, usize)>,
    /// Counts those heads, and the unread input.
    queued: RefCell<Charge>,
    head_bytes_max: usize,
}

/// Response data that counts until h2 has written or discarded it.
struct ChargedData {
    data: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl StreamBuffers {
    pub(super) fn new(account: &Arc<MemoryAccount>, head_bytes_max: u32) -> Rc<Self> {
        Rc::new(Self {
            account: Arc::clone(account),
            uploads: Rc::default(),
            heads: Cell::default(),
            queued: RefCell::new(account.charge(0)),
            head_bytes_max: head_bytes_max as usize,
        })
    }

    /// Returns the charge for a request's head, and for its copy on the way to an upstream.
    pub(super) fn charge_request_head<B>(&self, request: &Request<B>) -> Charge {
        let uri = request.uri();
        let headers = request.headers();
        let target = uri
            .path_and_query()
            .map_or(0, |target| target.as_str().len());
        let host = uri.authority().map_or(0, |host| host.as_str().len());
        let text = request.method().as_str().len() + target + 2 * host + headers::size(headers);
        self.account.charge(3 * text + HEADER_BYTES * headers.len())
    }

    pub(super) fn response_head(&self, headers: &HeaderMap) {
        let (count, largest) = self.heads.get();
        let bytes = headers::size(headers) + HEADER_BYTES * headers.len();
        self.heads.set((
            count + usize::from(count < STREAMS_MAX as usize),
            largest.max(bytes),
        ));
    }

    pub(super) fn charge_response_data(&self, data: Bytes) -> Bytes {
        Bytes::from_owner(ChargedData {
            _charge: self.account.charge(data.len()),
            data,
        })
    }

    /// Updates the charges after h2 has read and written all that it can.
    ///
    /// h2 does not show the size of an unfinished head or of unread trailers, so they count with
    /// their limit.
    pub(super) fn settle(&self, traffic: &TrafficReport, is_stalled: bool) {
        if !is_stalled {
            self.heads.set((0, 0));
        }

        let (count, largest) = self.heads.get();
        let read = traffic.read_bytes.replace(0);
        let sent = traffic.heads.get();
        let head_bytes = DECODING_FACTOR * self.head_bytes_max;
        let mut bytes = count * largest + usize::from(sent.is_unfinished) * head_bytes;

        // Buffers have spare room, and frames that have just arrived keep the buffers of these reads.
        let unread = self.uploads.compact();
        if unread > 0 {
            bytes += 2 * unread + read;
        }
        bytes += sent.trailers.min(self.uploads.count()) * head_bytes;
        self.queued.borrow_mut().set(bytes);
    }
}
