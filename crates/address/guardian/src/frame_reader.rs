//! The guardian's end of a connection.

use crate::protocol::{FRAME_BYTES_MAX, Frame, WATCHED, decode};
use rustix::cmsg_space;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use tokio::io::Interest;
use tokio::net::UnixStream;

/// Reads frames from a connection. Cancel-safe.
pub(super) struct FrameReader {
    stream: UnixStream,
    buffer: Vec<u8>,
    /// The descriptor that came with a frame.
    attachment: Option<OwnedFd>,
}

impl FrameReader {
    pub(super) const fn new(stream: UnixStream) -> Self {
        Self {
            stream,
            buffer: Vec::new(),
            attachment: None,
        }
    }

    pub(super) const fn take_attachment(&mut self) -> Option<OwnedFd> {
        self.attachment.take()
    }

    /// Returns the next frame; `None` when the connection is closed.
    pub(super) async fn next(&mut self) -> io::Result<Option<Frame>> {
        loop {
            if let Some(frame) = self.decoded()? {
                return Ok(Some(frame));
            }

            let read = || receive(&self.stream, &mut self.buffer, &mut self.attachment);
            if self.stream.async_io(Interest::READABLE, read).await? == 0 {
                return Ok(None);
            }
        }
    }

    /// Returns a frame that has already arrived.
    pub(super) fn ready(&mut self) -> io::Result<Option<Frame>> {
        // The runtime may not have noticed the bytes yet. `next` reports any error.
        drop(receive(
            &self.stream,
            &mut self.buffer,
            &mut self.attachment,
        ));
        self.decoded()
    }

    fn decoded(&mut self) -> io::Result<Option<Frame>> {
        decode(&mut self.buffer).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// Confirms to the process that it is watched.
    pub(super) fn acknowledge(&self) -> io::Result<()> {
        Ok(rustix::io::write(&self.stream, &[WATCHED]).map(drop)?)
    }
}

/// Appends the bytes that have arrived, and returns their number. It never blocks.
fn receive(
    stream: &UnixStream,
    buffer: &mut Vec<u8>,
    attachment: &mut Option<OwnedFd>,
) -> io::Result<usize> {
    let mut bytes = [0; FRAME_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let slices = &mut [IoSliceMut::new(&mut bytes)];
    let length = recvmsg(stream, slices, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;

    if let Some(RecvAncillaryMessage::ScmRights(mut descriptors)) = control.drain().next() {
        *attachment = descriptors.next();
    }
    buffer.extend_from_slice(&bytes[..length]);
    Ok(length)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::encode;

    #[tokio::test]
    async fn a_frame_is_read_before_the_runtime_has_noticed_it() {
        let (stream, node) = UnixStream::pair().unwrap();
        rustix::io::write(&node, &encode(&Frame::Alive)).unwrap();
        let mut reader = FrameReader::new(stream);
        assert_eq!(reader.ready().unwrap(), Some(Frame::Alive));
        reader.acknowledge().unwrap();
    }
}
