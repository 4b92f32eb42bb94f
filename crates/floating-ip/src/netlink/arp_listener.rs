//! One socket that receives ARP for all addresses of this process.
//!
//! Closing a packet socket waits for a grace period. With one for each address, a killed process would take seconds to
//! exit, and its guardian could not release the addresses until then.

use super::socket::network_namespace;
use socket2::{Domain, Protocol, Socket, Type};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// `ETH_P_ARP` (`include/uapi/linux/if_ether.h`).
pub(super) const ETHERTYPE_ARP: u16 = 0x0806;
/// Length of an ARP message for IPv4 over Ethernet.
const MESSAGE_BYTES: usize = 28;
/// Offset of the sender's IP address in it.
const SENDER_AT: usize = 14;
/// Maximum number of messages that one call reads, and that wait for one subscriber. It bounds the cost of a flood.
const MESSAGES_MAX: usize = 64;

type Message = [u8; MESSAGE_BYTES];
type Inbox = Mutex<VecDeque<Message>>;

/// The listeners, by network namespace.
static LISTENERS: Mutex<BTreeMap<u64, Weak<Mutex<ArpListener>>>> = Mutex::new(BTreeMap::new());

struct ArpListener {
    socket: Socket,
    inboxes: Vec<(Ipv4Addr, Weak<Inbox>)>,
}

/// The messages with one sender address. The socket closes with the last subscription.
pub(super) struct ArpSubscription {
    listener: Arc<Mutex<ArpListener>>,
    inbox: Arc<Inbox>,
}

impl ArpSubscription {
    pub(super) fn new(sender: Ipv4Addr) -> io::Result<Self> {
        let mut listeners = locked(&LISTENERS);
        let known = listeners.entry(network_namespace()).or_default();
        let listener = known.upgrade().map_or_else(ArpListener::open, Ok)?;
        *known = Arc::downgrade(&listener);
        let (inbox, mut shared) = (Arc::default(), locked(&listener));
        // Earlier messages may come from the former owner.
        shared.distribute()?;
        shared.inboxes.retain(|(_, inbox)| inbox.strong_count() > 0);
        shared.inboxes.push((sender, Arc::downgrade(&inbox)));
        drop(shared);
        Ok(Self { listener, inbox })
    }

    /// Returns the messages that have arrived since the last call.
    pub(super) fn take(&self) -> io::Result<VecDeque<Message>> {
        locked(&self.listener).distribute()?;
        Ok(std::mem::take(&mut locked(&self.inbox)))
    }
}

impl ArpListener {
    fn open() -> io::Result<Arc<Mutex<Self>>> {
        // No link header, so that Linux delivers the bare ARP message.
        let socket =
            Socket::new(Domain::PACKET, Type::DGRAM, Some(Protocol::from(i32::from(ETHERTYPE_ARP.to_be()))))?;
        socket.set_nonblocking(true)?;
        Ok(Arc::new(Mutex::new(Self { socket, inboxes: Vec::new() })))
    }

    fn distribute(&self) -> io::Result<()> {
        let mut message = [0; MESSAGE_BYTES];
        for _ in 0..MESSAGES_MAX {
            match (&self.socket).read(&mut message) {
                Ok(MESSAGE_BYTES) => {}
                Ok(_) => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
            let subscribers =
                self.inboxes.iter().filter(|(sender, _)| message[SENDER_AT..].starts_with(&sender.octets()));
            for inbox in subscribers.filter_map(|(_, inbox)| inbox.upgrade()) {
                let mut inbox = locked(&inbox);
                if inbox.len() < MESSAGES_MAX {
                    inbox.push_back(message);
                }
            }
        }
        Ok(())
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
