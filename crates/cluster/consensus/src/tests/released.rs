//! Replays the data that each release has stored. `released/README.md` describes the files.

use crate::changes::StateBroadcast;
use crate::disk::{Disk, DiskIdentity, RedbDisk};
use crate::raft_types::Types;
use crate::state_machine::StateMachine;
use crate::{TokioRuntime, wire};
use flate2::read::GzDecoder;
use openraft::storage::RaftStateMachine;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;
use twinsite_membership::MembershipCheck;
use twinsite_model::encoding::{decode_state, encode_state};
use twinsite_model::{ClusterName, Format, Generation, NodeId, State};

type Raft = Types<TokioRuntime>;

const RELEASED_FORMATS: [u32; 7] = [8, 13, 14, 16, 17, 18, 19];

fn folder(format: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("released/v{format}"))
}

/// Returns a data directory with the files of a release.
fn unpack(release: &Path) -> TempDir {
    let directory = TempDir::new().unwrap();
    let watermark = RedbDisk::WATERMARK_FILE;
    fs::copy(release.join(watermark), directory.path().join(watermark)).unwrap();

    let packed = File::open(release.join("consensus.redb.gz")).unwrap();
    let mut database = File::create(directory.path().join(RedbDisk::FILE)).unwrap();
    io::copy(&mut GzDecoder::new(packed), &mut database).unwrap();
    directory
}

/// Installs the snapshot of a data directory, and applies the entries that follow it.
async fn replay(directory: &Path) -> Arc<State> {
    let identity = DiskIdentity {
        cluster: ClusterName::new("kept").unwrap(),
        node: NodeId(1),
        new_disk: 0,
        new_generation: Generation(1),
    };
    let disk = Arc::new(RedbDisk::open_existing(directory, &identity).unwrap());
    let contents = disk.load().unwrap();
    let published = Arc::new(StateBroadcast::new(16, MembershipCheck::default()));
    let mut machine = StateMachine::new(
        Arc::clone(&published),
        disk,
        contents.snapshot,
        Format::NEWEST,
    )
    .unwrap();

    let mut next_index = 0;
    let snapshot = RaftStateMachine::<Raft>::get_current_snapshot(&mut machine).await;
    if let Some(snapshot) = snapshot.unwrap() {
        next_index = snapshot.meta.last_log_id.unwrap().index + 1;
        RaftStateMachine::<Raft>::install_snapshot(&mut machine, &snapshot.meta, snapshot.snapshot)
            .await
            .unwrap();
    }

    let later = contents
        .log
        .into_iter()
        .filter(|(index, _)| *index >= next_index);
    let entries: Vec<_> = later
        .map(|(_, bytes)| Ok((wire::to_entry(wire::decode(&bytes).unwrap()).unwrap(), None)))
        .collect();
    RaftStateMachine::<Raft>::apply(&mut machine, futures_util::stream::iter(entries))
        .await
        .unwrap();
    published.state()
}

#[tokio::test]
async fn the_data_of_every_release_gives_the_same_state_as_ever() {
    for format in RELEASED_FORMATS {
        let directory = unpack(&folder(format));
        let replayed = replay(directory.path()).await;
        assert_eq!(replayed.format, Format(format));

        let path = folder(format).join("state.bin");
        if !path.exists() && std::env::var_os("TWINSITE_ADD_GOLDEN").is_some() {
            fs::write(&path, encode_state(&replayed)).unwrap();
        }
        let expected = decode_state(&fs::read(&path).unwrap()).unwrap();
        assert_eq!(*replayed, expected, "format {format}");
    }
}

#[test]
fn the_previous_release_has_left_its_data() {
    assert!(
        RELEASED_FORMATS.contains(&Format::PREVIOUS.0),
        "add the data of the previous release, as released/README.md says"
    );
}
