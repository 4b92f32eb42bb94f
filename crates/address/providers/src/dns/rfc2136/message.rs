//! Writes queries and updates (RFC 2136), signs them, and verifies their responses (RFC 8945).

use super::key::TsigKey;
use crate::RoutedError;
use crate::dns::records::RecordType;
use aws_lc_rs::hmac;
use bytes::{Buf, BufMut};
use simple_dns::TYPE;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;
use twinsite_connector::name_servers::DnsResponse;

const HEADER_BYTES: usize = 12;
/// The header's flags with the operation code of an update.
const UPDATE_FLAGS: u16 = 5 << 11;
const TYPE_TSIG: u16 = 250;
const CLASS_IN: u16 = 1;
const CLASS_NONE: u16 = 254;
const CLASS_ANY: u16 = 255;
/// Seconds by which the clocks of both ends may differ. RFC 8945 recommends this value.
const FUDGE: u16 = 300;
/// Maximum length of one string in a TXT record.
const TEXT_BYTES_MAX: usize = 255;

/// The sections of a message, in their order. An update uses them for other purposes than a query.
#[derive(Clone, Copy)]
enum Section {
    Question,
    Prerequisite,
    Update,
    Additional,
}

impl Section {
    /// Returns the position of the section's number of records in the header.
    const fn count_at(self) -> usize {
        4 + 2 * self as usize
    }
}

/// A message without a signature. Prerequisites must be added before the changes.
pub(super) struct Message(Vec<u8>);

impl Message {
    pub(super) fn query(name: &str, kind: TYPE) -> Self {
        Self::new(0, name, kind)
    }

    pub(super) fn update(zone: &str) -> Self {
        Self::new(UPDATE_FLAGS, zone, TYPE::SOA)
    }

    fn new(flags: u16, name: &str, kind: TYPE) -> Self {
        let mut bytes = Vec::new();
        bytes.put_u16(fastrand::u16(..));
        bytes.put_u16(flags);
        bytes.resize(HEADER_BYTES, 0);

        add_to_count(&mut bytes, Section::Question, 1);
        put_name(&mut bytes, name);
        bytes.put_u16(kind.into());
        bytes.put_u16(CLASS_IN);
        Self(bytes)
    }

    /// Requires that a name has no record of a type.
    pub(super) fn require_no_set(&mut self, name: &str, kind: TYPE) {
        self.put_record(
            Section::Prerequisite,
            name,
            (kind.into(), CLASS_NONE),
            0,
            &[],
        );
    }

    /// Requires a record. All required records of a name and type must equal the whole set.
    pub(super) fn require(&mut self, name: &str, kind: RecordType, value: &str) {
        let data = record_data(kind, value);
        self.put_record(
            Section::Prerequisite,
            name,
            (kind.on_wire().into(), CLASS_IN),
            0,
            &data,
        );
    }

    pub(super) fn add(&mut self, name: &str, kind: RecordType, value: &str, ttl: Duration) {
        let ttl = u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX);
        let data = record_data(kind, value);
        self.put_record(
            Section::Update,
            name,
            (kind.on_wire().into(), CLASS_IN),
            ttl,
            &data,
        );
    }

    pub(super) fn remove(&mut self, name: &str, kind: RecordType, value: &str) {
        let data = record_data(kind, value);
        self.put_record(
            Section::Update,
            name,
            (kind.on_wire().into(), CLASS_NONE),
            0,
            &data,
        );
    }

    fn put_record(
        &mut self,
        section: Section,
        name: &str,
        (kind, class): (u16, u16),
        ttl: u32,
        data: &[u8],
    ) {
        add_to_count(&mut self.0, section, 1);
        put_name(&mut self.0, name);
        self.0.put_u16(kind);
        self.0.put_u16(class);
        self.0.put_u32(ttl);
        put_with_length(&mut self.0, data);
    }

    /// Appends the signature. `now` is in seconds since 1970.
    pub(super) fn sign(mut self, key: &TsigKey, now: u64) -> SignedMessage {
        let id = u16::from_be_bytes([self.0[0], self.0[1]]);
        let mut signature = Signature {
            signed_at: now,
            fudge: FUDGE,
            ..Signature::default()
        };
        let covered = [self.0.as_slice(), &signature.variables(key)].concat();
        signature.mac = hmac::sign(&key.secret, &covered).as_ref().to_vec();

        let mut data = Vec::new();
        put_name(&mut data, &key.algorithm);
        data.put_uint(signature.signed_at, 6);
        data.put_u16(signature.fudge);
        put_with_length(&mut data, &signature.mac);
        data.put_u16(id);
        data.put_u16(signature.error);
        put_with_length(&mut data, &signature.other);

        self.put_record(
            Section::Additional,
            &key.name,
            (TYPE_TSIG, CLASS_ANY),
            0,
            &data,
        );
        SignedMessage {
            bytes: self.0,
            id,
            mac: signature.mac,
        }
    }
}

/// The fields of a TSIG record.
#[derive(Default)]
struct Signature {
    signed_at: u64,
    fudge: u16,
    mac: Vec<u8>,
    error: u16,
    other: Vec<u8>,
}

impl Signature {
    /// Returns the data that the MAC covers after the message (RFC 8945 section 4.3.3).
    fn variables(&self, key: &TsigKey) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_name(&mut bytes, &key.name);
        bytes.put_u16(CLASS_ANY);
        bytes.put_u32(0);
        put_name(&mut bytes, &key.algorithm);
        bytes.put_uint(self.signed_at, 6);
        bytes.put_u16(self.fudge);
        bytes.put_u16(self.error);
        put_with_length(&mut bytes, &self.other);
        bytes
    }

    /// Returns the signature at the end of a message, and the position of its record.
    fn find(message: &[u8]) -> Option<(Self, usize)> {
        let count = |section: Section| {
            let bytes = message.get(section.count_at()..)?.first_chunk()?;
            Some(usize::from(u16::from_be_bytes(*bytes)))
        };
        let mut rest = message.get(HEADER_BYTES..)?;
        for _ in 0..count(Section::Question)? {
            skip_name(&mut rest)?;
            rest.try_get_u32().ok()?;
        }

        let others = count(Section::Additional)?.checked_sub(1)?;
        for _ in 0..count(Section::Prerequisite)? + count(Section::Update)? + others {
            take_record(&mut rest)?;
        }

        let position = message.len() - rest.len();
        let (TYPE_TSIG, mut data) = take_record(&mut rest)? else {
            return None;
        };
        skip_name(&mut data)?;
        let signed_at = data.try_get_uint(6).ok()?;
        let fudge = data.try_get_u16().ok()?;
        let mac = take_with_length(&mut data)?.to_vec();
        let _original_id = data.try_get_u16().ok()?;

        let signature = Self {
            signed_at,
            fudge,
            mac,
            error: data.try_get_u16().ok()?,
            other: take_with_length(&mut data)?.to_vec(),
        };
        Some((signature, position))
    }
}

pub(super) struct SignedMessage {
    pub(super) bytes: Vec<u8>,
    id: u16,
    mac: Vec<u8>,
}

impl SignedMessage {
    /// Checks that a response comes from a holder of the key. Its MAC covers that of the request, so
    /// an earlier response cannot be replayed.
    pub(super) fn verify(
        &self,
        key: &TsigKey,
        mut bytes: Vec<u8>,
    ) -> Result<Response, SignatureError> {
        let code = ResponseCode(bytes.get(3).ok_or(SignatureError::Invalid)? & 0x0f);
        let Some((signature, position)) = Signature::find(&bytes) else {
            return match code {
                // A server does not sign its refusal of a zone or a key that it does not know.
                ResponseCode::REFUSED | ResponseCode::NOT_AUTHORIZED => Ok(Response {
                    code,
                    id: self.id,
                    bytes: Vec::new(),
                }),
                _ => Err(SignatureError::Invalid),
            };
        };
        if signature.error != 0 {
            return Err(SignatureError::Rejected(signature.error));
        }

        bytes.truncate(position);
        add_to_count(&mut bytes, Section::Additional, -1);
        let mut covered = Vec::new();
        put_with_length(&mut covered, &self.mac);
        covered.extend([bytes.as_slice(), &signature.variables(key)].concat());
        hmac::verify(&key.secret, &covered, &signature.mac).map_err(|_| SignatureError::Invalid)?;

        Ok(Response {
            code,
            id: self.id,
            bytes,
        })
    }
}

/// A response whose records are authentic.
pub(super) struct Response {
    pub(super) code: ResponseCode,
    id: u16,
    /// The message without its signature; empty if it had none.
    bytes: Vec<u8>,
}

impl Response {
    pub(super) fn records_of(&self, name: &str) -> DnsResponse {
        DnsResponse::parse(&self.bytes, self.id, name).unwrap_or_default()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ResponseCode(u8);

impl ResponseCode {
    pub(super) const SUCCESS: Self = Self(0);
    pub(super) const SERVER_FAILURE: Self = Self(2);
    const REFUSED: Self = Self(5);
    /// A set exists, although a prerequisite forbids it.
    pub(super) const SET_EXISTS: Self = Self(7);
    /// A set differs from the prerequisites.
    pub(super) const SET_MISSING: Self = Self(8);
    const NOT_AUTHORIZED: Self = Self(9);
}

impl fmt::Display for ResponseCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMES: [&str; 11] = [
            "NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED", "YXDOMAIN",
            "YXRRSET", "NXRRSET", "NOTAUTH", "NOTZONE",
        ];
        match NAMES.get(usize::from(self.0)) {
            Some(name) => f.write_str(name),
            None => write!(f, "the code {}", self.0),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SignatureError {
    /// The server has rejected the request's signature with this error code.
    Rejected(u16),
    /// The response has no valid signature.
    Invalid,
}

impl SignatureError {
    /// Describes the error of the server at this host.
    pub(super) fn at(self, host: &str) -> RoutedError {
        let cause = match self {
            Self::Rejected(16) => "BADSIG; copy the key's secret from the server",
            // Knot also answers so if the zone's rules do not name the key.
            Self::Rejected(17) => {
                "BADKEY; the server must know its name and algorithm, and allow the key to update \
                 the zone"
            }
            Self::Rejected(18) => {
                "BADTIME; the clocks of both hosts must agree within five minutes"
            }
            Self::Rejected(_) => "see its log",
            Self::Invalid => {
                let why = format!("the response of the name server {host} has no valid signature");
                return RoutedError::Unanswered(why);
            }
        };
        RoutedError::Refused(format!("the name server {host} rejects the key: {cause}"))
    }
}

/// Changes a number in the header, which the message must have.
fn add_to_count(message: &mut [u8], section: Section, change: i16) {
    let bytes = &mut message[section.count_at()..][..2];
    let count = u16::from_be_bytes([bytes[0], bytes[1]]).wrapping_add_signed(change);
    bytes.copy_from_slice(&count.to_be_bytes());
}

/// Writes a valid domain name without compression.
fn put_name(bytes: &mut Vec<u8>, name: &str) {
    for label in name.split('.') {
        bytes.put_u8(label.len() as u8);
        bytes.put_slice(label.as_bytes());
    }
    bytes.put_u8(0);
}

fn put_with_length(bytes: &mut Vec<u8>, data: &[u8]) {
    bytes.put_u16(data.len() as u16);
    bytes.put_slice(data);
}

fn record_data(kind: RecordType, value: &str) -> Vec<u8> {
    match (kind, value.parse()) {
        (RecordType::A, Ok(IpAddr::V4(address))) => address.octets().into(),
        (RecordType::Aaaa, Ok(IpAddr::V6(address))) => address.octets().into(),
        _ => {
            let strings = value.as_bytes().chunks(TEXT_BYTES_MAX);
            strings
                .flat_map(|text| [&[text.len() as u8], text].concat())
                .collect()
        }
    }
}

fn skip_name(rest: &mut &[u8]) -> Option<()> {
    loop {
        match rest.try_get_u8().ok()? {
            0 => return Some(()),
            // A pointer to an earlier name has two bytes, and ends this one.
            0xc0.. => return rest.try_get_u8().ok().map(drop),
            length => rest.split_off(..usize::from(length))?,
        };
    }
}

/// Returns the type and the data of the next record.
fn take_record<'a>(rest: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    skip_name(rest)?;
    let kind = rest.try_get_u16().ok()?;
    let _class = rest.try_get_u16().ok()?;
    let _ttl = rest.try_get_u32().ok()?;
    Some((kind, take_with_length(rest)?))
}

fn take_with_length<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = rest.try_get_u16().ok()?;
    rest.split_off(..usize::from(length))
}
