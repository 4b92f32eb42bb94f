//! Kernel filters for the prober's capture sockets (classic BPF, `linux/filter.h`).

use socket2::SockFilter;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Number of bytes captured per frame.
pub(super) const FRAME_BYTES: u32 = 128;

/// `ld`, `ldh` and `ldb` absolute, `jeq`, `ret`.
const LOAD_WORD: u16 = 0x20;
const LOAD_HALF: u16 = 0x28;
const LOAD_BYTE: u16 = 0x30;
const JUMP_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;
/// Offset of the packet type (`SKF_AD_OFF + SKF_AD_PKTTYPE`), and the type of outgoing packets.
const PACKET_TYPE: u32 = 0xffff_f004;
const PACKET_OUTGOING: u32 = 4;

/// The class of frames that one socket captures, among those sent with the floating address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CaptureClass {
    /// Echo replies. They have their own socket, so that the owner's traffic cannot crowd them out.
    Answers,
    /// Everything else.
    Rest,
}

impl CaptureClass {
    fn takes(self, this: Self) -> u32 {
        if self == this { FRAME_BYTES } else { 0 }
    }
}

pub(super) fn drop_all() -> Vec<SockFilter> {
    vec![SockFilter::new(RETURN, 0, 0, 0)]
}

/// Returns a filter for incoming frames that have this address as their source or that advertise
/// it.
pub(super) fn sent_by(address: IpAddr, heard: CaptureClass) -> Vec<SockFilter> {
    match address {
        IpAddr::V4(address) => sent_by_v4(address, heard),
        IpAddr::V6(address) => sent_by_v6(address, heard),
    }
}

fn load(size: u16, offset: u32) -> SockFilter {
    SockFilter::new(size, 0, 0, offset)
}

/// Conditional jump. `yes` and `no` are the numbers of instructions to skip.
fn equal(value: u32, yes: u8, no: u8) -> SockFilter {
    SockFilter::new(JUMP_EQUAL, yes, no, value)
}

fn give(bytes: u32) -> SockFilter {
    SockFilter::new(RETURN, 0, 0, bytes)
}

fn sent_by_v4(address: Ipv4Addr, heard: CaptureClass) -> Vec<SockFilter> {
    let address = u32::from(address);
    vec![
        load(LOAD_WORD, PACKET_TYPE),
        equal(PACKET_OUTGOING, 13, 0), // outgoing: jump to the end
        load(LOAD_HALF, 12),           // ethertype
        equal(0x0806, 7, 0),           // ARP
        equal(0x0800, 0, 10),          // IPv4
        load(LOAD_WORD, 26),           // source address
        equal(address, 0, 8),
        load(LOAD_BYTE, 23), // protocol
        equal(1, 0, 4),      // ICMP
        load(LOAD_BYTE, 34), // ICMP type
        equal(0, 3, 2),      // an echo reply
        load(LOAD_WORD, 28), // ARP sender address
        equal(address, 0, 2),
        give(heard.takes(CaptureClass::Rest)),
        give(heard.takes(CaptureClass::Answers)),
        give(0),
    ]
}

/// Also matches neighbour advertisements from any source that have the address as their target.
fn sent_by_v6(address: Ipv6Addr, heard: CaptureClass) -> Vec<SockFilter> {
    let bits = address.to_bits();
    let [one, two, three, four] = [96, 64, 32, 0].map(|shift| (bits >> shift) as u32);

    vec![
        load(LOAD_WORD, PACKET_TYPE),
        equal(PACKET_OUTGOING, 28, 0), // outgoing: jump to the end
        load(LOAD_HALF, 12),           // ethertype
        equal(0x86dd, 0, 26),          // IPv6
        load(LOAD_WORD, 22),           // source address
        equal(one, 0, 10),
        load(LOAD_WORD, 26),
        equal(two, 0, 8),
        load(LOAD_WORD, 30),
        equal(three, 0, 6),
        load(LOAD_WORD, 34),
        equal(four, 0, 4),
        load(LOAD_BYTE, 20), // next header
        equal(58, 0, 14),    // ICMPv6
        load(LOAD_BYTE, 54), // ICMPv6 type
        equal(129, 13, 12),  // an echo reply
        load(LOAD_BYTE, 20), // another source: next header
        equal(58, 0, 12),
        load(LOAD_BYTE, 54),
        equal(136, 0, 10),   // a neighbour advertisement
        load(LOAD_WORD, 62), // target address
        equal(one, 0, 8),
        load(LOAD_WORD, 66),
        equal(two, 0, 6),
        load(LOAD_WORD, 70),
        equal(three, 0, 4),
        load(LOAD_WORD, 74),
        equal(four, 0, 2),
        give(heard.takes(CaptureClass::Rest)),
        give(heard.takes(CaptureClass::Answers)),
        give(0),
    ]
}
