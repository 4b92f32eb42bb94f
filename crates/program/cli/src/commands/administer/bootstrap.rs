//! `twinsite init`, `invite`, `join` and `credentials issue`: creates a cluster and adds hosts and
//! users to it.

use super::caddyfile_arguments::CaddyfileArguments;
use super::certificates_arguments::CertifyArguments;
use super::folder_sync::{folder_client, sync_folder};
use super::name_arguments::{KEY_BYTES_MAX, NameArguments};
use crate::bootstrap::{
    ClusterFolder, FloatingIpDraft, GeneratedFiles, Invitation, InvitationToken, ProviderAccount,
    ServiceKind, SiteValues, SpecDraft, accept, keep_copy, mode_of, redis_servers,
    write_atomically,
};
use crate::client_file::ClientFile;
use crate::commands::arguments::ProfileArgument;
use crate::commands::arguments::duration;
use crate::commands::connect::client_file;
use crate::error::{CliError, Exit};
use crate::output;
use clap::{ArgGroup, Args, ValueEnum};
use std::fs::{self, DirBuilder};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use twinsite_diagnostics::shell_path;
use twinsite_model::acme::HostNames;
use twinsite_model::spec::{
    ClusterSpec, FloatingIpSpec, HumanDuration, ProviderKind, ServerName, validate,
};
use twinsite_model::{ClusterName, InterfaceName, NodeName, PersonName, Principal};
use twinsite_node_config::config::{parse_cluster, read_cluster_text, read_stored_cluster};

/// Default port on which an invitation listens.
const INVITATION_PORT: u16 = 7_109;

const STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";

/// `init`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("servers_of_service").multiple(true)))]
#[command(group(ArgGroup::new("host_names").multiple(true)))]
#[command(after_help = "Examples:
  # A web service on a network that the hosts share
  twinsite init --cluster shop --service web \\
    --site a=10.1.0.1 --site b=10.2.0.1 --witness c=10.3.0.1 \\
    --instance a=10.1.0.1:3000 --instance b=10.2.0.1:3000 \\
    --floating-ip 203.0.113.10 --interface eth0
  # A database
  twinsite init --cluster db --service tcp \\
    --site a=10.1.0.1 --site b=10.1.0.2 --witness c=10.1.0.3 \\
    --instance a=10.1.0.1:5432 --instance b=10.1.0.2:5432 \\
    --floating-ip 10.1.0.10 --interface eth0
  # edumeet with HTTPS, and two hosts at each site
  twinsite init --site gra=10.1.0.1,10.1.0.2 --site sbg=10.2.0.1,10.2.0.2 \\
    --witness wit=10.3.0.1 \\
    --instance gra=10.1.0.1:3443 --announce gra=192.0.2.10 \\
    --instance sbg=10.2.0.1:3443 --announce sbg=198.51.100.10 \\
    --floating-ip 203.0.113.10 --interface eth0 --https meet.example.org
  # edumeet at OVH, with the routes of its Caddyfile
  twinsite init --cluster video --caddyfile Caddyfile --managed-redis \\
    --site gra=192.0.2.10 --site sbg=198.51.100.10 --witness wit=203.0.113.30 \\
    --instance gra=192.0.2.10:3443 --announce gra=192.0.2.10 \\
    --instance sbg=198.51.100.10:3443 --announce sbg=198.51.100.10 \\
    --floating-ip 198.51.100.7 --provider ovh --provider-key-file ovh.conf \\
    --server gra=ns3000001.ip-203-0-113.eu \\
    --server sbg=ns3000002.ip-203-0-113.eu
  # Update the folder after you have edited its cluster.toml
  twinsite init --spec meet/cluster.toml
  # A web service at an address that OVH routes
  twinsite init --cluster blog --service web \\
    --site gra=10.1.0.1 --site sbg=10.2.0.1 --witness wit=10.3.0.1 \\
    --instance gra=10.1.0.1:3000 --instance sbg=10.2.0.1:3000 \\
    --floating-ip 198.51.100.7 --provider ovh \\
    --server gra=ns3000001.ip-203-0-113.eu \\
    --server sbg=ns3000002.ip-203-0-113.eu
  # Two servers at different hosters, with failover by DNS
  twinsite init --cluster wiki --service web \\
    --site a=192.0.2.10 --site b=198.51.100.10 \\
    --witness c=203.0.113.10 \\
    --instance a=192.0.2.10:3000 --instance b=198.51.100.10:3000 \\
    --public a=192.0.2.10 --public b=198.51.100.10 \\
    --dns-name wiki.example.org --dns-service cloudflare

Run this command on your own machine, and then run `twinsite deploy`. Protect the folder, because
its CA key can admit any node or user to the cluster. If you run `init` again, it updates each
host's files in the folder to match cluster.toml. All keys and every node.toml are kept.")]
pub struct InitArguments {
    /// Name of the cluster
    #[arg(long, default_value = "meet", value_name = "NAME")]
    pub cluster: ClusterName,
    /// Serving site and the addresses of its hosts; repeat for each site, the preferred one first
    #[arg(
        long = "site",
        value_name = "SITE=IP,...",
        required_unless_present = "spec"
    )]
    pub sites: Vec<SiteValues<IpAddr>>,
    /// Witness at a third location; it votes but serves no traffic
    #[arg(long, value_name = "SITE=IP")]
    pub witness: Option<SiteValues<IpAddr>>,
    /// Servers of your service (upstreams) at a site; repeat for each site
    #[arg(
        long = "instance",
        value_name = "SITE=IP:PORT,...",
        group = "servers_of_service"
    )]
    pub instances: Vec<SiteValues<SocketAddr>>,
    /// Media nodes of edumeet 4 at a site; without a working one, the site gets no new rooms
    #[arg(long = "media-node", value_name = "SITE=IP:PORT,...")]
    pub media_nodes: Vec<SiteValues<SocketAddr>>,
    /// Public address that a site's instances announce for media; repeat for each site
    #[arg(long = "announce", value_name = "SITE=IP")]
    pub announced: Vec<SiteValues<IpAddr>>,
    /// Floating IP that clients connect to
    #[arg(long, value_name = "IP", group = "entrance")]
    pub floating_ip: Option<IpAddr>,
    /// Second public address of the service, which clients use while the floating IP moves;
    /// preferably the IPv6 address of the second site's first host
    #[arg(long, value_name = "IP", requires = "floating_ip")]
    pub second_address: Option<IpAddr>,
    /// Another floating IP without clients, with which the cluster rehearses the failover
    #[arg(long, value_name = "IP", requires = "floating_ip")]
    pub spare_address: Option<IpAddr>,
    /// How the floating IP moves: `netlink` adds the address to an interface, as keepalived does;
    /// the other methods ask a hosting provider to route the address
    #[arg(long, value_enum, default_value_t = ProviderArgument::Netlink, requires = "floating_ip")]
    pub provider: ProviderArgument,
    /// Network interface for the floating IP [default with a routing provider: lo]
    #[arg(long, value_name = "NAME", requires = "floating_ip")]
    pub interface: Option<InterfaceName>,
    /// Provider's names for a site's servers, in the same order as in --site
    #[arg(
        long = "server",
        value_name = "SITE=NAME,...",
        requires = "floating_ip"
    )]
    pub servers: Vec<SiteValues<ServerName>>,
    /// File with the credentials for the provider's API: an ovh.conf, or Hetzner's USER:PASSWORD
    #[arg(long, value_name = "FILE")]
    pub provider_key_file: Option<PathBuf>,
    /// Serve these host names by HTTPS, with certificates from Let's Encrypt; this accepts its
    /// terms of service
    #[arg(
        long,
        value_name = "HOST,...",
        value_delimiter = ',',
        group = "host_names",
        requires = "entrance"
    )]
    pub https: Vec<String>,
    /// Share port 443 with TURN under this host name; coturn listens at port 3478 on each
    /// instance's host
    #[arg(long, value_name = "HOST", requires_all = ["https", "instances"])]
    pub turn: Option<String>,
    /// Order the certificates at another authority: its directory's URL, or `staging` for Let's
    /// Encrypt's test authority
    #[arg(long, value_name = "URL", requires = "host_names")]
    pub acme_directory: Option<String>,
    /// Kind of service, which determines the generated routes and health checks
    #[arg(
        long,
        value_enum,
        default_value_t,
        requires_ifs = [("edumeet-3", "servers_of_service"), ("edumeet-4", "servers_of_service"), ("web", "servers_of_service")]
    )]
    pub service: ServiceKind,
    /// Let a web service run at both sites at once [default: all clients use one site]
    #[arg(long, conflicts_with = "spec")]
    pub active_active: bool,
    /// Redis that stores which instance hosts each room [default: the nodes store this themselves]
    #[arg(long, value_name = "URL")]
    pub redis: Option<String>,
    /// Let the cluster run a Redis for logins, with a server at each site and a generated password
    #[arg(long)]
    pub managed_redis: bool,
    /// File with the URL of a webhook that gets the notifications, such as that of a chat
    #[arg(long, value_name = "FILE")]
    pub webhook_file: Option<PathBuf>,
    /// Timing profile, which sets how soon a silent host is replaced [default: `deploy` measures
    /// the hosts, and chooses region or wan]
    #[arg(long, value_enum)]
    pub profile: Option<ProfileArgument>,
    /// Use an existing cluster.toml instead of the options above
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["sites", "witness", "instances", "announced", "floating_ip", "servers", "redis", "https", "service", "second_address", "spare_address", "turn", "media_nodes"]
    )]
    pub spec: Option<PathBuf>,
    /// Your name in the first admin certificate; the cluster records it with your actions
    #[arg(long, default_value = "admin", value_name = "NAME")]
    pub me: PersonName,
    /// Cluster folder to write [default: the cluster's name, or the folder of --spec]
    #[arg(long, value_name = "FOLDER")]
    pub out: Option<PathBuf>,
    #[command(flatten)]
    pub name: NameArguments,
    #[command(flatten)]
    pub caddyfile: CaddyfileArguments,
}

/// Method that moves the floating IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ProviderArgument {
    /// The owner adds the address itself; needs a local network or one that spans the sites (a
    /// vRack)
    Netlink,
    /// OVH routes the address to one server
    Ovh,
    /// Hetzner routes the address to one server
    HetznerRobot,
    /// Your own program changes the routing
    Exec,
}

/// `invite`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite invite sbg-1 --folder meet --listen 10.1.0.1
  twinsite invite sbg-1 --folder meet --listen 10.1.0.1:7109 --for 1h

Prints the command to run on the new host, and waits for that host. The host generates its own private key.")]
pub struct InviteArguments {
    /// Node to invite, as named in `cluster.toml`
    #[arg(value_name = "NODE")]
    pub node: NodeName,
    /// Cluster folder that `twinsite init` created; if ./meet does not exist, the command looks for
    /// a single cluster folder in the current directory [default: meet]
    #[arg(
        long,
        value_name = "FOLDER",
        default_value_os_t = crate::bootstrap::default_folder(),
        hide_default_value = true
    )]
    pub folder: PathBuf,
    /// Local address to listen on; the new host must be able to reach it [default port: 7109]
    #[arg(long, value_name = "IP[:PORT]", value_parser = address)]
    pub listen: SocketAddr,
    /// Time to wait for the host to join
    #[arg(long = "for", value_name = "TIME", default_value = "15m", value_parser = duration)]
    pub patience: HumanDuration,
}

/// `join`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Replace the token with the one that twinsite invite has printed
  twinsite join 10.1.0.1:7109/mB1d...
  systemctl enable --now twinsite-guardian twinsite-node")]
pub struct JoinArguments {
    /// Single-use token printed by `twinsite invite`
    #[arg(value_name = "TOKEN")]
    pub token: InvitationToken,
    /// Folder to write the node's files to
    #[arg(long, value_name = "FOLDER", default_value = "/etc/twinsite")]
    pub to: PathBuf,
    /// Overwrite the files of a node previously set up on this host; its settings are kept as
    /// NAME.previous
    #[arg(long)]
    pub replace: bool,
}

pub(crate) fn address(text: &str) -> Result<SocketAddr, String> {
    let with_port = text
        .parse::<IpAddr>()
        .map(|ip| SocketAddr::new(ip, INVITATION_PORT));
    with_port
        .or_else(|_| text.parse())
        .map_err(|_| "write an address of this machine, like 10.1.0.1".to_owned())
}

/// `twinsite init`.
pub fn init(arguments: &InitArguments) -> Result<Exit, CliError> {
    let mut folder = match (&arguments.out, &arguments.spec) {
        (Some(out), _) => ClusterFolder::at(out),
        (None, Some(spec)) => ClusterFolder::at(
            spec.parent()
                .filter(|at| !at.as_os_str().is_empty())
                .unwrap_or(Path::new(".")),
        ),
        (None, None) => ClusterFolder::at(arguments.cluster.as_str()),
    };
    folder.lists_instances = arguments.service.instances_announce();

    let (file, mut text, is_new) = match &arguments.spec {
        Some(file) => (file.clone(), read_cluster_text(file)?, false),
        None => match drafted_text(arguments)? {
            Some(text) => (folder.spec_file(), text, true),
            None => return Ok(Exit::Wrong),
        },
    };

    let mut spec = parse_cluster(&file, &text)?;
    let is_folders_text = read_cluster_text(&folder.spec_file()).is_ok_and(|known| known == text);
    let adds_servers = arguments.managed_redis && spec.redis.servers.is_empty();
    if adds_servers {
        text += &redis_servers(&spec);
        spec = parse_cluster(&file, &text)?;
    }
    let webhook = arguments.webhook_file.as_deref().map(read_webhook_url);
    let webhook = webhook.transpose()?;
    let key_file = arguments.provider_key_file.as_deref();
    let router_account = key_file.map(|path| read_router_account(path, &spec));
    let accounts = [router_account.transpose()?, arguments.name.account()?];

    let is_first = folder.is_new();
    if !is_first {
        // A folder without its key stays unchanged.
        folder.authority(&spec)?;
        refuse_other_name(&folder, &spec)?;
    }

    if is_new {
        folder.write_initial_spec(&text)?;
    } else if adds_servers && is_folders_text {
        // The new text contains the former one, which therefore needs no copy.
        let path = folder.spec_file();
        write_atomically(&path, &text, 0o644).map_err(|source| CliError::Write { path, source })?;
    }
    folder.create_authority(&spec)?;

    let founded = folder.generate(&spec, &text, &folder.authority(&spec)?, &arguments.me)?;
    if arguments.managed_redis {
        folder.add_managed_redis(&spec)?;
    }
    if let Some(url) = &webhook {
        folder.add_webhook(&spec, url)?;
    }
    for account in accounts.iter().flatten() {
        folder.add_account(&spec, account)?;
    }

    if is_first {
        output::line(
            "created a new certificate authority: these files are for a new cluster, and fit no \
             existing one",
        )?;
    }

    if let Some(former) = folder.store_spec(&text)? {
        output::line(&format!(
            "the folder's former specification is now {}",
            former.display()
        ))?;
    }

    for warning in validate::warnings(&spec) {
        output::line(&format!("warning: {warning}"))?;
    }
    if arguments.service == ServiceKind::Tcp && !spec.tcp_routes.is_empty() {
        output::line(
            "warning: anyone who reaches the floating IP reaches the servers, which see a node's \
             address; set `client_ips` at each [[tcp_route]] that is not public",
        )?;
    }
    let has_api =
        |ip: &FloatingIpSpec| ip.reach().is_routed_address() && ip.provider != ProviderKind::Exec;
    if is_new && key_file.is_none() && spec.floating_ips.with_spares().iter().any(has_api) {
        output::line(&format!(
            "warning: no host can move the floating IP yet; run `twinsite init --spec {} \
             --provider-key-file FILE`",
            shell_path(&folder.spec_file())
        ))?;
    }
    print_next_steps(&folder, &spec, &founded)?;
    if folder.has_run() {
        output::line(&format!(
            "\nThis cluster is already founded. After `twinsite deploy`, a changed specification \
             needs `twinsite apply {}`.",
            shell_path(&folder.spec_file())
        ))?;
    }
    Ok(Exit::Done)
}

/// Returns the text of a new specification. Returns `None` after it has printed the errors of a
/// Caddyfile.
fn drafted_text(arguments: &InitArguments) -> Result<Option<String>, CliError> {
    if arguments.caddyfile.caddyfile.is_some() {
        let problem = match arguments.service {
            ServiceKind::Tcp => Some("--service tcp: the service has no HTTP; omit --caddyfile"),
            ServiceKind::Edumeet4 if !arguments.instances.is_empty() => Some(
                "--instance: the Caddyfile of edumeet 4 has several services; name the site of \
                 each upstream with --upstream-site",
            ),
            _ => None,
        };
        if let Some(problem) = problem {
            return Err(CliError::Usage(problem.to_owned()));
        }
    }

    let draft = draft(arguments);
    let text = draft.to_toml();
    let text = text.map_err(|error| CliError::Usage(error.to_string()))?;
    arguments.caddyfile.merge_into(text, draft.acme_directory)
}

/// Reads the credentials of the provider that routes the floating IP.
fn read_router_account(path: &Path, spec: &ClusterSpec) -> Result<ProviderAccount, CliError> {
    let wrong = |why| CliError::Usage(format!("--provider-key-file {}: {why}", path.display()));
    let Some(ip) = spec
        .floating_ips
        .with_spares()
        .iter()
        .find(|ip| ip.reach().is_routed_address())
    else {
        let why = "no provider routes a floating IP; add --provider, or use --dns-key-file for \
             failover by DNS";
        return Err(wrong(why.to_owned()));
    };

    let text = twinsite_diagnostics::read_text(path, KEY_BYTES_MAX)?;
    ProviderAccount::of_router(ip.provider, &text).map_err(wrong)
}

/// Reads a webhook's URL. The URL is a secret, so no message repeats it.
fn read_webhook_url(path: &Path) -> Result<String, CliError> {
    let url = twinsite_diagnostics::read_secret(path)?;
    let is_url = url
        .parse::<http::Uri>()
        .is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    if !is_url {
        return Err(CliError::Usage(format!(
            "--webhook-file {}: write only one URL into the file, beginning with https://",
            path.display()
        )));
    }
    Ok(url)
}

/// Refuses to rename a cluster that has run, because that would replace every key in its folder.
fn refuse_other_name(folder: &ClusterFolder, spec: &ClusterSpec) -> Result<(), CliError> {
    let admin = folder
        .admin()
        .and_then(|file| ClientFile::find(Some(&file)).ok());
    match admin
        .map(|admin| admin.cluster)
        .filter(|name| folder.has_run() && *name != spec.cluster)
    {
        Some(name) => Err(CliError::Refused(format!(
            "the folder belongs to cluster {name}, and the specification is for {}; correct \
             `cluster`, or choose another folder with --out",
            spec.cluster
        ))),
        None => Ok(()),
    }
}

fn draft(arguments: &InitArguments) -> SpecDraft {
    let floating = arguments.floating_ip.map(|address| FloatingIpDraft {
        address,
        second: arguments.second_address,
        spare: arguments.spare_address,
        provider: match arguments.provider {
            ProviderArgument::Netlink => ProviderKind::Netlink,
            ProviderArgument::Ovh => ProviderKind::Ovh,
            ProviderArgument::HetznerRobot => ProviderKind::HetznerRobot,
            ProviderArgument::Exec => ProviderKind::Exec,
        },
        interface: arguments.interface.clone(),
        servers: arguments.servers.clone(),
    });

    SpecDraft {
        cluster: arguments.cluster.clone(),
        profile: arguments.profile.map(Into::into),
        sites: arguments.sites.clone(),
        witness: arguments.witness.clone(),
        instances: merged_by_site(&arguments.instances),
        media_nodes: merged_by_site(&arguments.media_nodes),
        announced: arguments.announced.clone(),
        floating,
        name: arguments.name.draft(),
        redis: arguments.redis.clone(),
        service: arguments.service,
        is_active_active: arguments.active_active,
        https: arguments.https.clone(),
        turn: arguments.turn.clone(),
        acme_directory: arguments.acme_directory.clone().map(|url| {
            if url == "staging" {
                STAGING.to_owned()
            } else {
                url
            }
        }),
    }
}

/// Joins the values of options that name the same site.
fn merged_by_site<T: Clone>(options: &[SiteValues<T>]) -> Vec<SiteValues<T>> {
    let mut merged: Vec<SiteValues<T>> = Vec::new();
    for option in options {
        match merged.iter_mut().find(|it| it.site == option.site) {
            Some(earlier) => earlier.members.extend_from_slice(&option.members),
            None => merged.push(option.clone()),
        }
    }
    merged
}

/// Prints a summary and the command to run next.
pub(super) fn print_next_steps(
    folder: &ClusterFolder,
    spec: &ClusterSpec,
    founded: &GeneratedFiles,
) -> Result<(), CliError> {
    output::line(&format!(
        "cluster {}: {} hosts. {} holds the whole specification.",
        spec.cluster,
        founded.hosts.len(),
        folder.spec_file().display()
    ))?;
    if let Some(acme) = &spec.acme {
        output::line(&format!(
            "The cluster orders its HTTPS certificates at {}, and accepts that authority's terms \
             of service.",
            acme.directory
        ))?;
    }
    print_dns_records(spec)?;

    let folder = shell_path(&folder.root);
    if founded.client.is_none() {
        output::line(&format!(
            "\nEvery admin is withdrawn, so first run:\n\n  twinsite credentials issue NAME --role \
             admin --folder {folder}"
        ))?;
    }
    output::line(&format!(
        "\nNext, set up all hosts through SSH:\n\n  twinsite deploy --folder {folder} --user root \
         --package FILE.deb"
    ))
}

/// Prints the records of a service with two entrances. Clients find the second one only through
/// them.
fn print_dns_records(spec: &ClusterSpec) -> Result<(), CliError> {
    let certificates = spec.acme_certificates();
    let mut hosts: Vec<_> = certificates.iter().flat_map(HostNames::iter).collect();
    if hosts.is_empty() {
        hosts.push("YOUR-HOST-NAME");
    }

    let entrances = spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| spec.other_entrances(ip).next().is_some());
    let mut records = Vec::new();
    for ip in entrances {
        let kind = if ip.has_ipv4_address() {
            "A   "
        } else {
            "AAAA"
        };
        records.extend(
            hosts
                .iter()
                .map(|host| format!("  {host}. {kind} {}\n", ip.label())),
        );
    }

    if records.is_empty() {
        Ok(())
    } else {
        let records = records.concat();
        output::line(&format!(
            "\nWrite into your DNS zone:\n\n{}",
            records.trim_end()
        ))
    }
}

/// `twinsite invite`.
pub async fn invite(arguments: &InviteArguments) -> Result<Exit, CliError> {
    let folder = ClusterFolder::at(&arguments.folder);
    let mut spec = read_folder_spec(&folder)?;

    // Before the first start, no node responds, and the wait for that would be in vain.
    if (folder.has_run() || spec.node_named(&arguments.node).is_none())
        && let Ok(client) =
            client_file(&folder, None).and_then(|file| folder_client(&folder, &file))
        && let Ok((known, _)) = sync_folder(&folder, &client).await
    {
        spec = known;
    }

    hand_over_files(
        &folder,
        &spec,
        &arguments.node,
        arguments.listen,
        arguments.patience,
    )
    .await
}

/// Waits for a host to join and sends it its files, generated from the folder's current
/// specification.
pub async fn hand_over_files(
    folder: &ClusterFolder,
    spec: &ClusterSpec,
    name: &NodeName,
    listen: SocketAddr,
    timeout: HumanDuration,
) -> Result<Exit, CliError> {
    let authority = folder.authority(spec)?;
    if spec.node_named(name).is_some() {
        folder.generate_hosts(spec, &read_cluster_text(&folder.spec_file())?, &authority)?;
    }

    let files = folder.files_of(spec, name)?;
    let Some(node) = spec.node_named(name) else {
        return Err(CliError::Usage(format!("there is no node {name}")));
    };

    let invitation = Invitation::new(&authority, listen).await?;
    output::line(&format!(
        "On {}, as root, within {}:\n\n  twinsite join {}\n",
        node.name,
        timeout,
        invitation.token()
    ))?;

    let (from, certificate) = invitation.wait(&authority, node, files, timeout.0).await?;
    folder.record_issued(&Principal::Node(node.id), &certificate)?;
    output::line(&format!(
        "{} has its files (requested from {})",
        node.name,
        from.ip()
    ))?;
    Ok(Exit::Done)
}

/// `twinsite join`.
pub async fn join(arguments: &JoinArguments) -> Result<Exit, CliError> {
    let to = &arguments.to;
    let config = to.join("node.toml");
    if config.exists() && !arguments.replace {
        return Err(CliError::Refused(format!(
            "{} exists: a node was set up here before; --replace overwrites its files",
            config.display()
        )));
    }

    let write = |path: &Path, source| CliError::Write {
        path: path.to_owned(),
        source,
    };

    // Check that the folder is writable before using up the token.
    let credentials = to.join("credentials");
    let home = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&credentials);
    home.map_err(|source| write(&credentials, source))?;

    let probe = to.join("node.toml.new");
    write_atomically(&probe, "", 0o600)
        .and_then(|()| fs::remove_file(&probe))
        .map_err(|source| write(to, source))?;

    let files = accept(&arguments.token).await?;
    for (name, text) in &files {
        if let Some(mode) = mode_of(name) {
            let path = to.join(name);
            if !name.starts_with("credentials/")
                && let Some(copy) = keep_copy(&path, text).map_err(|source| write(&path, source))?
            {
                output::line(&format!("the former {name} is now {}", copy.display()))?;
            }
            write_atomically(&path, text, mode).map_err(|source| write(&path, source))?;
        }
    }

    output::line(&format!(
        "{} files are in {}. Next:\n\n  twinsite check --config {}\n  systemctl enable --now \
         twinsite-guardian twinsite-node",
        files.len(),
        to.display(),
        shell_path(&config)
    ))?;
    Ok(Exit::Done)
}

/// `twinsite credentials issue`.
pub fn certify(arguments: &CertifyArguments) -> Result<Exit, CliError> {
    let folder = ClusterFolder::at(&arguments.folder);
    let spec = read_folder_spec(&folder)?;
    let home = folder.certify(&spec, arguments.role, &arguments.name)?;
    output::line(&format!(
        "created credentials for {} {} of cluster {} in {}",
        arguments.role,
        arguments.name,
        spec.cluster,
        home.display()
    ))?;
    Ok(Exit::Done)
}

pub(crate) fn read_folder_spec(folder: &ClusterFolder) -> Result<ClusterSpec, CliError> {
    folder.require_unambiguous()?;
    Ok(read_stored_cluster(&folder.spec_file())?)
}

/// Returns the shell command that copies a host's files to it.
pub(crate) fn copy_command(files: &Path, host: IpAddr) -> String {
    let target = match host {
        IpAddr::V4(_) => format!("root@{host}:/etc/twinsite/"),
        IpAddr::V6(_) => format!("'root@[{host}]:/etc/twinsite/'"),
    };
    format!("scp -r {} {target}", shell_path(&files.join(".")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_options_for_the_instances_of_one_site_are_one_list() {
        let parsed = |texts: &[&str]| -> Vec<SiteValues<IpAddr>> {
            texts.iter().map(|text| text.parse().unwrap()).collect()
        };
        assert_eq!(
            merged_by_site(&parsed(&["a=10.0.0.1", "b=10.0.0.2", "a=10.0.0.3"])),
            parsed(&["a=10.0.0.1,10.0.0.3", "b=10.0.0.2"])
        );
    }

    #[test]
    fn copy_commands_are_quoted() {
        let command = |files, host: &str| copy_command(Path::new(files), host.parse().unwrap());
        assert_eq!(
            command("meet/gra-1", "10.1.0.1"),
            "scp -r meet/gra-1/. root@10.1.0.1:/etc/twinsite/"
        );
        assert_eq!(
            command("a;b $(id)", "fd00::1"),
            "scp -r 'a;b $(id)/.' 'root@[fd00::1]:/etc/twinsite/'"
        );
    }

    #[test]
    fn an_ipv6_host_may_have_brackets() {
        let hosts = |text: &str| text.parse::<SiteValues<IpAddr>>().unwrap().members;
        assert_eq!(
            hosts("gra=[fd00::1], fd00::2"),
            hosts("gra=fd00::1,fd00::2")
        );
    }
}
