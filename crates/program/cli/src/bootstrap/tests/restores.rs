//! A restore and a renewal respect the folder's exclusions, and a rehearsal predicts the restore.

use super::{SPEC, founded, person, serials};
use crate::bootstrap::folder::{HOST_CERTIFICATE, HOST_KEY, read};
use crate::bootstrap::{ClusterFolder, ClusterFolderError};
use std::fs;
use tempfile::TempDir;
use twinsite_model::{
    CertificateSerial, ClusterSpec, Exclusions, Generation, NodeId, Role, WallTime, Withdrawal,
    spec,
};
use twinsite_node_config::certificate_status::CertificateStatus;
use twinsite_node_config::config;

/// Returns a folder as `init` leaves it.
pub(super) fn initial() -> (TempDir, ClusterFolder, ClusterSpec) {
    let home = tempfile::tempdir().unwrap();
    let folder = ClusterFolder::at(home.path());
    founded(&folder);
    folder.store_spec(SPEC).unwrap();
    (home, folder, spec::from_toml(SPEC).unwrap())
}

fn serial(folder: &ClusterFolder, file: &str) -> CertificateSerial {
    CertificateStatus::read_without_ca(&read(&folder.root.join(file)).unwrap())
        .unwrap()
        .serial
}

pub(super) fn withdraw(folder: &ClusterFolder, file: &str) -> CertificateSerial {
    let serial = serial(folder, file);
    let withdrawal = Withdrawal {
        since: WallTime(1),
        by: "admin bob".to_owned(),
        reason: "stolen".to_owned(),
    };
    let withdrawn = [(serial.clone(), withdrawal)].into();
    folder
        .record_exclusions(&Exclusions {
            withdrawn,
            ..Exclusions::default()
        })
        .unwrap();
    serial
}

#[test]
fn each_restore_gets_a_new_generation_also_without_a_backup() {
    let (_home, folder, _) = initial();
    let restore = |last| folder.restore(&person("ada"), last).unwrap().generation.0;
    assert_eq!([None, None, Some(7), Some(1)].map(restore), [2, 3, 8, 9]);
    folder.save_backup(SPEC, Generation(1)).unwrap();
    assert_eq!(restore(None), 10);
}

#[test]
fn a_restore_gives_every_host_the_exclusions() {
    let (home, folder, spec) = initial();
    let person_serial = withdraw(&folder, "people/ada/client.pem");
    let host_serial = withdraw(&folder, "hosts/sbg-1/credentials/node.pem");
    let removed = [(NodeId(2), Some(spec.nodes[1].name.clone()))].into();
    folder
        .record_exclusions(&Exclusions {
            removed,
            ..Exclusions::default()
        })
        .unwrap();
    folder.record_exclusions(&Exclusions::default()).unwrap();
    fs::remove_dir_all(home.path().join("people/ada")).unwrap();
    let generated = folder.generate_hosts(&spec, SPEC, &folder.authority(&spec).unwrap());
    assert!(matches!(
        generated,
        Err(ClusterFolderError::Removed { id: NodeId(2), .. })
    ));

    let restored = folder.restore(&person("ada"), None).unwrap();
    assert!(restored.files.client.is_none() && !home.path().join("people/ada").exists());
    assert_ne!(
        serial(&folder, "hosts/sbg-1/credentials/node.pem"),
        host_serial
    );
    assert_eq!(restored.files.hosts.len(), 4);
    for (node, files) in &restored.files.hosts {
        let loaded = config::load(&files.join("node.toml")).unwrap();
        assert!(
            [&person_serial, &host_serial]
                .iter()
                .all(|it| loaded.exclusions.withdrawn.contains_key(it))
        );
        assert!(
            loaded.exclusions.removed.contains_key(&NodeId(2))
                && loaded.spec.node(NodeId(2)).is_none()
        );
        assert!(
            loaded.node.bootstrap,
            "any majority must be able to found the cluster"
        );
        let invited = folder.files_of(&restored.spec, &node.name).unwrap();
        assert!(invited.iter().any(|(name, _)| name == "exclusions.toml"));
    }
}

#[test]
fn a_renewal_gives_a_withdrawn_holder_nothing() {
    let (home, folder, spec) = initial();
    folder.certify(&spec, Role::Admin, &person("bob")).unwrap();
    withdraw(&folder, "people/ada/client.pem");
    withdraw(&folder, "hosts/sbg-1/credentials/node.pem");
    assert_eq!(
        folder.admin(),
        Some(home.path().join("people/bob/client.toml"))
    );
    let renew = |only: &[&str]| {
        let only: Vec<_> = only.iter().map(|name| (*name).to_owned()).collect();
        folder.renew(&spec, &only).map(|(_, renewed)| renewed)
    };
    let names: Vec<_> = renew(&[])
        .unwrap()
        .into_iter()
        .map(|one| one.name)
        .collect();
    assert_eq!(names, ["gra-1", "gra-2", "sbg-2", "wit-1", "bob"]);
    assert!(matches!(
        renew(&["ada"]),
        Err(ClusterFolderError::Withdrawn { .. })
    ));
    assert!(renew(&["sbg-1"]).unwrap()[0].was_withdrawn);

    folder.certify(&spec, Role::Viewer, &person("ada")).unwrap();
    assert_eq!(renew(&["ada"]).unwrap().len(), 1);
}

#[test]
fn a_rehearsal_changes_nothing_and_names_a_damaged_file() {
    let (home, folder, spec) = initial();
    let config = home.path().join("hosts/sbg-1/node.toml");
    let entries = || home.path().read_dir().unwrap().count();
    let state = || (read(&config).unwrap(), entries(), serials(&folder, &spec));
    let before = state();
    folder.rehearse_restore(&person("admin")).unwrap();
    assert_eq!(state(), before);

    for file in [
        config.clone(),
        home.path().join("exclusions.toml"),
        folder.spec_file(),
    ] {
        fs::write(&file, "damaged = true").unwrap();
        let problem = folder.rehearse_restore(&person("admin")).unwrap_err();
        assert!(problem.starts_with(file.to_str().unwrap()), "{problem}");
    }
    assert!(
        folder.record_exclusions(&Exclusions::default()).is_err(),
        "a damaged record is not replaced"
    );
}

#[test]
fn a_restore_replaces_a_host_key_that_does_not_fit() {
    let (home, folder, _) = initial();
    let [one, other] = ["hosts/gra-1", "hosts/gra-2"].map(|host| home.path().join(host));
    let before = read(&one.join(HOST_CERTIFICATE)).unwrap();
    fs::copy(other.join(HOST_KEY), one.join(HOST_KEY)).unwrap();
    folder.restore(&person("ada"), None).unwrap();
    assert_ne!(read(&one.join(HOST_CERTIFICATE)).unwrap(), before);
}
