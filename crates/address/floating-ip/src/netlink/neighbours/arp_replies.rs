//! Answers the ARP requests for a held address that the kernel ignores.
//!
//! With `arp_ignore = 2`, Linux answers only senders within a network of the interface. A floating
//! IP is assigned without a network, so its router may be in none.

use pnet_datalink::{Channel, ChannelType, Config, DataLinkSender, MacAddr, NetworkInterface};
use socket2::{Domain, Socket, Type};
use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::os::fd::IntoRawFd;
use std::time::Duration;

const ETHERTYPE_ARP: u16 = 0x0806;
/// Length of an Ethernet header with an ARP message for IPv4.
const FRAME_BYTES: usize = 42;
/// The type of the frame, and the start of an ARP message: Ethernet, IPv4, their address lengths.
const ARP_FOR_IPV4: [u8; 8] = [0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4];
const REQUEST: [u8; 2] = [0, 1];
const REPLY: [u8; 2] = [0, 2];
/// Maximum number of frames that one call reads. It bounds the cost of a flood.
const READ_MAX: usize = 512;
const SEND_TIMEOUT: Duration = Duration::from_millis(20);

/// Whether the kernel ignores requests from other networks on an interface. The higher of the two
/// settings applies.
pub(super) fn ignores_other_networks(interface: &str) -> bool {
    let setting = |name: &str| {
        let text = std::fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{name}/arp_ignore"));
        text.ok()?.trim().parse::<u8>().ok()
    };
    setting("all").max(setting(interface)) == Some(2)
}

/// Receives the requests on one interface. Its frames have their Ethernet header, because only a
/// reply to the sender itself confirms a router's entry.
pub(super) struct ArpResponder {
    address: Ipv4Addr,
    hardware: [u8; 6],
    receiver: Socket,
    sender: Box<dyn DataLinkSender>,
}

impl ArpResponder {
    pub(super) fn open(address: Ipv4Addr, index: u32, hardware: [u8; 6]) -> io::Result<Self> {
        let receiver = Socket::new(Domain::PACKET, Type::RAW, None)?;
        receiver.set_nonblocking(true)?;

        // The library binds the socket to the interface and to ARP, as in `arp_socket.rs`.
        let interface = NetworkInterface {
            name: String::new(),
            description: String::new(),
            index,
            mac: Some(MacAddr::from(hardware)),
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
        let Channel::Ethernet(sender, _) = pnet_datalink::channel(&interface, config)? else {
            return Err(io::Error::other("the interface has no link layer"));
        };

        Ok(Self {
            address,
            hardware,
            receiver,
            sender,
        })
    }

    /// Answers the waiting requests, each only if `may` allows it immediately before.
    pub(super) fn answer(&mut self, may: &dyn Fn() -> bool) -> io::Result<()> {
        let mut frame = [0; FRAME_BYTES];
        for _ in 0..READ_MAX {
            match (&self.receiver).read(&mut frame) {
                Ok(FRAME_BYTES) => {}
                Ok(_) => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }

            if let Some(reply) = reply_to(&frame, self.address, self.hardware)
                && may()
            {
                self.sender.send_to(&reply, None).transpose()?;
            }
        }
        Ok(())
    }
}

/// Returns the reply to a frame that asks for the address (RFC 826).
fn reply_to(frame: &[u8; FRAME_BYTES], address: Ipv4Addr, hardware: [u8; 6]) -> Option<Vec<u8>> {
    let asker = &frame[22..28];
    let asker_address = &frame[28..32];
    let is_request = frame[12..20] == ARP_FOR_IPV4 && frame[20..22] == REQUEST;

    // The kernel answers a probe itself, and an announcement needs no reply.
    let needs_reply = asker_address != [0; 4] && asker_address != address.octets();
    if !is_request || frame[38..42] != address.octets() || !needs_reply {
        return None;
    }

    let header = [asker, &hardware, &ARP_FOR_IPV4, &REPLY].concat();
    let addresses = [&hardware[..], &address.octets(), asker, asker_address].concat();
    Some([header, addresses].concat())
}
