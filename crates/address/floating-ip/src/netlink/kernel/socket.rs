//! A netlink socket with one request in flight at a time.
//!
//! The kernel handles a request within `sendmsg`, and queues each further part of a long dump
//! within `recvmsg`. An empty socket therefore means that the response has ended. No call here
//! waits for another process.

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage,
    NetlinkPayload, NetlinkSerializable,
};
use netlink_sys::protocols::NETLINK_ROUTE;
use netlink_sys::{Socket, SocketAddr};
use rustix::io::Errno;
use std::convert::Infallible;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

/// Alignment of messages, in bytes (`NLMSG_ALIGNTO` in `include/uapi/linux/netlink.h`).
const ALIGNMENT: usize = 4;

/// A socket to one kernel subsystem.
pub(crate) struct NetlinkSocket {
    socket: Socket,
    number: u32,
}

impl NetlinkSocket {
    /// Opens the socket; `protocol` is one of `netlink_sys::protocols`.
    pub(crate) fn open(protocol: isize) -> io::Result<Self> {
        let mut socket = Socket::new(protocol)?;
        let number = socket.bind_auto()?.port_number();
        socket.connect(&SocketAddr::new(0, 0))?;
        socket.set_non_blocking(true)?;
        Ok(Self { socket, number })
    }

    /// Returns the kernel's number for this socket.
    pub(crate) const fn number(&self) -> u32 {
        self.number
    }

    /// Returns another descriptor of this socket.
    pub(crate) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.socket.as_fd().try_clone_to_owned()
    }

    /// Opens a `NETLINK_ROUTE` socket on which the kernel filters dumps, such as by routing table.
    pub(crate) fn open_strict() -> io::Result<Self> {
        let open = Self::open(NETLINK_ROUTE)?;
        // before Linux 4.20, only the caller filters
        drop(open.socket.set_netlink_get_strict_chk(true));
        Ok(open)
    }

    /// Requests a change and reads the acknowledgement.
    pub(crate) fn change<M>(&mut self, message: M, flags: u16) -> io::Result<()>
    where
        M: NetlinkSerializable + NetlinkDeserializable,
    {
        self.send(message, NLM_F_REQUEST | NLM_F_ACK | flags)?;
        self.responses::<M>().map(drop)
    }

    /// Requests one object.
    pub(crate) fn get<M>(&mut self, message: M) -> io::Result<Vec<M>>
    where
        M: NetlinkSerializable + NetlinkDeserializable,
    {
        self.send(message, NLM_F_REQUEST | NLM_F_ACK)?;
        self.responses()
    }

    /// Requests one object, and does not decode it. Fails with `ENOENT` if it is missing.
    pub(crate) fn look_up(&mut self, message: impl NetlinkSerializable) -> io::Result<()> {
        self.send(message, NLM_F_REQUEST | NLM_F_ACK)?;
        self.responses::<UndecodedMessage>().map(drop)
    }

    /// Requests a dump of all objects of a kind.
    pub(crate) fn list<M: NetlinkDeserializable>(
        &mut self,
        message: impl NetlinkSerializable,
    ) -> io::Result<Vec<M>> {
        self.send(message, NLM_F_REQUEST | NLM_F_DUMP)?;
        self.responses()
    }

    /// Sends encoded messages that the kernel applies atomically.
    pub(crate) fn transact<M: NetlinkDeserializable>(&mut self, messages: &[u8]) -> io::Result<()> {
        self.send_encoded(messages)?;
        self.responses::<M>().map(drop)
    }

    /// Reads one datagram that the kernel has sent without a request. Fails with `WouldBlock` if
    /// none is waiting.
    pub(crate) fn notifications<M: NetlinkDeserializable>(&self) -> io::Result<Vec<M>> {
        let payloads = decode(&self.socket.recv_from_full()?.0)?.into_iter();
        let messages = payloads.filter_map(|payload| match payload {
            NetlinkPayload::InnerMessage(message) => Some(message),
            _ => None,
        });
        Ok(messages.collect())
    }

    fn send<M: NetlinkSerializable>(&mut self, message: M, flags: u16) -> io::Result<()> {
        let mut bytes = Vec::new();
        encode(message, flags, &mut bytes);
        self.send_encoded(&bytes)
    }

    fn send_encoded(&mut self, bytes: &[u8]) -> io::Result<()> {
        // Discard unread responses to earlier requests. Responses thus need no sequence numbers.
        while self.receive()?.is_some() {}
        let sent = self.socket.send(bytes, 0)?;
        if sent == bytes.len() {
            Ok(())
        } else {
            Err(io::ErrorKind::WriteZero.into())
        }
    }

    /// Reads responses until the socket is empty, and returns those with data. Fails with the first
    /// error among them, or if neither an acknowledgement nor the end of a dump has arrived.
    fn responses<M: NetlinkDeserializable>(&mut self) -> io::Result<Vec<M>> {
        let mut found = Vec::new();
        let mut error_code = None;
        let mut is_done = false;
        while let Some(datagram) = self.receive()? {
            for payload in decode(&datagram)? {
                match payload {
                    NetlinkPayload::InnerMessage(inner) => found.push(inner),
                    // A dump that fails midway has a negative errno in its final message.
                    NetlinkPayload::Done(done) if done.code < 0 => {
                        error_code = error_code.or(Some(done.code));
                    }
                    NetlinkPayload::Done(_) => is_done = true,
                    NetlinkPayload::Error(error) => match error.code {
                        Some(code) => error_code = error_code.or(Some(code.get())),
                        // An error message without a code is netlink's acknowledgement.
                        None => is_done = true,
                    },
                    NetlinkPayload::Overrun(_) => {
                        return Err(io::Error::other("the kernel's response was lost"));
                    }
                    _ => {}
                }
            }
        }

        match error_code {
            Some(code) => Err(io::Error::from_raw_os_error(code.abs())),
            None if is_done => Ok(found),
            None => Err(io::Error::other(
                "the kernel did not confirm that the request is done",
            )),
        }
    }

    fn receive(&self) -> io::Result<Option<Vec<u8>>> {
        match self.socket.recv_from_full() {
            Ok((datagram, _)) => Ok(Some(datagram)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn decode<M: NetlinkDeserializable>(mut datagram: &[u8]) -> io::Result<Vec<NetlinkPayload<M>>> {
    let mut payloads = Vec::new();
    while !datagram.is_empty() {
        let message = NetlinkMessage::<M>::deserialize(datagram).map_err(invalid)?;
        let length = (message.header.length as usize).next_multiple_of(ALIGNMENT);
        datagram = datagram.get(length..).unwrap_or_default();
        payloads.push(message.payload);
    }
    Ok(payloads)
}

struct UndecodedMessage;

impl NetlinkDeserializable for UndecodedMessage {
    type Error = Infallible;
    fn deserialize(_: &NetlinkHeader, _: &[u8]) -> Result<Self, Infallible> {
        Ok(Self)
    }
}

pub(crate) fn encode<M: NetlinkSerializable>(message: M, flags: u16, bytes: &mut Vec<u8>) {
    let mut message = NetlinkMessage::new(
        NetlinkHeader::default(),
        NetlinkPayload::InnerMessage(message),
    );
    message.header.flags = flags;
    message.finalize();
    let begin = bytes.len();
    bytes.resize(begin + message.buffer_len().next_multiple_of(ALIGNMENT), 0);
    message.serialize(&mut bytes[begin..]);
}

/// Returns a number that identifies the calling thread's network namespace.
pub(crate) fn network_namespace() -> u64 {
    std::fs::metadata("/proc/thread-self/ns/net").map_or(0, |file| file.ino())
}

pub(crate) fn is_errno(error: &io::Error, errno: Errno) -> bool {
    error.raw_os_error() == Some(errno.raw_os_error())
}

pub(crate) fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
