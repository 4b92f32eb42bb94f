//! Tests of the files that a cluster's folder writes, keeps and renews.

mod following;
mod restores;
mod slips;

use super::error::ClusterFolderError;
use super::folder::{ClusterFolder, GeneratedFiles, HOST_CERTIFICATE, HOST_FILES, HOST_KEY, read};
use crate::client_file::ClientFile;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use twinsite_model::{ClusterSpec, Generation, NodeId, PersonName, Principal, Role, spec};
use twinsite_node_config::certificate_status::CertificateStatus;
use twinsite_node_config::config;
use twinsite_node_config::identity::TlsCredentials;

const SPEC: &str = include_str!("../../../../../deploy/example/cluster.toml");

fn founded(folder: &ClusterFolder) -> GeneratedFiles {
    let spec = spec::from_toml(SPEC).unwrap();
    folder.create_authority(&spec).unwrap();
    folder
        .generate(
            &spec,
            SPEC,
            &folder.authority(&spec).unwrap(),
            &person("ada"),
        )
        .unwrap()
}

fn person(name: &str) -> PersonName {
    PersonName::new(name).unwrap()
}

#[test]
fn every_host_gets_a_complete_configuration() {
    let home = tempfile::tempdir().unwrap();
    let folder = ClusterFolder::at(home.path().join("meet"));
    let first = founded(&folder);
    assert_eq!(first.hosts.len(), 5);

    for (node, files) in &first.hosts {
        let loaded = config::load(&files.join("node.toml")).unwrap();
        assert_eq!(loaded.me.id, node.id);
        assert!(
            loaded.node.bootstrap,
            "any majority must be able to found the cluster"
        );

        let credentials = TlsCredentials::load(&loaded.node.tls).unwrap();
        credentials
            .check_node(&loaded.node.tls.cert, &loaded.spec.cluster, node.id)
            .unwrap();
        credentials.peer_tls().unwrap();

        let mode = fs::metadata(&loaded.node.tls.key)
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);

        ClientFile::find(Some(&files.join("client.toml"))).unwrap();
        let named = HOST_FILES
            .iter()
            .filter(|(file, _)| files.join(file).is_file());
        assert_eq!(named.count(), HOST_FILES.len());
    }

    let client = ClientFile::find(first.client.as_deref()).unwrap();
    assert!(client.endpoints.len() == 5 && client.tls.key.is_file());
}

#[test]
fn regenerating_keeps_keys_and_manual_edits() {
    let home = tempfile::tempdir().unwrap();
    let folder = ClusterFolder::at(home.path());
    let (_, host) = founded(&folder).hosts.remove(0);
    let kept = [HOST_KEY, "node.toml"].map(|file| host.join(file));
    let changed = read(&kept[1]).unwrap() + "\n[lab]\nexit_with_stdin = true\n";
    fs::write(&kept[1], &changed).unwrap();
    let before = kept.clone().map(|file| read(&file).unwrap());
    founded(&folder);
    assert_eq!(kept.map(|file| read(&file).unwrap()), before);

    folder.write_initial_spec("# mine").unwrap();
    assert!(matches!(
        folder.write_initial_spec("# another"),
        Err(ClusterFolderError::Exists(_))
    ));
    assert_eq!(read(&folder.spec_file()).unwrap(), "# mine");
    fs::write(home.path().join("authority/ca.key"), "nonsense").unwrap();
    let spec = spec::from_toml(SPEC).unwrap();
    assert!(matches!(
        folder.authority(&spec),
        Err(ClusterFolderError::Authority { .. })
    ));
    fs::write(
        home.path().join("authority/ca.key"),
        "-----BEGIN ENCRYPTED PRIVATE KEY-----",
    )
    .unwrap();
    assert!(matches!(
        folder.authority(&spec),
        Err(ClusterFolderError::EncryptedKey(_))
    ));
}

#[test]
fn a_host_with_another_id_gets_another_certificate() {
    let home = tempfile::tempdir().unwrap();
    let folder = ClusterFolder::at(home.path());
    let (node, host) = founded(&folder).hosts.remove(0);
    let names = || {
        CertificateStatus::read_without_ca(&read(&host.join(HOST_CERTIFICATE)).unwrap())
            .unwrap()
            .names
    };
    assert_eq!(names(), ["twinsite://meet/node/1"]);

    // The host was replaced: the same name under a new id.
    let mut spec = spec::from_toml(SPEC).unwrap();
    spec.nodes[0].id = NodeId(6);
    folder
        .save_backup(&spec::to_toml(&spec).unwrap(), Generation(1))
        .unwrap();
    folder
        .generate_hosts(
            &spec,
            &read(&folder.spec_file()).unwrap(),
            &folder.authority(&spec).unwrap(),
        )
        .unwrap();
    folder.join_only(&node.name).unwrap();
    assert_eq!(names(), ["twinsite://meet/node/6"]);
    let loaded = config::load(&host.join("node.toml")).unwrap();
    assert!(loaded.me.id == NodeId(6) && !loaded.node.bootstrap);
    let credentials = TlsCredentials::load(&loaded.node.tls).unwrap();
    credentials
        .check_node(&loaded.node.tls.cert, &loaded.spec.cluster, NodeId(6))
        .unwrap();
    // So that `scp -r HOST/.` leaves /etc/twinsite open to the service.
    assert_eq!(
        fs::metadata(&host).unwrap().permissions().mode() & 0o777,
        0o750
    );
}

fn serials(folder: &ClusterFolder, spec: &ClusterSpec) -> Vec<String> {
    folder
        .issued(spec)
        .unwrap()
        .into_iter()
        .map(|issued| issued.serial)
        .collect()
}

#[test]
fn all_certificates_are_renewed_and_the_former_ones_stay_known() {
    let home = tempfile::tempdir().unwrap();
    let folder = ClusterFolder::at(home.path());
    let spec = spec::from_toml(SPEC).unwrap();
    assert!(matches!(
        folder.renew(&spec, &[]),
        Err(ClusterFolderError::NoAuthority(_))
    ));
    founded(&folder);
    folder
        .certify(&spec, Role::Viewer, &PersonName::new("eva").unwrap())
        .unwrap();
    let former = serials(&folder, &spec);
    assert_eq!(former.len(), 7, "five hosts and two people");

    let (authority, renewed) = folder.renew(&spec, &[]).unwrap();
    assert_eq!(
        authority.pem(),
        read(&home.path().join("authority/ca.pem")).unwrap(),
        "it lasts long enough"
    );
    assert_eq!(renewed.len(), 7);
    assert!(renewed.iter().any(
        |one| matches!(&one.holder, Principal::Person(Role::Viewer, eva) if eva.as_str() == "eva")
    ));
    let known = serials(&folder, &spec);
    assert_eq!(known[..7], former);
    assert_eq!(
        known[7..],
        renewed
            .iter()
            .map(|one| one.status.serial.to_string())
            .collect::<Vec<_>>()
    );

    let (_, one) = folder.renew(&spec, &["sbg-1".to_owned()]).unwrap();
    assert_eq!(
        one.iter().map(|one| one.name.as_str()).collect::<Vec<_>>(),
        ["sbg-1"]
    );
    let Err(unknown) = folder.renew(&spec, &["sgb-1".to_owned()]) else {
        panic!("there is no sgb-1")
    };
    assert!(
        unknown.to_string().contains("`sgb-1`; known names: gra-1"),
        "{unknown}"
    );

    // Without the list, the certificates are found from their files.
    fs::remove_file(home.path().join("authority/issued")).unwrap();
    assert_eq!(serials(&folder, &spec).len(), 7);
    assert_eq!(
        folder.admin(),
        Some(home.path().join("people/ada/client.toml"))
    );
}

#[test]
fn the_folder_gets_the_specification_and_keeps_the_former() {
    let home = tempfile::tempdir().unwrap();
    let folder = ClusterFolder::at(home.path());
    assert_eq!(
        [
            folder.store_spec(SPEC).unwrap(),
            folder.store_spec(SPEC).unwrap()
        ],
        [None, None]
    );

    let changed = format!("{SPEC}# changed\n");
    let former = folder.store_spec(&changed).unwrap().unwrap();
    assert_eq!(
        [former, folder.spec_file()].map(|file| fs::read_to_string(file).unwrap()),
        [SPEC, &changed]
    );
}

#[test]
fn the_default_folder_is_never_a_guess_between_two() {
    let home = tempfile::tempdir().unwrap();
    let mut found = Vec::new();
    for name in ["shop", "wiki"] {
        for part in ["cluster.toml", "hosts", "people"] {
            fs::create_dir_all(home.path().join(name).join(part)).unwrap();
        }
        found.push(super::folder::folder_in(home.path()).display().to_string());
    }
    assert_eq!(found, ["shop", "meet"]);

    let error = ClusterFolder::at(home.path().join("meet")).require_unambiguous();
    assert!(error.unwrap_err().to_string().contains("(shop, wiki)"));
}

#[test]
fn git_takes_only_the_settings_of_a_folder() {
    let home = tempfile::tempdir().unwrap();
    let folder = ClusterFolder::at(home.path());
    folder.write_initial_spec(SPEC).unwrap();
    founded(&folder);

    let listed = std::process::Command::new("sh")
        .args([
            "-c",
            "git init --quiet && git ls-files --others --exclude-standard",
        ])
        .env_remove("GIT_DIR")
        .current_dir(&home)
        .output()
        .unwrap();
    let listed = String::from_utf8(listed.stdout).unwrap();
    let others: Vec<_> = listed
        .lines()
        .filter(|it| !it.ends_with("/node.toml"))
        .collect();
    assert_eq!(others, [".gitignore", "cluster.toml"]);
    assert_eq!(listed.matches("/node.toml").count(), 5);
}
