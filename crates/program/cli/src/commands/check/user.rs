//! The service's user and its file permissions. `check` runs as root, which bypasses permissions.

use rustix::fs::{Access, access};
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Directories in which systemd looks for the node's unit. The first match wins.
const UNITS: [&str; 4] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
pub(super) const UNIT: &str = "twinsite-node.service";

/// A user of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct User {
    pub(super) name: String,
    pub(super) id: u32,
    /// Group ids, the primary group first.
    pub(super) groups: Vec<u32>,
}

/// The user that a node with a given configuration will run as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum EffectiveUser {
    /// The user that runs this command.
    Caller,
    Service(User),
}

impl EffectiveUser {
    /// Returns the service's user if the caller is root and the service reads this configuration.
    pub(super) fn of(config: &Path) -> Self {
        let unit = UNITS
            .iter()
            .find_map(|folder| fs::read_to_string(Path::new(folder).join(UNIT)).ok());
        if !rustix::process::geteuid().is_root() {
            return Self::Caller;
        }

        let user = unit.and_then(|unit| {
            let config = fs::canonicalize(config).ok()?;
            let name = user_of(&unit, &config)?;
            let read = |path| fs::read_to_string(path).unwrap_or_default();
            User::find(name, &read("/etc/passwd"), &read("/etc/group"))
        });
        user.map_or(Self::Caller, Self::Service)
    }

    /// Runs `work` as this user. Only a dedicated thread changes its user.
    fn act<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        let Self::Service(user) = self else {
            return Ok(work());
        };

        std::thread::scope(|scope| {
            let acting = scope.spawn(|| {
                user.switch_thread_user()?;
                Ok(work())
            });
            acting
                .join()
                .unwrap_or_else(|_| Err(io::Error::other("the access check failed")))
        })
    }

    /// Returns why this user cannot read a file, with the remedy.
    pub(super) fn cannot_read(&self, path: &Path) -> Option<String> {
        let read = self
            .act(|| fs::File::open(path).map(drop))
            .and_then(|opened| opened);
        Some(self.refusal(path, &read.err()?, "r"))
    }

    /// Returns why this user cannot write to a folder, with the remedy. For a missing folder it
    /// checks the parent, where the folder will be created.
    pub(super) fn cannot_write_into(&self, folder: &Path) -> Option<String> {
        match fs::metadata(folder) {
            Ok(found) if !found.is_dir() => {
                return Some(format!("{}: not a folder", folder.display()));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return folder
                    .parent()
                    .and_then(|parent| self.cannot_write_into(parent));
            }
            _ => {}
        }

        let allowed = self
            .act(|| access(folder, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from));
        Some(self.refusal(folder, &allowed.and_then(|allowed| allowed).err()?, "rwx"))
    }

    fn refusal(&self, path: &Path, error: &io::Error, rights: &str) -> String {
        let shown = path.display();
        let Self::Service(user) = self else {
            return format!("{shown}: {error}");
        };
        if error.kind() != io::ErrorKind::PermissionDenied {
            return format!("{shown}: {error}");
        }

        let name = &user.name;
        let closed = self.closed_folder(path);
        let (what, rights) = closed
            .as_deref()
            .map_or((path, rights), |folder| (folder, "rx"));
        let what = twinsite_diagnostics::shell_path(what);
        format!(
            "{shown}: the user `{name}`, which runs the service, has no access: `chgrp {name} \
             {what} && chmod g+{rights} {what}`"
        )
    }

    /// Returns the first folder in a path that this user may not enter.
    fn closed_folder(&self, path: &Path) -> Option<PathBuf> {
        let folders: Vec<_> = path.ancestors().skip(1).collect();
        let is_closed = |folder: &&&Path| {
            let folder = **folder;
            !matches!(
                self.act(|| access(folder, Access::EXEC_OK).is_ok()),
                Ok(true)
            )
        };
        folders
            .iter()
            .rev()
            .find(is_closed)
            .map(|folder| folder.to_path_buf())
    }
}

impl User {
    /// Looks up a user in the contents of `/etc/passwd` and `/etc/group`.
    fn find(name: &str, users: &str, groups: &str) -> Option<Self> {
        let mut fields = users.lines().map(|line| line.split(':'));
        let mut fields = fields
            .find_map(|mut fields| (fields.next() == Some(name)).then_some(fields))?
            .skip(1);
        let id = fields.next()?.parse().ok()?;
        let own = fields.next()?.parse().ok()?;
        let others = groups.lines().filter_map(|line| {
            let fields: Vec<_> = line.split(':').collect();
            let [_, _, id, members] = fields[..] else {
                return None;
            };
            members
                .split(',')
                .any(|member| member == name)
                .then(|| id.parse().ok())?
        });

        Some(Self {
            name: name.to_owned(),
            id,
            groups: std::iter::once(own).chain(others).collect(),
        })
    }

    /// Switches this thread to the user permanently.
    fn switch_thread_user(&self) -> io::Result<()> {
        let groups: Vec<_> = self.groups.iter().copied().map(Gid::from_raw).collect();
        set_thread_groups(&groups)?;
        let own = groups.first().copied();
        set_thread_res_gid(own, own, own)?;
        let id = Uid::from_raw(self.id);
        set_thread_res_uid(id, id, id)?;
        Ok(())
    }
}

/// Returns the unit's user, if the unit starts a node with this configuration.
fn user_of<'a>(unit: &'a str, config: &Path) -> Option<&'a str> {
    let value = |key: &str| {
        unit.lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
    };
    let starts = value("ExecStart")?
        .split_whitespace()
        .any(|word| Path::new(word) == config);
    if starts { value("User") } else { None }
}

#[cfg(test)]
mod tests {
    use crate::commands::check::user::*;
    use std::os::unix::fs::{PermissionsExt, chown};

    #[test]
    fn the_user_comes_from_the_matching_unit() {
        let unit = include_str!("../../../../../../deploy/systemd/twinsite-node.service");
        assert_eq!(
            user_of(unit, Path::new("/etc/twinsite/node.toml")),
            Some("twinsite")
        );
        assert_eq!(user_of(unit, Path::new("/tmp/node.toml")), None);
    }

    #[test]
    fn a_user_has_primary_and_supplementary_groups() {
        let users =
            "root:x:0:0::/root:/bin/sh\ntwinsite:x:999:998::/var/lib/twinsite:/usr/sbin/nologin\n";
        let groups = "root:x:0:\ntwinsite:x:998:\nssl-cert:x:101:www-data,twinsite\nadm:x:4:twin\n";
        let user = User::find("twinsite", users, groups).unwrap();
        assert_eq!((user.id, &user.groups[..]), (999, &[998, 101][..]));
        assert_eq!(User::find("twin", users, groups), None);
    }

    #[test]
    #[ignore = "needs root"]
    fn root_detects_files_the_service_cannot_read() {
        if !rustix::process::geteuid().is_root() {
            return twinsite_test_support::skip("only root can switch to another user");
        }
        let service = EffectiveUser::Service(User {
            name: "nobody".to_owned(),
            id: 65_534,
            groups: vec![65_534, 4_711],
        });
        let root = tempfile::tempdir().unwrap();
        let allow = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        allow(root.path(), 0o755);
        let folder = root.path().join("etc");
        fs::create_dir(&folder).unwrap();
        let file = folder.join("node.toml");
        fs::write(&file, "").unwrap();
        allow(&file, 0o644);
        assert_eq!(service.cannot_read(&file), None);

        // The mode that `scp -r` leaves.
        allow(&folder, 0o700);
        let problem = service.cannot_read(&file).unwrap();
        let remedy = format!("`chgrp nobody {0} && chmod g+rx {0}`", folder.display());
        assert!(
            problem.contains("node.toml: the user `nobody`") && problem.ends_with(&remedy),
            "{problem}"
        );
        assert_eq!(EffectiveUser::Caller.cannot_read(&file), None, "root may");
        assert!(service.cannot_write_into(&folder).is_some());

        // Access through a supplementary group.
        chown(&folder, None, Some(4_711)).unwrap();
        allow(&folder, 0o770);
        assert_eq!(service.cannot_read(&file), None);
        assert_eq!(service.cannot_write_into(&folder.join("new/data")), None);
        let problem = service.cannot_write_into(&file).unwrap();
        assert!(problem.contains("not a folder"), "{problem}");
        assert!(
            service
                .cannot_read(&folder.join("none"))
                .unwrap()
                .contains("No such file")
        );
    }
}
