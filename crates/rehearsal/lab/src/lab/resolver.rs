//! A lab's DNS server, which knows the meeting instances, and the files that direct the hosts to
//! it.
//!
//! `ip netns exec` mounts the files in `/etc/netns/NAMESPACE` over those in `/etc`, for its program
//! only.

use super::commands::enter;
use super::error::LabError;
use super::names::LabHost;
use crate::layout::{DOMAIN, Layout};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Packet, PacketFlag, RCODE, ResourceRecord};
use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fs, io, thread};

/// The folder with each namespace's own files for `/etc`.
pub(super) const OWN_FILES: &str = "/etc/netns";
/// Interval at which the idle server checks whether it must stop.
const STOP_CHECK: Duration = Duration::from_millis(200);
/// The longest query that is read, in bytes (RFC 1035).
const QUERY_MAX: usize = 512;

/// Addresses by lower-case name, without the final dot.
type Zone = BTreeMap<String, IpAddr>;

/// The running server. Its thread ends soon after the drop.
#[derive(Debug)]
pub(super) struct Resolver {
    stop: Arc<AtomicBool>,
}

impl Resolver {
    /// Starts the server in the clients' namespace, and makes it the only resolver of these hosts.
    pub(super) fn start(
        layout: &Layout,
        clients: String,
        hosts: &[LabHost],
    ) -> Result<Self, LabError> {
        let address = layout.operator();
        for host in hosts {
            let folder = files_of(&host.namespace);
            write_files(&folder, address)
                .map_err(|source| LabError::ResolverFiles { folder, source })?;
        }

        let zone: Zone = layout
            .instances
            .iter()
            .map(|one| (Layout::host_name(one), one.address.ip()))
            .collect();

        let stop = Arc::<AtomicBool>::default();
        let stopped = Arc::clone(&stop);
        let (ready_sender, ready_receiver) = mpsc::sync_channel(1);
        let run = move || match enter(&clients)
            .and_then(|()| listen(address).map_err(LabError::Resolver))
        {
            Ok(socket) => {
                drop(ready_sender.send(Ok(())));
                // A lookup counts towards a probe's timeout, so it must not wait for the clients of
                // a drill.
                twinsite_scheduling::raise_thread_priority();
                serve(&socket, &zone, &stopped);
            }
            Err(error) => drop(ready_sender.send(Err(error))),
        };
        thread::Builder::new()
            .name("lab-resolver".to_owned())
            .spawn(run)
            .map_err(LabError::Resolver)?;

        ready_receiver
            .recv()
            .map_err(|error| LabError::Resolver(io::Error::other(error)))??;
        Ok(Self { stop })
    }
}

impl Drop for Resolver {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn write_files(folder: &Path, server: IpAddr) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    fs::write(
        folder.join("resolv.conf"),
        format!("nameserver {server}\nsearch {DOMAIN}\n"),
    )?;

    // Other sources, such as systemd-resolved, would send the lab's queries to this machine's
    // resolver.
    let Ok(usual) = fs::read_to_string("/etc/nsswitch.conf") else {
        return Ok(());
    };

    let kept = usual
        .lines()
        .filter(|line| !line.trim_start().starts_with("hosts:"));
    fs::write(
        folder.join("nsswitch.conf"),
        kept.chain(["hosts: files dns\n"])
            .collect::<Vec<_>>()
            .join("\n"),
    )
}

/// Returns the folder with a namespace's own files.
pub(super) fn files_of(namespace: &str) -> PathBuf {
    Path::new(OWN_FILES).join(namespace)
}

fn listen(address: IpAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((address, 53))?;
    socket.set_read_timeout(Some(STOP_CHECK))?;
    Ok(socket)
}

fn serve(socket: &UdpSocket, zone: &Zone, stopped: &AtomicBool) {
    let mut query = [0; QUERY_MAX];
    while !stopped.load(Ordering::Relaxed) {
        if let Ok((length, from)) = socket.recv_from(&mut query)
            && let Some(response) = respond(&query[..length], zone)
        {
            // A client repeats a query whose response is lost.
            drop(socket.send_to(&response, from));
        }
    }
}

/// Returns the response to a query with one question, or `None` for any other message.
fn respond(query: &[u8], zone: &Zone) -> Option<Vec<u8>> {
    let query = Packet::parse(query)
        .ok()
        .filter(|query| !query.has_flags(PacketFlag::RESPONSE))?;
    let [question] = &query.questions[..] else {
        return None;
    };

    let mut response = Packet::new_reply(query.id());
    response.set_flags(PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_AVAILABLE);
    response.questions.push(question.clone());
    if let Some(address) = zone.get(&question.qname.to_string().to_ascii_lowercase()) {
        let data = match *address {
            IpAddr::V4(ip) => RData::A(ip.into()),
            IpAddr::V6(ip) => RData::AAAA(ip.into()),
        };
        let record = ResourceRecord::new(question.qname.clone(), CLASS::IN, 0, data);
        response
            .answers
            .extend(record.match_qtype(question.qtype).then_some(record));
    } else {
        *response.rcode_mut() = RCODE::NameError;
    }

    response.build_bytes_vec().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const QUERY: &[u8] = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x03App\x04test\0\0\x01\0\x01";

    fn zone() -> Zone {
        Zone::from([("app.test".to_owned(), "10.89.1.11".parse().unwrap())])
    }

    #[test]
    fn a_missing_record_differs_from_a_missing_name() {
        let found = respond(QUERY, &zone()).unwrap();
        assert_eq!(found[..8], *b"\x12\x34\x84\x80\0\x01\0\x01");
        assert!(found.ends_with(&[10, 89, 1, 11]), "{found:?}");

        let mut for_ipv6 = QUERY.to_vec();
        for_ipv6[QUERY.len() - 3] = 28; // the type AAAA
        assert_eq!(
            respond(&for_ipv6, &zone()).unwrap()[2..8],
            *b"\x84\x80\0\x01\0\0"
        );
        assert_eq!(
            respond(QUERY, &Zone::new()).unwrap()[2..8],
            *b"\x84\x83\0\x01\0\0"
        );
        assert_eq!(
            respond(&found, &zone()),
            None,
            "a response gets no response"
        );
    }

    proptest! {
        #[test]
        fn fuzz_queries(kept in 0..=QUERY.len(), rest in prop::collection::vec(any::<u8>(), 0..80)) {
            let query = [&QUERY[..kept], &rest].concat();
            if let Some(response) = respond(&query, &zone()) {
                prop_assert_eq!(&response[..2], &query[..2]);
            }
        }
    }
}
