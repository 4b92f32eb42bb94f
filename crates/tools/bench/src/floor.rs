//! The floor of the comparison: one `epoll` loop that copies bytes between each client and one
//! upstream.
//!
//! It ends TLS with rustls. It parses no HTTP, has no timers, and its writes block.

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection};
use std::io::{self, BufRead, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const READ_BYTES: usize = 256 << 10;

#[derive(clap::Args)]
pub(crate) struct FloorOptions {
    plain: SocketAddr,
    tls: SocketAddr,
    upstream: SocketAddr,
    /// A file with the certificate and its key
    identity: PathBuf,
}

struct Pair {
    client: TcpStream,
    tls: Option<Box<ServerConnection>>,
    /// Opened for the first request, because a handshake needs no upstream.
    upstream: Option<TcpStream>,
}

struct Floor {
    epoll: OwnedFd,
    upstream: SocketAddr,
}

/// Serves until the process ends.
pub(crate) fn serve(options: &FloorOptions) -> io::Result<()> {
    let config = Arc::new(tls_config(&options.identity).map_err(io::Error::other)?);
    let floor = Floor {
        epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
        upstream: options.upstream,
    };
    let listeners = [
        TcpListener::bind(options.plain)?,
        TcpListener::bind(options.tls)?,
    ];
    for (key, listener) in listeners.iter().enumerate() {
        listener.set_nonblocking(true)?;
        rustix::net::sockopt::set_tcp_nodelay(listener, true)?;
        floor.watch(listener, key)?;
    }

    let mut events = Vec::with_capacity(1_024);
    let mut buffer = vec![0; READ_BYTES];

    let mut pairs: Vec<Option<Pair>> = Vec::new();
    loop {
        rustix::io::retry_on_intr(|| epoll::wait(&floor.epoll, spare_capacity(&mut events), None))?;
        for epoll::Event { flags, data, .. } in events.drain(..) {
            let key = data.u64() as usize;
            if let Some(listener) = listeners.get(key) {
                while let Ok((client, _)) = listener.accept() {
                    let tls = (key == 1)
                        .then(|| ServerConnection::new(Arc::clone(&config)).map(Box::new));
                    let pair = Pair {
                        client,
                        tls: tls.transpose().map_err(io::Error::other)?,
                        upstream: None,
                    };
                    let index = pair.index();
                    floor.watch(&pair.client, 2 * index)?;
                    pairs.resize_with(pairs.len().max(index + 1), || None);
                    pairs[index] = Some(pair);
                }
            } else {
                let is_closing = flags.contains(EventFlags::RDHUP);
                pairs[key / 2].take_if(|pair| {
                    floor
                        .copy(pair, key % 2 == 1, is_closing, &mut buffer)
                        .is_err()
                });
            }
        }
    }
}

fn tls_config(identity: &Path) -> Result<ServerConfig, Box<dyn std::error::Error + Send + Sync>> {
    let builder =
        ServerConfig::builder_with_provider(Arc::new(twinsite_connector::crypto_provider()));
    let chain = vec![CertificateDer::from_pem_file(identity)?];
    let key = PrivateKeyDer::from_pem_file(identity)?;
    Ok(builder
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)?)
}

impl Floor {
    /// The listeners have the keys 0 and 1. A client has twice its index, and its upstream one
    /// more.
    fn watch(&self, socket: impl AsFd, key: usize) -> io::Result<()> {
        let flags = EventFlags::IN | EventFlags::RDHUP | EventFlags::ET;
        Ok(epoll::add(
            &self.epoll,
            socket,
            EventData::new_u64(key as u64),
            flags,
        )?)
    }

    /// Copies all waiting bytes of one side. The end of its stream is an error.
    fn copy(
        &self,
        pair: &mut Pair,
        is_response: bool,
        is_closing: bool,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        loop {
            let Some(source) = (if is_response {
                pair.upstream.as_ref()
            } else {
                Some(&pair.client)
            }) else {
                return Ok(());
            };

            let count = match recv(source, &mut *buffer, RecvFlags::DONTWAIT) {
                Err(Errno::AGAIN) => return Ok(()),
                Ok((0, _)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                received => received?.0,
            };
            if is_response {
                pair.respond(&buffer[..count])?;
            } else {
                self.request(pair, &buffer[..count])?;
            }

            if count < buffer.len() && !is_closing {
                return Ok(());
            }
        }
    }

    fn request(&self, pair: &mut Pair, mut bytes: &[u8]) -> io::Result<()> {
        let key = 2 * pair.index() + 1;
        let mut send = |bytes: &[u8]| {
            if let Some(upstream) = &mut pair.upstream {
                return upstream.write_all(bytes);
            }
            let upstream = pair.upstream.insert(TcpStream::connect(self.upstream)?);
            upstream.set_nodelay(true)?;
            self.watch(&*upstream, key)?;
            upstream.write_all(bytes)
        };
        let Some(tls) = &mut pair.tls else {
            return send(bytes);
        };

        while !bytes.is_empty() && tls.read_tls(&mut bytes)? > 0 {
            tls.process_new_packets().map_err(io::Error::other)?;
            let mut reader = tls.reader();
            while let Ok(plain @ [_, ..]) = reader.fill_buf() {
                let count = send(plain).map(|()| plain.len())?;
                reader.consume(count);
            }
        }

        pair.flush()
    }
}

impl Pair {
    fn index(&self) -> usize {
        self.client.as_raw_fd().unsigned_abs() as usize
    }

    fn respond(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            return self.client.write_all(bytes);
        };
        tls.set_buffer_limit(None);
        tls.writer().write_all(bytes)?;
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        while let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write()) {
            tls.write_tls(&mut self.client)?;
        }
        Ok(())
    }
}
