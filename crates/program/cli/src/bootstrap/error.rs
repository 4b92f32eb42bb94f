//! Errors of the cluster's folder and of invitations.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use twinsite_diagnostics::FileError;
use twinsite_model::spec::SpecError;
use twinsite_model::{NodeId, NodeName, PersonName, Role};
use twinsite_pki::IssuanceError;

/// Why the cluster folder cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ClusterFolderError {
    /// The authority's key has a password.
    #[error(
        "{}: the key has a password; remove it with `openssl pkey -in FILE -out NEW-FILE`",
        .0.display()
    )]
    EncryptedKey(PathBuf),
    /// A file or folder cannot be read or written.
    #[error("{}: {source}; check the free space and the permissions", path.display())]
    File {
        /// The file or folder.
        path: PathBuf,
        source: io::Error,
    },
    /// A specification already exists, and the operator may have edited it.
    #[error(
        "{} already exists; edit it and run `twinsite init --spec` with it, or choose another \
         folder with --out",
        .0.display()
    )]
    Exists(PathBuf),
    /// The certificate authority is damaged or belongs to another cluster.
    #[error(
        "{}: {source}; if the certificate authority is lost, create the cluster in another folder",
        path.display()
    )]
    Authority {
        path: PathBuf,
        source: IssuanceError,
    },
    /// A certificate cannot be issued.
    #[error(transparent)]
    Certificate(#[from] IssuanceError),
    /// The generation file written by `backup` is damaged.
    #[error("{}: write the number of the last generation, as `twinsite backup` does", .0.display())]
    NoGeneration(PathBuf),
    /// A file of the certificate authority is missing.
    #[error(
        "{}: not found; put it back, or name the folder with the CA key, as created by \
         `twinsite init`",
        .0.display()
    )]
    NoAuthority(PathBuf),
    /// The authority's key does not belong to its certificate.
    #[error(
        "{}: this is not the key of ca.pem beside it; put this cluster's own key back",
        .0.display()
    )]
    WrongKey(PathBuf),
    /// The authority has signed none of the folder's certificates.
    #[error(
        "{}: this authority signed none of the certificates in hosts/ and people/; put this \
         cluster's own authority back",
        .0.display()
    )]
    WrongAuthority(PathBuf),
    /// The path is not that of a cluster folder.
    #[error(
        "{} is not a cluster's folder, because it has no authority/ca.pem; name the folder that \
         `twinsite init` created with --folder",
        .0.display()
    )]
    NoFolder(PathBuf),
    /// The default folder does not exist, but several others do.
    #[error("there are several cluster folders here ({0}); name one with --folder")]
    SeveralFolders(String),
    /// The caller's certificate is of another cluster than the folder.
    #[error(
        "{} belongs to another cluster than your client file; check --folder, --client and \
         TWINSITE_CLIENT",
        .0.display()
    )]
    OtherCluster(PathBuf),
    /// The specification names a removed node.
    #[error(
        "{}: {name} with id {id} was removed; delete it from the specification, or give it a \
         new id",
        path.display()
    )]
    Removed {
        path: PathBuf,
        name: NodeName,
        id: NodeId,
    },
    /// A person's newest certificate is withdrawn.
    #[error(
        "{name} is withdrawn, and gets no certificate; `twinsite credentials issue {name} \
         --role {role}` admits this person again"
    )]
    Withdrawn { name: PersonName, role: Role },
    /// A file of the folder is missing or has a mistake.
    #[error(transparent)]
    Content(#[from] FileError),
    /// The certificate authority expires soon and was created by another tool.
    #[error(
        "{}: expires on {ends}, and twinsite did not create it; renew it with the tool that did",
        path.display()
    )]
    OtherAuthority {
        path: PathBuf,
        /// The expiry date.
        ends: String,
    },
    /// No node or user of this name has a certificate.
    #[error("{} has no certificate for `{name}`; known names: {known}", root.display())]
    UnknownHolder {
        /// The folder.
        root: PathBuf,
        name: String,
        /// The known names.
        known: String,
    },
    #[error("TOML cannot hold this specification: {0}")]
    Spec(#[source] SpecError),
    /// The client file cannot be serialised.
    #[error("cannot write client.toml: {0}")]
    Client(#[from] toml::ser::Error),
    /// The folder has no files for this host.
    #[error("{} has no host `{name}`; known hosts: {known}", root.display())]
    UnknownHost {
        /// The folder.
        root: PathBuf,
        name: NodeName,
        /// The known hosts.
        known: String,
    },
}

impl ClusterFolderError {
    /// Returns the function that adds this path to an error of the file system.
    pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        |source| Self::File { path, source }
    }
}

/// Number of wrong secrets after which the invitation is cancelled, to stop guessing.
pub(super) const WRONG_MAX: u32 = 5;

/// Why a host did not get its files.
#[derive(Debug, thiserror::Error)]
pub enum InvitationError {
    /// The listen address cannot be bound.
    #[error("cannot listen on {at}: {source}; choose another address or port with --listen")]
    Listen {
        /// The address.
        at: SocketAddr,
        source: io::Error,
    },
    /// No host joined in time.
    #[error("no host joined within {}; invite again", humantime::format_duration(*.0))]
    Nobody(Duration),
    /// Too many wrong tokens were presented.
    #[error(
        "invitation cancelled after {WRONG_MAX} wrong tokens; check which hosts can reach this \
         address, then invite again"
    )]
    Guessed,
    /// The inviter is unreachable.
    #[error(
        "{at}: {why}; is `twinsite invite` still waiting there, and does the firewall let this \
         host reach it?"
    )]
    Unreachable {
        /// The address.
        at: SocketAddr,
        /// The cause.
        why: String,
    },
    /// The server's certificate does not match the token.
    #[error(
        "the server at {0} did not issue this token, so no data was sent or written; invite again"
    )]
    ForeignServer(SocketAddr),
    /// The token was already used, or belongs to another invitation.
    #[error("refused: {0}")]
    Refused(String),
    /// The reply is malformed.
    #[error("invalid message: {0}; run the same version of twinsite on both sides")]
    Unclear(String),
    /// A certificate cannot be issued.
    #[error(transparent)]
    Certificate(#[from] IssuanceError),
    /// Random number generation or the TLS setup failed.
    #[error("cannot prepare TLS: {0}")]
    Tls(String),
}
