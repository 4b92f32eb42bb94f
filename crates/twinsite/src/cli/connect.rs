//! The way from a command to the cluster.

use super::CliError;
use super::arguments::{BreakerCommand, ClientArguments, Command};
use super::certificates_arguments::CertificatesCommand;
use super::redis_arguments::RedisCommand;
use super::spec_arguments::SpecCommand;
use super::upkeep_arguments::{MembersCommand, UpstreamCommand};
use crate::certificate_status::{CertificateProblem, CertificateStatus};
use crate::client_file::ClientFile;
use crate::identity::server_name;
use crate::live_credentials;
use twinsite_agents::Machine;
use twinsite_api::{ApiError, Client, ClientOptions, Reason};
use twinsite_consensus::TokioRuntime;

/// A client by the file that was named or found.
pub fn connect(arguments: &ClientArguments) -> Result<Client, CliError> {
    client(&ClientFile::find(arguments.client.as_deref())?)
}

/// Goes to where the cluster is reached, if that is the network of a lab: this thread, and all that it starts later.
pub fn enter(command: &Command) -> Result<(), CliError> {
    client_of(command).map_or(Ok(()), enter_by)
}

/// The same, for a cluster that is reached so.
pub fn enter_by(client: &ClientArguments) -> Result<(), CliError> {
    // Without a usable file, whoever needs it says so.
    ClientFile::find(client.client.as_deref()).map_or(Ok(()), |file| file.enter())
}

/// How the cluster is reached that a command asks.
fn client_of(command: &Command) -> Option<&ClientArguments> {
    Some(match command {
        Command::Status(arguments) => &arguments.client,
        Command::Watch(arguments) => &arguments.client,
        Command::Explain(arguments) => &arguments.client,
        Command::Switchover(arguments) | Command::Failover(arguments) => &arguments.client,
        Command::Abort(arguments) => &arguments.client,
        Command::Apply(arguments) => &arguments.client,
        Command::Pause(arguments) => &arguments.client,
        Command::Backup(arguments) => &arguments.client,
        Command::Events(arguments)
        | Command::Rto(arguments)
        | Command::Resume(arguments)
        | Command::Redis(RedisCommand::Show(arguments))
        | Command::Breaker(BreakerCommand::Reset(arguments))
        | Command::Spec(SpecCommand::History(arguments))
        | Command::Upstream(UpstreamCommand::List(arguments))
        | Command::Members(MembersCommand::List(arguments)) => &arguments.client,
        Command::Redis(RedisCommand::Switch(arguments)) => &arguments.client,
        Command::Sessions(arguments) => arguments.client(),
        Command::Upstream(UpstreamCommand::Drain(arguments) | UpstreamCommand::Undrain(arguments)) => {
            &arguments.client
        }
        Command::Spec(SpecCommand::Show(arguments)) => &arguments.client,
        Command::Spec(SpecCommand::Rollback(arguments)) => &arguments.client,
        Command::Members(MembersCommand::Add(arguments)) => &arguments.client,
        Command::Members(MembersCommand::Remove(arguments)) => &arguments.client,
        Command::Members(MembersCommand::Replace(arguments)) => &arguments.client,
        Command::Members(MembersCommand::Lead(arguments)) => &arguments.client,
        Command::Certificates(CertificatesCommand::List(arguments)) => &arguments.client,
        Command::Certificates(CertificatesCommand::Renew(arguments)) => &arguments.client,
        Command::Certificates(CertificatesCommand::Withdraw(arguments)) => &arguments.client,
        Command::Demo(_)
        | Command::Adapt(_)
        | Command::Init(_)
        | Command::Invite(_)
        | Command::Join(_)
        | Command::Certify(_)
        | Command::Restore(_)
        | Command::Lab(_)
        | Command::Drill(_)
        | Command::Render(_)
        | Command::Schema(_)
        | Command::Janitor(_)
        | Command::Certificates(CertificatesCommand::Install(_))
        | Command::Sim(_)
        | Command::SimulateProvider(_)
        | Command::Node(_)
        | Command::Notify(_)
        | Command::Bundle(_)
        | Command::Guardian(_)
        | Command::RedisEndpoint(_)
        | Command::Check(_)
        | Command::Recover(_)
        | Command::CompareFailover(_)
        | Command::Completion { .. }
        | Command::Manual { .. }
        | Command::MeetingInstance(_)
        | Command::Shadow(_) => return None,
    })
}

/// A client by this file.
pub fn client(file: &ClientFile) -> Result<Client, CliError> {
    let credentials = live_credentials::of_command(&file.tls)?;
    let status = CertificateStatus::of(&credentials).ok();
    if let Some(ended @ CertificateProblem::Ended(_)) =
        status.and_then(|own| own.unusable(TokioRuntime::wall_now()))
    {
        return Err(CliError::Unreachable(format!("{}: {ended}", file.tls.cert.display())));
    }
    let tls = credentials.client();
    let mut options = ClientOptions::new(file.endpoints.clone(), tls, server_name(&file.cluster));
    options.dial = file.dial.clone();
    Ok(Client::new(options)?)
}

/// Whether nobody could be asked, or nobody with a quorum.
pub fn is_out_of_reach(error: &ApiError) -> bool {
    matches!(error.reason, Reason::NoQuorum | Reason::Unavailable | Reason::NotLeader | Reason::Busy)
}
