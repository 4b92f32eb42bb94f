//! A folder follows its cluster, and permits one founding.

use super::restores::{initial, withdraw};
use super::{SPEC, person};
use crate::bootstrap::ClusterFolder;
use crate::bootstrap::folder::read;
use std::fs;
use twinsite_model::Generation;
use twinsite_node_config::config::{self, HostConfig};
use twinsite_node_config::founding;

fn host(folder: &ClusterFolder) -> HostConfig {
    config::load_files(&folder.root.join("hosts/gra-1/node.toml")).unwrap()
}

#[test]
fn only_the_folders_own_generation_ends_the_founding() {
    let (_home, folder, _) = initial();
    assert!(folder.end_founding(Generation(1)).unwrap());
    let advice = founding::advice_for_empty_host(&host(&folder).node).unwrap();
    assert!(advice.contains("members replace gra-1"), "{advice}");

    folder.restore(&person("ada"), None).unwrap();
    assert!(!folder.end_founding(Generation(1)).unwrap());
    assert!(host(&folder).node.bootstrap);
}

#[test]
fn a_hosts_record_of_joining_lasts_until_a_restore() {
    let (_home, folder, _) = initial();
    assert!(founding::is_permitted(&host(&folder).node));

    founding::record(&host(&folder).node).unwrap();
    assert!(!founding::is_permitted(&host(&folder).node));

    folder.restore(&person("ada"), None).unwrap();
    assert!(founding::is_permitted(&host(&folder).node));
}

#[test]
fn the_hosts_files_follow_changes_and_withdrawals_without_copies() {
    let (_home, folder, mut agreed) = initial();
    folder.follow_spec(&agreed).unwrap();

    agreed.policy.failovers_max += 1;
    folder.follow_spec(&agreed).unwrap();
    let serial = withdraw(&folder, "people/ada/client.pem");

    assert_eq!(host(&folder).spec, agreed);
    assert!(host(&folder).exclusions.withdrawn.contains_key(&serial));
    assert!(!folder.root.join("cluster.toml.previous").exists());
}

#[test]
fn an_edit_that_is_not_applied_stays() {
    let (_home, folder, agreed) = initial();
    folder.follow_spec(&agreed).unwrap();

    for edited in [SPEC.replace(":3443", ":3444"), format!("{SPEC}[unfinished")] {
        fs::write(folder.spec_file(), &edited).unwrap();
        folder.follow_spec(&agreed).unwrap();
        assert_eq!(read(&folder.spec_file()).unwrap(), edited);
    }
}

#[test]
fn only_a_backup_edits_the_file_of_a_node_that_runs_from_the_folder() {
    let (_home, folder, _) = initial();
    founding::record(&host(&folder).node).unwrap();

    folder.end_founding(Generation(1)).unwrap();
    assert!(host(&folder).node.bootstrap);

    folder.save_backup(SPEC, Generation(1)).unwrap();
    assert!(!host(&folder).node.bootstrap);
}
