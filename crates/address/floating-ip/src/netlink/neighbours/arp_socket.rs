//! One ARP socket for each interface, which all floating IPs of this process share. ARP announces a
//! floating IP's new location, and reveals other hosts that claim the address.
//!
//! Closing a packet socket waits for a read-copy-update (RCU) grace period in the kernel. With one
//! socket for each address, a killed process would take seconds to exit. That would delay the
//! guardian, which releases the addresses after the exit.

use crate::netlink::kernel::socket::network_namespace;
use parking_lot::Mutex;
use pnet_datalink::{Channel, ChannelType, Config, DataLinkSender, MacAddr, NetworkInterface};
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::os::fd::IntoRawFd;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// `ETH_P_ARP` (`include/uapi/linux/if_ether.h`).
const ETHERTYPE_ARP: u16 = 0x0806;
/// Length of an ARP message for IPv4 over Ethernet.
const MESSAGE_BYTES: usize = 28;
/// Offset of the sender's IP address in it.
const SENDER_AT: usize = 14;
/// Maximum number of messages that one call reads. It bounds the cost of a flood.
const READ_MAX: usize = 512;
/// Maximum number of messages that wait for one subscriber.
const INBOX_MAX: usize = 64;
/// Timeout for space in the send buffer.
const SEND_TIMEOUT: Duration = Duration::from_millis(20);

type Message = [u8; MESSAGE_BYTES];
type Inbox = Mutex<VecDeque<Message>>;
/// A network namespace and an interface index.
type InterfaceKey = (u64, u32);

static SOCKETS: Mutex<BTreeMap<InterfaceKey, Weak<Mutex<ArpSocket>>>> = Mutex::new(BTreeMap::new());

struct ArpSocket {
    receiver: Socket,
    sender: Box<dyn DataLinkSender>,
    /// Each subscription's queue, with the sender address whose messages the queue receives.
    inboxes: Vec<(Ipv4Addr, Weak<Inbox>)>,
}

/// The messages with one sender address. The socket closes with the last subscription.
pub(super) struct ArpSubscription {
    socket: Arc<Mutex<ArpSocket>>,
    inbox: Arc<Inbox>,
}

impl ArpSubscription {
    pub(super) fn new(sender: Ipv4Addr, interface: u32) -> io::Result<Self> {
        let mut sockets = SOCKETS.lock();
        sockets.retain(|_, socket| socket.strong_count() > 0);
        let known = sockets.entry((network_namespace(), interface)).or_default();
        let socket = known
            .upgrade()
            .map_or_else(|| ArpSocket::open(interface), Ok)?;
        *known = Arc::downgrade(&socket);

        let inbox = Arc::default();
        let mut shared = socket.lock();

        // Earlier messages may come from the former owner.
        shared.distribute()?;
        shared.inboxes.retain(|(_, inbox)| inbox.strong_count() > 0);
        shared.inboxes.push((sender, Arc::downgrade(&inbox)));
        drop(shared);
        Ok(Self { socket, inbox })
    }

    /// Broadcasts a message, if `may` allows it immediately before.
    pub(super) fn broadcast(&self, message: &[u8], may: &dyn Fn() -> bool) -> io::Result<()> {
        let sender = &mut self.socket.lock().sender;
        if !may() {
            return Ok(());
        }
        sender
            .send_to(message, None)
            .unwrap_or(Err(io::ErrorKind::WriteZero.into()))
    }

    /// Returns the messages that have arrived since the last call.
    pub(super) fn take(&self) -> io::Result<VecDeque<Message>> {
        self.socket.lock().distribute()?;
        Ok(std::mem::take(&mut self.inbox.lock()))
    }
}

impl ArpSocket {
    /// Opens the ARP socket of the interface with this index. `receiver` and `sender` are two
    /// descriptors of that one socket.
    fn open(index: u32) -> io::Result<Arc<Mutex<Self>>> {
        // With `DGRAM`, Linux adds and removes the link header. The socket starts without a
        // protocol, so that binding it waits for no grace period.
        let receiver = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
        receiver.set_nonblocking(true)?;

        // Building a link-layer socket address with `socket2` needs `unsafe`, which this project
        // forbids. So `pnet_datalink` binds the socket to `index`, and sends every frame to `mac`.
        // The other fields are placeholders.
        let name = String::new();
        let description = String::new();
        let mac = Some(MacAddr::broadcast());
        let destination = NetworkInterface {
            name,
            description,
            index,
            mac,
            ips: Vec::new(),
            flags: 0,
        };

        let config = Config {
            channel_type: ChannelType::Layer3(ETHERTYPE_ARP),
            socket_fd: Some(receiver.try_clone()?.into_raw_fd()),
            write_timeout: Some(SEND_TIMEOUT),
            promiscuous: false,
            ..Config::default()
        };
        // The library's receiver is unused, because `distribute` reads `receiver` without waiting.
        let Channel::Ethernet(sender, _) = pnet_datalink::channel(&destination, config)? else {
            return Err(io::Error::other("the interface has no link layer"));
        };

        Ok(Arc::new(Mutex::new(Self {
            receiver,
            sender,
            inboxes: Vec::new(),
        })))
    }

    fn distribute(&self) -> io::Result<()> {
        let mut message = [0; MESSAGE_BYTES];
        for _ in 0..READ_MAX {
            match (&self.receiver).read(&mut message) {
                Ok(MESSAGE_BYTES) => {}
                Ok(_) => continue,
                // The kernel reports once that the interface has been down.
                Err(error) if error.kind() == io::ErrorKind::NetworkDown => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }

            let subscribers = self
                .inboxes
                .iter()
                .filter(|(sender, _)| message[SENDER_AT..].starts_with(&sender.octets()));
            for inbox in subscribers.filter_map(|(_, inbox)| inbox.upgrade()) {
                let mut inbox = inbox.lock();
                if inbox.len() < INBOX_MAX {
                    inbox.push_back(message);
                }
            }
        }
        Ok(())
    }
}
