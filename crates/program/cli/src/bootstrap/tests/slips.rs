//! No slip with the folder loses a key or an edit.

use super::{SPEC, founded, person};
use crate::bootstrap::folder::{HOST_CERTIFICATE, read};
use crate::bootstrap::{ClusterFolder, ClusterFolderError};
use std::fs;
use twinsite_model::{Generation, Role, spec};

#[test]
fn no_command_replaces_a_missing_authority() {
    let home = tempfile::tempdir().unwrap();
    let folder = ClusterFolder::at(home.path());
    let spec = spec::from_toml(SPEC).unwrap();
    founded(&folder);
    folder.store_spec(SPEC).unwrap();

    let own_key = home.path().join("people/ada/client.key");
    let before = read(&own_key).unwrap();
    fs::remove_file(home.path().join("authority/ca.key")).unwrap();
    for _ in ["without the key", "without the authority's folder"] {
        folder.create_authority(&spec).unwrap();
        assert!(matches!(
            folder.authority(&spec),
            Err(ClusterFolderError::NoAuthority(_))
        ));
        assert!(folder.certify(&spec, Role::Admin, &person("ada")).is_err());
        assert!(folder.restore(&person("ada"), None).is_err());
        assert!(
            folder
                .rehearse_restore(&person("ada"))
                .unwrap_err()
                .contains("ca.key: not found")
        );
        assert_eq!(read(&own_key).unwrap(), before);
        fs::remove_dir_all(home.path().join("authority")).ok();
    }
}

#[test]
fn the_files_of_another_cluster_are_refused() {
    let home = tempfile::tempdir().unwrap();
    let spec = spec::from_toml(SPEC).unwrap();
    let [own, other, absent] =
        ["own", "other", "absent"].map(|name| ClusterFolder::at(home.path().join(name)));
    founded(&other);
    let caller = fs::read(founded(&own).hosts[0].1.join(HOST_CERTIFICATE)).unwrap();
    own.check_caller(&caller).unwrap();
    assert!(matches!(
        other.check_caller(&caller),
        Err(ClusterFolderError::OtherCluster(_))
    ));
    assert!(matches!(
        absent.check_caller(&caller),
        Err(ClusterFolderError::NoFolder(_))
    ));

    fs::copy(other.authority_file("ca.key"), own.authority_file("ca.key")).unwrap();
    assert!(matches!(
        own.authority(&spec),
        Err(ClusterFolderError::WrongKey(_))
    ));
    fs::copy(other.authority_file("ca.pem"), own.authority_file("ca.pem")).unwrap();
    assert!(matches!(
        own.authority(&spec),
        Err(ClusterFolderError::WrongAuthority(_))
    ));
}

#[test]
fn backups_keep_every_edit_that_was_not_applied() {
    let home = tempfile::tempdir().unwrap();
    let folder = ClusterFolder::at(home.path());
    let edits = ["monday", "tuesday"].map(|name| format!("{SPEC}\n[[route]]\nname = '{name}'\n"));
    for edit in &edits {
        fs::write(folder.spec_file(), edit).unwrap();
        folder.save_backup(SPEC, Generation(1)).unwrap();
        folder.save_backup(SPEC, Generation(1)).unwrap();
    }

    let text = |name: &str| read(&home.path().join(name)).unwrap();
    assert_eq!(text("cluster.toml"), SPEC);
    assert_eq!(
        ["cluster.toml.previous.1", "cluster.toml.previous"].map(text),
        edits
    );
}

#[test]
fn a_generated_file_is_copied_only_if_it_was_edited() {
    let home = tempfile::tempdir().unwrap();
    let folder = ClusterFolder::at(home.path());
    let spec = spec::from_toml(SPEC).unwrap();
    founded(&folder);

    let edited = [
        "hosts/gra-1/cluster.toml",
        "hosts/gra-1/client.toml",
        "people/ada/client.toml",
    ];
    for name in edited {
        fs::write(home.path().join(name), "# mine").unwrap();
    }

    let changed = format!("{SPEC}# changed\n");
    folder
        .generate(
            &spec,
            &changed,
            &folder.authority(&spec).unwrap(),
            &person("ada"),
        )
        .unwrap();
    for name in edited {
        assert_eq!(
            read(&home.path().join(format!("{name}.previous"))).unwrap(),
            "# mine"
        );
    }

    assert_eq!(
        read(&home.path().join("hosts/gra-2/cluster.toml")).unwrap(),
        changed
    );
    assert!(
        !home
            .path()
            .join("hosts/gra-2/cluster.toml.previous")
            .exists()
    );
}
