//! Renews the certificates signed by the cluster's CA, and keeps the list of issued certificates.

use super::error::ClusterFolderError;
use super::folder::{ClusterFolder, PLAIN, addresses, folder, read, write};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_controller::RENEWAL_DUE;
use twinsite_model::{ClusterName, ClusterSpec, NodeId, Principal, Role, WallTime};
use twinsite_node_config::certificate_status::{CertificateStatus, day};
use twinsite_pki::{CertificateAuthority, IssuedCertificate};

/// File with a line for each certificate that was issued.
const ISSUED: &str = "issued";
/// Remaining validity at which the CA certificate is renewed, so that it outlasts every certificate
/// that it signs.
const AUTHORITY_DUE: Duration = Duration::from_secs(3 * 366 * 24 * 3_600);

pub struct RenewedCertificate {
    /// Subject of the certificate.
    pub holder: Principal,
    /// Name of the node or user.
    pub name: String,
    /// Folder with the new files.
    pub home: PathBuf,
    /// The new certificate and its key.
    pub identity: IssuedCertificate,
    /// Details read from the certificate.
    pub status: CertificateStatus,
    /// Whether the former certificate is withdrawn. The new key must then not be sent to the
    /// running host.
    pub was_withdrawn: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedCertificateRecord {
    /// Serial number, in hexadecimal.
    pub serial: String,
    /// Subject of the certificate, such as `node 3` or `operator ada`.
    pub holder: String,
    /// Expiry time.
    pub ends: WallTime,
}

impl ClusterFolder {
    /// Issues new certificates and keys for all nodes and users, or for the named ones. The CA
    /// certificate is renewed years before it expires. Its key stays, so that old and new
    /// certificates remain compatible.
    ///
    /// A withdrawn person gets no certificate. A withdrawn node gets one only if it is named.
    pub fn renew(
        &self,
        spec: &ClusterSpec,
        only: &[String],
    ) -> Result<(CertificateAuthority, Vec<RenewedCertificate>), ClusterFolderError> {
        let authority = self.renewed_authority(spec)?;
        let mut holders: Vec<_> = spec
            .nodes
            .iter()
            .map(|node| (Principal::Node(node.id), node.name.to_string()))
            .collect();
        holders.extend(self.known_people()?);
        if let Some(unknown) = only
            .iter()
            .find(|name| !holders.iter().any(|(_, known)| known == *name))
        {
            let known: Vec<_> = holders.iter().map(|(_, name)| name.as_str()).collect();
            let root = self.root.clone();
            let known = known.join(", ");
            return Err(ClusterFolderError::UnknownHolder {
                root,
                name: unknown.clone(),
                known,
            });
        }

        holders.retain(|(_, name)| only.is_empty() || only.contains(name));
        let holders = self.without_withdrawn(spec, holders, !only.is_empty())?;

        let renewed = holders.into_iter().map(|(holder, name)| {
            let (home, file, identity) = match &holder {
                Principal::Node(id) => {
                    let addresses = spec.node(*id).map(addresses).unwrap_or_default();
                    let home = self.root.join("hosts").join(&name).join("credentials");
                    (home, "node", authority.node(*id, &addresses)?)
                }
                Principal::Person(role, person) => (
                    self.person(person),
                    "client",
                    authority.person(*role, person)?,
                ),
            };

            let was_withdrawn = self.is_withdrawn(spec, &holder)?;
            folder(&home)?;
            write(&home.join("ca.pem"), authority.pem(), PLAIN)?;
            self.write_identity(&home, file, &holder, &identity)?;

            let status = CertificateStatus::read(
                authority.pem().as_bytes(),
                identity.certificate.as_bytes(),
            )
            .ok_or_else(|| ClusterFolderError::NoAuthority(home.join("ca.pem")))?;
            Ok(RenewedCertificate {
                holder,
                name,
                home,
                identity,
                status,
                was_withdrawn,
            })
        });

        let renewed = renewed.collect::<Result<Vec<_>, ClusterFolderError>>()?;
        Ok((authority, renewed))
    }

    fn without_withdrawn(
        &self,
        spec: &ClusterSpec,
        holders: Vec<(Principal, String)>,
        are_named: bool,
    ) -> Result<Vec<(Principal, String)>, ClusterFolderError> {
        let mut kept = Vec::new();
        for (holder, name) in holders {
            match &holder {
                _ if !self.is_withdrawn(spec, &holder)? => kept.push((holder, name)),
                Principal::Node(_) if are_named => kept.push((holder, name)),
                Principal::Node(_) => self.warn(&format!(
                    "{name} is withdrawn, and gets no certificate; reinstall its host and run \
                     `twinsite members replace {name}`, or `twinsite credentials renew {name}` \
                     if the host is sound"
                )),
                Principal::Person(role, person) => {
                    let refusal = ClusterFolderError::Withdrawn {
                        name: person.clone(),
                        role: *role,
                    };
                    if are_named {
                        return Err(refusal);
                    }
                    self.warn(&refusal.to_string());
                }
            }
        }
        Ok(kept)
    }

    fn renewed_authority(
        &self,
        spec: &ClusterSpec,
    ) -> Result<CertificateAuthority, ClusterFolderError> {
        let present = self.authority(spec)?;
        let path = self.authority_file("ca.pem");
        let status = CertificateStatus::read_without_ca(present.pem());
        let Some(ends) = status.map(|status| status.ends) else {
            return Ok(present);
        };

        let left = ends.since(TokioRuntime::wall_now());
        if left > AUTHORITY_DUE {
            return Ok(present);
        }

        let renewed = present.renewed()?;
        let signed = present.node(NodeId(0), &[])?;
        let fits = CertificateStatus::read(renewed.pem().as_bytes(), signed.certificate.as_bytes());
        if fits.is_some_and(|status| status.signed) {
            write(&path, renewed.pem(), PLAIN)?;
            return Ok(renewed);
        }

        // The renewed CA would have another name and reject earlier certificates. Keep the current
        // one until its expiry is near.
        if left > RENEWAL_DUE {
            Ok(present)
        } else {
            Err(ClusterFolderError::OtherAuthority {
                path,
                ends: day(ends),
            })
        }
    }

    /// Returns the `client.toml` of an admin, if the folder has one that is not withdrawn.
    pub fn admin(&self) -> Option<PathBuf> {
        let people = self.known_people().unwrap_or_default();
        let admins = people
            .into_iter()
            .filter(|(holder, _)| holder.role() == Role::Admin);
        let is_withdrawn = |home: &PathBuf| {
            read(&home.join("client.pem"))
                .and_then(|text| self.has_withdrawn(&text))
                .unwrap_or(false)
        };
        let homes = admins
            .map(|(_, name)| self.people().join(name))
            .filter(|home| !is_withdrawn(home));
        homes
            .map(|home| home.join("client.toml"))
            .find(|file| file.exists())
    }

    /// Returns the users with a certificate in the folder, and the names of their folders.
    fn known_people(&self) -> Result<Vec<(Principal, String)>, ClusterFolderError> {
        let people = self.people();
        let failed = |source| ClusterFolderError::File {
            path: people.clone(),
            source,
        };
        let entries = match fs::read_dir(&people) {
            Ok(entries) => entries.collect::<Result<Vec<_>, _>>().map_err(failed)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(failed(error)),
        };

        let mut known = Vec::new();
        for entry in entries {
            let Ok(text) = read(&entry.path().join("client.pem")) else {
                continue;
            };
            let status = CertificateStatus::read_without_ca(&text);
            let names = status.map(|status| status.names).unwrap_or_default();
            let holder = names.iter().find_map(|name| holder_of(name));
            if let Some(holder @ Principal::Person(..)) = holder {
                known.push((holder, entry.file_name().to_string_lossy().into_owned()));
            }
        }
        known.sort_by(|(_, one), (_, other)| one.cmp(other));
        Ok(known)
    }

    /// Records a certificate as issued, so that it can be withdrawn after its files are gone.
    pub fn record_issued(
        &self,
        holder: &Principal,
        certificate: &str,
    ) -> Result<(), ClusterFolderError> {
        let path = self.authority_file(ISSUED);
        let Some(status) = CertificateStatus::read_without_ca(certificate) else {
            return Ok(());
        };
        let line = format!("{}\t{holder}\t{}\n", status.serial, status.ends.0);
        let noted = OpenOptions::new().append(true).create(true).open(&path);
        noted
            .and_then(|mut file| file.write_all(line.as_bytes()))
            .map_err(|source| ClusterFolderError::File { path, source })
    }

    /// Records the certificate in a file that is about to be replaced, if it predates the list.
    pub(super) fn record_former(&self, file: &Path) -> Result<(), ClusterFolderError> {
        let text = read(file).unwrap_or_default();
        let Some(status) = CertificateStatus::read_without_ca(&text) else {
            return Ok(());
        };

        let list = read(&self.authority_file(ISSUED)).unwrap_or_default();
        let is_listed = list
            .lines()
            .filter_map(issued_line)
            .any(|issued| issued.serial == status.serial.as_str());
        match status.names.iter().find_map(|name| holder_of(name)) {
            Some(holder) if !is_listed => self.record_issued(&holder, &text),
            _ => Ok(()),
        }
    }

    /// Returns the issued certificates, oldest first. Those that predate the list are included only
    /// if their files are in the folder.
    pub fn issued(
        &self,
        spec: &ClusterSpec,
    ) -> Result<Vec<IssuedCertificateRecord>, ClusterFolderError> {
        let path = self.authority_file(ISSUED);
        let text = if path.exists() {
            read(&path)?
        } else {
            String::new()
        };
        let mut issued: Vec<_> = text.lines().filter_map(issued_line).collect();
        let hosts = spec.nodes.iter().map(|node| {
            let file = self.host(&node.name).join(super::folder::HOST_CERTIFICATE);
            (Principal::Node(node.id), file)
        });

        let people = self.known_people()?.into_iter();
        let people =
            people.map(|(holder, name)| (holder, self.people().join(name).join("client.pem")));
        for (holder, file) in hosts.chain(people) {
            let Ok(text) = read(&file) else { continue };
            let Some(status) = CertificateStatus::read_without_ca(&text) else {
                continue;
            };

            let serial = status.serial.to_string();
            if !issued.iter().any(|known| known.serial == serial) {
                issued.insert(
                    0,
                    IssuedCertificateRecord {
                        serial,
                        holder: holder.to_string(),
                        ends: status.ends,
                    },
                );
            }
        }
        Ok(issued)
    }
}

/// Parses the principal from a URI name of any cluster.
fn holder_of(uri: &str) -> Option<Principal> {
    let cluster = uri.strip_prefix("twinsite://")?.split('/').next()?;
    Principal::of_uri(&ClusterName::new(cluster).ok()?, uri)
}

fn issued_line(line: &str) -> Option<IssuedCertificateRecord> {
    let mut fields = line.split('\t').map(str::to_owned);
    let serial = fields.next()?;
    let holder = fields.next()?;
    let ends = fields.next()?;
    Some(IssuedCertificateRecord {
        serial,
        holder,
        ends: WallTime(ends.parse().ok()?),
    })
}
