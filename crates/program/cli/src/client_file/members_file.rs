//! `client.toml.members`: the members and exclusions that commands have learnt.
//!
//! Each line is a member's API address, or a word and its value. Older versions read only the
//! addresses.

use crate::files::write_atomically;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use twinsite_api::MembersObserver;
use twinsite_diagnostics::read_text;
use twinsite_model::{Exclusions, NodeId, WallTime, Withdrawal};
use twinsite_node_config::config::FILE_BYTES_MAX;

pub(super) struct MembersFile {
    pub(super) path: PathBuf,
    /// The endpoints of the client file.
    pub(super) listed: Vec<SocketAddr>,
    /// Checksum of the authority's certificate. Another cluster in the same place has the same node
    /// ids.
    pub(super) authority: u32,
}

#[derive(Default, PartialEq)]
pub(super) struct KnownMembers {
    /// Empty while the client file lists exactly the members.
    members: Vec<SocketAddr>,
    /// Endpoints of the client file that lead to no member.
    former: Vec<SocketAddr>,
    pub(super) exclusions: Exclusions,
}

impl MembersFile {
    pub(super) fn read(&self) -> KnownMembers {
        fn values<T: FromStr>(text: &str, prefix: &str) -> Vec<T> {
            text.lines()
                .filter_map(|line| line.strip_prefix(prefix)?.parse().ok())
                .collect()
        }

        let text = read_text(&self.path, FILE_BYTES_MAX).unwrap_or_default();
        if values::<u32>(&text, "authority ")
            .iter()
            .any(|stored| *stored != self.authority)
        {
            return KnownMembers::default();
        }

        let withdrawal = Withdrawal {
            since: WallTime(0),
            by: "an admin".to_owned(),
            reason: String::new(),
        };
        let exclusions = Exclusions {
            withdrawn: values(&text, "withdrawn ")
                .into_iter()
                .map(|serial| (serial, withdrawal.clone()))
                .collect(),
            removed: values(&text, "removed ")
                .into_iter()
                .map(|node| (NodeId(node), None))
                .collect(),
        };

        KnownMembers {
            members: values(&text, ""),
            former: values(&text, "former "),
            exclusions,
        }
    }

    /// Returns the last known members, and then the client file's other endpoints, unless they are
    /// former members.
    pub(super) fn endpoints(&self, known: &KnownMembers) -> Vec<SocketAddr> {
        let mut members = known.members.clone();
        members.sort_by_key(|address| {
            self.listed
                .iter()
                .position(|it| it == address)
                .unwrap_or(usize::MAX)
        });

        let is_other = |address: &&SocketAddr| {
            !known.members.contains(address) && !known.former.contains(address)
        };
        members.extend(self.listed.iter().filter(is_other));
        members
    }

    /// Without the right to write, each command learns the same again.
    fn update(&self, change: impl FnOnce(&mut KnownMembers)) {
        let mut known = self.read();
        let before = self.text(&known);
        change(&mut known);
        let text = self.text(&known);
        if text != before {
            write_atomically(&self.path, &text, 0o644).ok();
        }
    }

    fn text(
        &self,
        KnownMembers {
            members,
            former,
            exclusions,
        }: &KnownMembers,
    ) -> String {
        let lines = (members.iter().map(ToString::to_string))
            .chain([format!("authority {}", self.authority)])
            .chain(former.iter().map(|address| format!("former {address}")))
            .chain(
                exclusions
                    .removed
                    .keys()
                    .map(|node| format!("removed {node}")),
            )
            .chain(
                exclusions
                    .withdrawn
                    .keys()
                    .map(|serial| format!("withdrawn {serial}")),
            );
        lines.map(|line| line + "\n").collect()
    }
}

impl MembersObserver for MembersFile {
    fn members(&self, members: &[SocketAddr], former: &[SocketAddr]) {
        self.update(|known| {
            let is_former = |address: &&SocketAddr| {
                !members.contains(address)
                    && (former.contains(address) || known.former.contains(address))
            };
            known.former = self.listed.iter().filter(is_former).copied().collect();

            let is_listed = known.former.is_empty()
                && members.iter().all(|address| self.listed.contains(address));
            known.members = if is_listed {
                Vec::new()
            } else {
                members.to_vec()
            };
        });
    }

    fn exclusions(&self, exclusions: &Exclusions) {
        self.update(|known| known.exclusions = exclusions.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(hosts: &[u8]) -> Vec<SocketAddr> {
        hosts
            .iter()
            .map(|host| SocketAddr::from(([10, 0, 0, *host], 1)))
            .collect()
    }

    #[test]
    fn new_members_are_learnt_and_former_ones_forgotten() {
        let folder = tempfile::tempdir().unwrap();
        let file = MembersFile {
            path: folder.path().join("members"),
            listed: at(&[1, 2, 9]),
            authority: 7,
        };
        file.members(&at(&[1, 2]), &[]);
        file.exclusions(&Exclusions::default());
        assert!(!file.path.exists(), "the client file lists all members");

        file.members(&at(&[2]), &at(&[1]));
        assert_eq!(file.endpoints(&file.read()), at(&[2, 9]), "9 is a tunnel");
        file.members(&at(&[3, 2]), &[]);
        assert_eq!(file.endpoints(&file.read()), at(&[2, 3, 9]));

        file.members(&at(&[3, 2, 1]), &[]);
        assert_eq!(
            file.endpoints(&file.read()),
            at(&[1, 2, 3, 9]),
            "a new node has the address"
        );
    }

    #[test]
    fn exclusions_count_only_for_their_authority() {
        let folder = tempfile::tempdir().unwrap();
        let file = |authority| MembersFile {
            path: folder.path().join("members"),
            listed: at(&[1, 2]),
            authority,
        };
        std::fs::write(file(7).path, "10.0.0.3:1\n").unwrap(); // as an older version writes it

        let removed = Exclusions {
            removed: [(NodeId(4), None)].into(),
            ..Exclusions::default()
        };
        file(7).exclusions(&removed);
        assert_eq!(
            (
                file(7).endpoints(&file(7).read()),
                file(7).read().exclusions
            ),
            (at(&[3, 1, 2]), removed)
        );
        assert!(file(8).read() == KnownMembers::default());
    }
}
