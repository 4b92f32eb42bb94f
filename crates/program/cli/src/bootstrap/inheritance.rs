//! The settings and secrets that a new host takes from another one, so that it is complete for its
//! role.

use super::error::ClusterFolderError;
use super::folder::{ClusterFolder, HOST_FILES, SECRET, read, write};
use toml_edit::DocumentMut;
use twinsite_model::spec::NodeSpec;
use twinsite_model::{ClusterSpec, NodeName};

/// Tables of `node.toml` that every node may need, and those that only a serving node needs.
const SHARED_TABLES: [&str; 2] = ["notify", "provider"];
const SERVING_TABLES: [&str; 2] = ["sessions", "redis"];

/// Returns the mode of a file that a host may get. `None` for any other name, because names come
/// from another machine.
pub(crate) fn mode_of(name: &str) -> Option<u32> {
    let is_plain = |file: &str| {
        !file.is_empty()
            && !file.starts_with('.')
            && file
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"._-@".contains(&b))
    };

    let known = HOST_FILES
        .iter()
        .find(|(file, _)| *file == name)
        .map(|(_, mode)| *mode);
    known.or_else(|| {
        name.strip_prefix("credentials/")
            .filter(|file| is_plain(file))
            .map(|_| SECRET)
    })
}

impl ClusterFolder {
    /// Returns the names of the secrets that the operator has put into a host's folder.
    pub(super) fn secrets_of(&self, name: &NodeName) -> Vec<String> {
        let entries = self
            .host(name)
            .join("credentials")
            .read_dir()
            .into_iter()
            .flatten()
            .flatten();
        let files = entries.filter(|entry| entry.path().is_file());
        let names =
            files.map(|entry| format!("credentials/{}", entry.file_name().to_string_lossy()));
        names
            .filter(|name| mode_of(name).is_some() && HOST_FILES.iter().all(|(own, _)| own != name))
            .collect()
    }

    /// Copies the secrets of the most similar host to a new one. Returns the tables for its
    /// `node.toml`.
    pub(super) fn inherit(
        &self,
        spec: &ClusterSpec,
        node: &NodeSpec,
    ) -> Result<String, ClusterFolderError> {
        let config = |of: &NodeSpec| {
            read(&self.host(&of.name).join("node.toml"))
                .ok()?
                .parse::<DocumentMut>()
                .ok()
        };
        let others = spec
            .nodes
            .iter()
            .filter_map(|other| Some((other, config(other)?)));

        let closest = others.min_by_key(|(other, _)| {
            (
                other.kind.serves() != node.kind.serves(),
                other.site != node.site,
            )
        });
        let Some((model, mut document)) = closest else {
            return Ok(String::new());
        };

        document.retain(|key, item| {
            item.is_table()
                && (SHARED_TABLES.contains(&key)
                    || (node.kind.serves() && SERVING_TABLES.contains(&key)))
        });
        document.set_trailing("");

        let tables = document.to_string();
        for name in self.secrets_of(&model.name) {
            let is_needed = tables.contains(&name)
                || (node.kind.serves() && name == "credentials/redis.password");
            let own = self.host(&node.name).join(&name);
            if is_needed && !own.exists() {
                write(&own, &read(&self.host(&model.name).join(&name))?, SECRET)?;
            }
        }

        Ok(tables)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use twinsite_model::{Generation, NodeId, spec};
    use twinsite_node_config::config;

    const SPEC: &str = include_str!("../../../../../deploy/example/cluster.toml");

    #[test]
    fn a_new_host_gets_the_notifications_and_secrets_of_its_site() {
        let root = tempfile::tempdir().unwrap();
        let folder = ClusterFolder::at(root.path());
        let mut spec = spec::from_toml(SPEC).unwrap();
        folder.create_authority(&spec).unwrap();
        let authority = folder.authority(&spec).unwrap();
        let (model, home) = folder
            .generate_hosts(&spec, SPEC, &authority)
            .unwrap()
            .remove(2);
        let text = read(&home.join("node.toml")).unwrap()
            + "\n[[notify.webhook]]\nurl_file = 'credentials/chat'\n";
        for (file, text) in [
            ("node.toml", &*text),
            ("credentials/chat", "URL"),
            ("credentials/unused", ""),
        ] {
            fs::write(home.join(file), text).unwrap();
        }
        let at = |port: u16| ([10, 2, 0, 9], port).into();
        let new = NodeSpec {
            id: NodeId(6),
            name: "sbg-9".parse().unwrap(),
            peer: at(1),
            api: at(2),
            http: Vec::new(),
            https: Vec::new(),
            ..model
        };
        spec.nodes.insert(0, new.clone());
        folder.save_backup(SPEC, Generation(1)).unwrap();
        folder
            .generate_hosts(&spec, &spec::to_toml(&spec).unwrap(), &authority)
            .unwrap();

        let loaded = config::load(&folder.host(&new.name).join("node.toml")).unwrap();
        assert!(loaded.node.notify.webhook.len() == 1 && !loaded.node.bootstrap);
        let secrets = folder.files_of(&spec, &new.name).unwrap().split_off(5);
        assert_eq!(secrets, [("credentials/chat".to_owned(), "URL".to_owned())]);
    }

    #[test]
    fn a_host_accepts_no_file_outside_its_credentials() {
        assert_eq!(mode_of("credentials/ovh.secret"), Some(SECRET));
        for name in [
            "credentials/../x",
            "credentials/",
            "credentials/a/b",
            "/etc/passwd",
            "other.toml",
        ] {
            assert_eq!(mode_of(name), None, "{name}");
        }
    }
}
