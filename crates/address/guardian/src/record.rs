//! The guardian's record for its successor: the watched processes and their addresses.
//!
//! A guardian may be killed and restarted while its node hangs. The hung node cannot reconnect, so
//! the new guardian needs the record. The file is not synced, because it only has to outlive the
//! guardian. After a reboot (a new boot ID) no process is left to watch.
//!
//! A separate thread writes the file, so that a blocked file system cannot stop the guardian. An
//! outdated record is safe: its deadlines are earlier, and a later guardian kills a recorded
//! process that does not report.

use super::LeasedAddress;
use super::protocol::{Frame, decode, encode};
use prost::Message;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use tokio::sync::watch;
use twinsite_model::Incarnation;
use twinsite_scheduling::raise_thread_priority;

const FILE: &str = "guardian.record";
/// Size limit for reading the record. A hundred addresses take about ten kilobytes.
const BYTES_MAX: u64 = 4 << 20;
/// Size of the header: length and checksum.
const HEADER_BYTES: usize = 8;
/// Stack size of the writing thread. The guardian locks all its memory.
const STACK_BYTES: usize = 256 << 10;

/// The guardian's record of one incarnation of a node.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ProcessRecord {
    pub(super) incarnation: Incarnation,
    pub(super) pid: u32,
    /// Start time in kernel ticks. Together with the PID it identifies a process uniquely.
    pub(super) started: u64,
    /// Each address with its lease deadline and slack.
    pub(super) held: Vec<LeasedAddress>,
}

/// The record file. Clones share it.
#[derive(Clone)]
pub(super) struct Record {
    content: watch::Sender<RecordContent>,
    /// Wakes the writing thread, which ends with the last clone.
    wake: SyncSender<()>,
    /// The version that the thread has last tried to write.
    written: watch::Receiver<u64>,
}

#[derive(Clone)]
struct RecordContent {
    /// Number of changes so far.
    version: u64,
    incarnations: BTreeMap<Incarnation, Arc<ProcessRecord>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Wire {
    #[prost(string, tag = "1")]
    boot: String,
    #[prost(message, repeated, tag = "2")]
    incarnations: Vec<ProcessRecordWire>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ProcessRecordWire {
    #[prost(fixed64, tag = "1")]
    incarnation: u64,
    #[prost(uint32, tag = "2")]
    pid: u32,
    #[prost(uint64, tag = "3")]
    started: u64,
    /// Frames, as the node sent them.
    #[prost(bytes = "vec", tag = "4")]
    held: Vec<u8>,
}

impl Record {
    /// Opens the file, and returns the processes that the previous guardian watched.
    pub(super) fn open(data: &Path) -> io::Result<(Self, Vec<ProcessRecord>)> {
        let path = data.join(FILE);
        let file = File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(path)?;
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?
            .trim()
            .to_owned();
        let mut bytes = Vec::new();
        (&file).take(BYTES_MAX).read_to_end(&mut bytes)?;

        let incarnations = match read(&bytes) {
            Some((written_at, incarnations)) if written_at == boot => incarnations,
            Some(_) => Vec::new(),
            None if bytes.is_empty() => Vec::new(),
            None => {
                tracing::warn!("record of the previous guardian is unreadable");
                Vec::new()
            }
        };

        // A single write, so that a kill cannot leave a partial record.
        let write = move |bytes: &[u8]| file.write_all_at(bytes, 0);
        let record = Self::start(boot, &incarnations, write)?;
        Ok((record, incarnations))
    }

    /// Starts the thread that passes the newest content to `write` after each change. Changes
    /// during a write share the next one. `incarnations` is the initial content, which is not
    /// written until the first change.
    fn start(
        boot: String,
        incarnations: &[ProcessRecord],
        write: impl Fn(&[u8]) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let incarnations = incarnations
            .iter()
            .map(|recorded| (recorded.incarnation, Arc::new(recorded.clone())))
            .collect();
        let (content, newest) = watch::channel(RecordContent {
            version: 0,
            incarnations,
        });

        // One pending wake-up is enough, because the thread always takes the newest content.
        let (wake, woken) = sync_channel(1);
        let (done, written) = watch::channel(0);
        thread::Builder::new()
            .name("record".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || {
                // `flush` waits for this thread, which a busy host would delay at normal priority.
                raise_thread_priority();
                for () in woken {
                    let RecordContent {
                        version,
                        incarnations,
                    } = newest.borrow().clone();
                    if let Err(error) = write(&bytes(&boot, incarnations.values().map(Arc::as_ref)))
                    {
                        tracing::warn!(%error, "writing the record for a later guardian failed");
                    }

                    // A failed write counts too, so that `flush` does not wait for it forever.
                    done.send_replace(version);
                }
            })?;

        Ok(Self {
            content,
            wake,
            written,
        })
    }

    /// Whether the record has an incarnation.
    pub(super) fn has(&self, incarnation: Incarnation) -> bool {
        self.content
            .borrow()
            .incarnations
            .contains_key(&incarnation)
    }

    /// Waits until the changes so far are written.
    pub(super) async fn flush(&self) {
        let version = self.content.borrow().version;
        drop(
            self.written
                .clone()
                .wait_for(|written| *written >= version)
                .await,
        );
    }

    /// Records an incarnation and its current addresses.
    pub(super) fn put(&self, recorded: ProcessRecord) {
        self.change(|incarnations| {
            drop(incarnations.insert(recorded.incarnation, Arc::new(recorded)));
        });
    }

    /// Removes an incarnation that has exited and whose addresses are free.
    pub(super) fn remove(&self, incarnation: Incarnation) {
        self.change(|incarnations| drop(incarnations.remove(&incarnation)));
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<Incarnation, Arc<ProcessRecord>>)) {
        self.content.send_modify(|content| {
            change(&mut content.incarnations);
            content.version += 1;
        });
        let _already_woken = self.wake.try_send(());
    }
}

fn bytes<'l>(boot: &str, incarnations: impl Iterator<Item = &'l ProcessRecord>) -> Vec<u8> {
    let incarnations = incarnations.map(|recorded| ProcessRecordWire {
        incarnation: recorded.incarnation.0,
        pid: recorded.pid,
        started: recorded.started,
        held: recorded
            .held
            .iter()
            .flat_map(|(holding, until, slack)| {
                encode(&Frame::Holding {
                    holding: holding.clone(),
                    until: *until,
                    slack: *slack,
                })
            })
            .collect(),
    });

    with_header(
        &Wire {
            boot: boot.to_owned(),
            incarnations: incarnations.collect(),
        }
        .encode_to_vec(),
    )
}

fn with_header(body: &[u8]) -> Vec<u8> {
    let mut bytes = u32::try_from(body.len())
        .unwrap_or(u32::MAX)
        .to_le_bytes()
        .to_vec();
    bytes.extend_from_slice(&crc32c::crc32c(body).to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

/// Decodes the file into its boot ID and its processes; `None` if it is damaged. Bytes after the
/// stated length are ignored, because a write does not truncate the file.
fn read(bytes: &[u8]) -> Option<(String, Vec<ProcessRecord>)> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (sum, rest) = rest.split_first_chunk::<{ HEADER_BYTES - 4 }>()?;
    let body = rest.get(..u32::from_le_bytes(*length) as usize)?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*sum) {
        return None;
    }

    let wire = Wire::decode(body).ok()?;
    let incarnations = wire.incarnations.into_iter().map(|recorded| {
        // The addresses are stored as `Holding` frames of the node's protocol, so any other frame
        // means damage.
        let mut frames = recorded.held;
        let mut held = Vec::new();
        while let Some(frame) = decode(&mut frames).ok()? {
            let Frame::Holding {
                holding,
                until,
                slack,
            } = frame
            else {
                return None;
            };
            held.push((holding, until, slack));
        }

        Some(ProcessRecord {
            incarnation: Incarnation(recorded.incarnation),
            pid: recorded.pid,
            started: recorded.started,
            held,
        })
    });
    Some((wire.boot, incarnations.collect::<Option<_>>()?))
}

#[cfg(test)]
mod tests {
    use super::super::HeldAddress;
    use super::*;
    use std::time::Duration;
    use twinsite_model::{BootTime, FloatingIpName, Token};

    fn process(incarnation: u64) -> ProcessRecord {
        let holding = |epoch| HeldAddress {
            ip: FloatingIpName::new("public").unwrap(),
            addresses: vec!["127.0.0.10:80".parse().unwrap()],
            interface: Some(twinsite_model::InterfaceName::new("eth0").unwrap()),
            token: Token::new(1, epoch),
        };
        let until = BootTime(Duration::from_millis(1_234));
        let held = vec![(holding(1), until, Duration::from_millis(20)); 2];
        ProcessRecord {
            incarnation: Incarnation(incarnation),
            pid: 77,
            started: 99,
            held,
        }
    }

    #[tokio::test]
    async fn a_blocked_write_delays_no_change() {
        let (sender, writes) = sync_channel(0); // a write blocks until the test receives it
        let write = move |bytes: &[u8]| sender.send(bytes.to_vec()).map_err(io::Error::other);
        let record = Record::start("boot".to_owned(), &[], write).unwrap();
        (1..=1_000).for_each(|incarnation| record.put(process(incarnation)));
        (1..1_000).for_each(|incarnation| record.remove(Incarnation(incarnation)));
        assert!(
            tokio::time::timeout(Duration::from_millis(20), record.flush())
                .await
                .is_err()
        );

        drop(record);
        let writes: Vec<_> = writes.iter().collect();
        assert!(writes.len() <= 2, "only the newest content waits");
        assert_eq!(read(writes.last().unwrap()).unwrap().1, [process(1_000)]);
    }

    #[tokio::test]
    async fn the_next_guardian_reads_the_record() {
        let data = tempfile::tempdir().unwrap();
        let (record, before) = Record::open(data.path()).unwrap();
        assert_eq!(before, []);
        record.put(process(1));
        record.put(process(2));
        record.remove(Incarnation(1)); // shorter than the previous content
        record.flush().await;
        let (_, incarnations) = Record::open(data.path()).unwrap();
        assert_eq!(incarnations, [process(2)]);
    }

    #[test]
    fn a_corrupt_record_or_one_from_another_boot_is_ignored() {
        let noted = bytes("this boot", [process(3)].iter());
        assert_eq!(
            read(&noted),
            Some(("this boot".to_owned(), vec![process(3)]))
        );

        for at in 0..noted.len() {
            let mut flipped = noted.clone();
            flipped[at] ^= 1;
            assert_eq!(read(&flipped), None, "byte {at}");
        }

        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join(FILE), noted).unwrap();
        assert_eq!(Record::open(data.path()).unwrap().1, []);
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// Damage that the checksum misses: a record that parses must round-trip.
        #[test]
        fn fuzz_guardian_record(body in twinsite_fuzz::mutated(vec![
            bytes("boot", [process(1), process(2)].iter())[HEADER_BYTES..].to_vec()
        ])) {
            if let Some((boot, incarnations)) = read(&with_header(&body)) {
                proptest::prop_assert_eq!(read(&bytes(&boot, incarnations.iter())), Some((boot, incarnations)));
            }
        }
    }
}
