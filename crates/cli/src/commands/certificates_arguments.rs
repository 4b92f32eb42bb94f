//! Arguments of `twinsite certificates`.

use super::arguments::ClientArguments;
use clap::{Args, Subcommand};
use std::path::PathBuf;
use twinsite_model::CertificateSerial;

/// `certificates`.
#[derive(Debug, Subcommand)]
pub enum CertificatesCommand {
    /// List certificates: those that nodes use, those that the cluster's folder issued, and those that were withdrawn
    #[command(after_help = "Examples:
  twinsite certificates list
  twinsite certificates list --folder meet         with those of people, from the cluster's folder")]
    List(ListArguments),
    /// Renew the certificates of all nodes and people; running nodes use theirs without a restart
    Renew(RenewArguments),
    /// Withdraw a certificate before its end: no node accepts it any more
    Withdraw(WithdrawArguments),
    /// Have the running node of this host use the certificate files that were brought to it
    Install(InstallArguments),
}

/// `certificates list`.
#[derive(Debug, Args)]
pub struct ListArguments {
    /// How the cluster is reached
    #[command(flatten)]
    pub client: ClientArguments,
    /// The cluster's folder, as `twinsite init` made it [default: only what the cluster knows]
    #[arg(long, value_name = "FOLDER")]
    pub folder: Option<PathBuf>,
}

/// `certificates renew`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite certificates renew --folder meet          all nodes and people
  twinsite certificates renew gra-1 ada --folder meet

Run it where the cluster's folder is: the authority's key is there, and stays there. It is due when `twinsite status` says so, 60 days
before the first end. The former certificates stay valid until their own end.")]
pub struct RenewArguments {
    /// How the cluster is reached [default: with the certificate of an admin in the folder]
    #[command(flatten)]
    pub client: ClientArguments,
    /// Only these nodes and people
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// The cluster's folder, as `twinsite init` made it
    #[arg(long, value_name = "FOLDER", default_value = "meet")]
    pub folder: PathBuf,
}

/// `certificates withdraw`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite certificates list --folder meet           shows serial numbers
  twinsite certificates withdraw 4f1c09ab... --reason 'stolen laptop'

Nothing undoes it. The person or node gets a new certificate by `twinsite certify` or `twinsite certificates renew NAME`.")]
pub struct WithdrawArguments {
    /// How the cluster is reached
    #[command(flatten)]
    pub client: ClientArguments,
    /// Serial number of the certificate, in hexadecimal
    #[arg(value_name = "SERIAL")]
    pub serial: CertificateSerial,
    /// Reason, for those who read the journal
    #[arg(long, default_value = "")]
    pub reason: String,
    /// Withdraw it even if a node uses it now
    #[arg(long)]
    pub force: bool,
}

/// `certificates install`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite certificates install                      as root, after new files came to /etc/twinsite/credentials

systemd hands a service its files when it starts. This command passes newer ones on, so that no restart is needed.")]
pub struct InstallArguments {
    /// The node's configuration
    #[arg(long, value_name = "FILE", default_value = "/etc/twinsite/node.toml")]
    pub config: PathBuf,
}
