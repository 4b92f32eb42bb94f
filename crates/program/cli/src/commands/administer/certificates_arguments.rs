//! Arguments of `twinsite credentials`.

use crate::commands::arguments::ClientArguments;
use clap::{Args, Subcommand};
use std::path::PathBuf;
use twinsite_model::{PersonName, Role};

/// `certificates`.
#[derive(Debug, Subcommand)]
pub enum CertificatesCommand {
    /// List certificates that nodes use, that the cluster folder issued, or that were withdrawn
    #[command(after_help = "Examples:
  twinsite credentials list
  # Include user certificates from the cluster folder
  twinsite credentials list --folder meet")]
    List(CertificateListArguments),
    /// Issue a client certificate for a user or program, as viewer, operator or admin
    Issue(CertifyArguments),
    /// Renew the certificates of all nodes and users; running nodes load theirs without a restart
    Renew(RenewArguments),
    /// Revoke one certificate, or all certificates of a user or node
    Withdraw(WithdrawArguments),
    /// Load newly copied certificate files into this host's running node
    Install(InstallArguments),
}

/// `credentials list`.
#[derive(Debug, Args)]
pub struct CertificateListArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Also list the certificates issued from this cluster folder, created by `twinsite init`
    /// [default: only those known to the cluster]
    #[arg(long, value_name = "FOLDER")]
    pub folder: Option<PathBuf>,
}

/// `credentials renew`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # All nodes and users
  twinsite credentials renew --folder meet
  # One node and one user
  twinsite credentials renew gra-1 ada --folder meet

Run this command on the machine with the cluster folder. The CA key never leaves that machine.
`twinsite status` warns 60 days before the first certificate expires. The old certificates stay
valid until they expire. A user whose newest certificate was revoked gets no new certificate.")]
pub struct RenewArguments {
    /// Connection options [default: an admin certificate from the folder]
    #[command(flatten)]
    pub client: ClientArguments,
    /// Renew only the certificates of these nodes and users
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// Cluster folder that `twinsite init` created; if ./meet does not exist, the command looks for
    /// a single cluster folder in the current directory [default: meet]
    #[arg(
        long,
        value_name = "FOLDER",
        default_value_os_t = crate::bootstrap::default_folder(),
        hide_default_value = true
    )]
    pub folder: PathBuf,
}

/// `credentials withdraw`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite credentials withdraw ada --reason 'stolen laptop'
  # Look up a serial number, and withdraw only that certificate
  twinsite credentials list --folder meet
  twinsite credentials withdraw 4f1c09ab...

This cannot be undone. A person gets a new certificate from `twinsite credentials issue`, and a node from
`twinsite credentials renew NAME`.")]
pub struct WithdrawArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Name of the user or node whose certificates to revoke, or the hexadecimal serial number of
    /// one certificate
    #[arg(value_name = "NAME|SERIAL")]
    pub target: String,
    /// Cluster folder that issued the certificates [default: the folder that contains your
    /// certificate, or else `meet`]
    #[arg(long, value_name = "FOLDER")]
    pub folder: Option<PathBuf>,
    /// Reason that the cluster records with this action
    #[arg(long, default_value = "")]
    pub reason: String,
    /// Withdraw an unknown serial number, or a certificate that a node is using; that node is then
    /// cut off
    #[arg(long)]
    pub force: bool,
}

/// `credentials install`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # As root, after copying files to /etc/twinsite/credentials
  twinsite credentials install

systemd passes credentials to a service only at start-up. This command loads newer ones without a restart.")]
pub struct InstallArguments {
    /// Node configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/twinsite/node.toml")]
    pub config: PathBuf,
}

/// `credentials issue`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # A viewer has read-only access
  twinsite credentials issue eva --role viewer --folder meet
  # An operator may move addresses, drain, pause and rehearse
  twinsite credentials issue ada --role operator --folder meet
  # An admin may also change the specification and the members
  twinsite credentials issue bob --role admin --folder meet

Give the printed folder to the user, who passes `--client FOLDER/client.toml` to every command.")]
pub struct CertifyArguments {
    /// Name of the user or program; the cluster records this name with their actions
    #[arg(value_name = "NAME")]
    pub name: PersonName,
    /// Role that sets the certificate's permissions
    #[arg(long, value_name = "viewer|operator|admin")]
    pub role: Role,
    /// Cluster folder that `twinsite init` created; if ./meet does not exist, the command looks for
    /// a single cluster folder in the current directory [default: meet]
    #[arg(
        long,
        value_name = "FOLDER",
        default_value_os_t = crate::bootstrap::default_folder(),
        hide_default_value = true
    )]
    pub folder: PathBuf,
}
