//! Arguments of `twinsite lab`.

use crate::commands::arguments::{ProfileArgument, duration};
use clap::{Args, Subcommand, ValueEnum};
use std::ffi::OsString;
use twinsite_drill::scenario::network_fault::LossPercent;
use twinsite_drill::scenario::network_fault::NetworkFault;
use twinsite_lab::persistent_lab::LabName;
use twinsite_lab::process::ProgramCommand;
use twinsite_model::SiteName;
use twinsite_model::spec::{AnnounceMode, HumanDuration};

/// `lab`.
#[derive(Debug, Subcommand)]
pub enum LabCommand {
    /// Create a lab and start a cluster in it; both keep running after this command exits
    Up(UpArguments),
    /// Show the lab's processes, its links, and the hosts that have the floating IP
    #[command(after_help = "Examples:
  twinsite lab status
  twinsite lab status --json \\
    | jq '.hosts[].processes[] | select(.state != \"running\")'

The exit code is 4 if there is no lab, or if its supervisor process has exited.")]
    Status(LabQueryArguments),
    /// Open a shell or run a command on a lab host
    Shell(ShellArguments),
    /// Delay, throttle, drop, cut or heal the traffic from one site to another
    Link(LinkArguments),
    /// Disconnect a host like a failed switch: all packets are dropped, but its interfaces stay up
    Cut(CutArguments),
    /// Kill a process (SIGKILL)
    #[command(after_help = "Examples:
  twinsite lab kill gra-1
  twinsite lab kill gra-1/guardian
  twinsite lab kill redis")]
    Kill(ProcessArguments),
    /// Freeze a process (SIGSTOP)
    #[command(after_help = "Examples:
  twinsite lab freeze gra-1
  twinsite lab freeze redis")]
    Freeze(ProcessArguments),
    /// Resume a frozen process
    #[command(after_help = "Examples:
  twinsite lab thaw gra-1")]
    Thaw(ProcessArguments),
    /// Start a process that is not running
    #[command(after_help = "Examples:
  twinsite lab start gra-1")]
    Start(ProcessArguments),
    /// Stop a lab and remove everything that it created
    Down(DownArguments),
}

/// Selects a lab.
#[derive(Debug, Args)]
pub struct LabQueryArguments {
    /// Name of the lab; needed if this machine has several labs
    #[arg(long, value_name = "NAME")]
    pub name: Option<LabName>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// `lab up`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite lab up
  twinsite lab up --profile lan --name fast
  twinsite lab up --ipv6
  twinsite lab up --foreground
  # Rehearse logins
  twinsite lab up --https --managed-redis
  # Rehearse with your own server
  twinsite lab up --meeting-program 'node meeting.mjs'

The --meeting-program runs once per instance, on that instance's host, with these options appended:
  --exit-with-stdin --listen ADDRESS:PORT --name NAME --announced-file FILE --answers-file FILE
It must answer GET /health with 200 as soon as it serves, and announce the address currently in the
announced file. It may ignore --exit-with-stdin and --answers-file (response mode: `well`, `slow`, `errors`,
`wrong` or `truncated`). A wrapper script can translate the other options for your server.

Needs root, iproute2 and /dev/net/tun. The machine's own network is not changed: every host is a separate
network namespace, named twinsite-lab-PID-HOST.")]
pub struct UpArguments {
    /// Timing profile
    #[arg(long, value_enum, default_value_t = ProfileArgument::Wan)]
    pub profile: ProfileArgument,
    /// Number of proxy nodes at each of the two sites
    #[arg(
        long,
        value_name = "N",
        default_value_t = 2,
        value_parser = clap::value_parser!(u8).range(1..=8)
    )]
    pub nodes_per_site: u8,
    /// Number of upstreams at each of the two sites
    #[arg(
        long,
        value_name = "N",
        default_value_t = 3,
        value_parser = clap::value_parser!(u8).range(1..=8)
    )]
    pub instances_per_site: u8,
    /// Address that the upstreams announce for media; a switchover keeps WebSockets open
    /// only with `site`
    #[arg(long, value_enum, default_value_t = AnnounceArgument::Floating)]
    pub announce: AnnounceArgument,
    /// Use IPv6 instead of IPv4
    #[arg(long)]
    pub ipv6: bool,
    /// Let the nodes themselves store which instance hosts each room, without Redis
    #[arg(long, conflicts_with = "redis")]
    pub embedded: bool,
    /// Require Redis, and fail if it is not installed [default: use Redis if redis-server is found]
    #[arg(long)]
    pub redis: bool,
    /// Also serve HTTPS, with a certificate for `localhost`; login cookies need it
    #[arg(long)]
    pub https: bool,
    /// Run a managed Redis at each site for logins; the meeting program gets --redis ADDRESS:PORT
    #[arg(long)]
    pub managed_redis: bool,
    /// Program and arguments to run as each upstream [default: a sample server]
    #[arg(long, value_name = "COMMAND")]
    pub meeting_program: Option<ProgramCommand>,
    /// Name of the lab and its cluster
    #[arg(long, value_name = "NAME", default_value = "lab")]
    pub name: LabName,
    /// Run the lab in this process until Ctrl-C or `twinsite lab down`
    #[arg(long)]
    pub foreground: bool,
    /// Print the lab's connection details as JSON
    #[arg(long)]
    pub json: bool,
    /// Run as the lab's background supervisor (used by `lab up`)
    #[arg(long, hide = true)]
    pub detached: bool,
}

/// The key `announce` on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum AnnounceArgument {
    /// The site's own address
    Site,
    /// The floating IP, while the site has it
    Floating,
}

impl From<AnnounceArgument> for AnnounceMode {
    fn from(announce: AnnounceArgument) -> Self {
        match announce {
            AnnounceArgument::Site => Self::Site,
            AnnounceArgument::Floating => Self::Floating,
        }
    }
}

/// `lab shell`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite lab shell gra-1
  twinsite lab shell gra-1 -- ip address show eth0
  twinsite lab shell clients -- curl -s http://10.88.0.10:8080/health
  twinsite lab shell clients -- twinsite status

The exit code is that of the shell or command. TWINSITE_LAB and TWINSITE_LAB_HOST name the lab and the host,
and twinsite commands there use the lab's cluster.")]
pub struct ShellArguments {
    /// Host to enter: a node, an upstream, `redis` or `clients`
    #[arg(value_name = "NODE")]
    pub host: String,
    /// Command to run on the host [default: a shell]
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
    /// Name of the lab; needed if this machine has several labs
    #[arg(long, value_name = "NAME")]
    pub name: Option<LabName>,
}

/// `lab link`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite lab link gra sbg --delay 30ms --jitter 5ms
  twinsite lab link gra sbg --loss 20
  # Limit the link to 1 Mbit/s
  twinsite lab link sbg gra --rate 125000
  # Cut one direction; the reverse direction stays open
  twinsite lab link gra wit --cut
  # Repair one link, or all links
  twinsite lab link gra wit --heal
  twinsite lab link --heal --all

Settings that you omit stay unchanged. Clients reach every site regardless of these links.")]
pub struct LinkArguments {
    /// Sending site
    #[arg(required_unless_present = "all")]
    pub from: Option<SiteName>,
    /// Receiving site
    #[arg(required_unless_present = "all")]
    pub to: Option<SiteName>,
    /// Link impairments
    #[command(flatten)]
    pub change: ShapeArguments,
    /// Remove all impairments from the link
    #[arg(long, conflicts_with = "ShapeArguments")]
    pub heal: bool,
    /// Heal all links in both directions, and all hosts
    #[arg(long, requires = "heal", conflicts_with = "from")]
    pub all: bool,
    /// Name of the lab; needed if this machine has several labs
    #[arg(long, value_name = "NAME")]
    pub name: Option<LabName>,
}

/// Impairments of a link.
#[derive(Debug, Args)]
#[group(required = false, multiple = true)]
pub struct ShapeArguments {
    /// Delay each packet by this time
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub delay: Option<HumanDuration>,
    /// Add a random delay of up to this time; packets stay in order
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub jitter: Option<HumanDuration>,
    /// Drop this percentage of packets
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    pub loss: Option<LossPercent>,
    /// Limit the bandwidth to this many bytes per second
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..))]
    pub rate: Option<u64>,
    /// Drop all packets
    #[arg(long)]
    pub cut: bool,
}

impl ShapeArguments {
    /// Whether no impairment was given.
    pub fn is_empty(&self) -> bool {
        let Self {
            delay,
            jitter,
            loss,
            rate,
            cut,
        } = self;
        delay.is_none() && jitter.is_none() && loss.is_none() && rate.is_none() && !cut
    }
}

/// `lab cut`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite lab cut gra-1
  twinsite lab cut gra-1 --fault no-carrier
  twinsite lab cut gra-1 --heal
  # Repair all hosts and links
  twinsite lab link --heal --all")]
pub struct CutArguments {
    /// Host name, as shown by `lab status`
    pub host: String,
    /// Break only one part of the host's network: no-carrier, dead-uplink, no-default-route,
    /// gateway-drops, public-black-hole, peer-black-hole, light-loss, heavy-loss, no-upstreams or
    /// silent-resolver
    #[arg(long, value_name = "KIND", conflicts_with = "heal")]
    pub fault: Option<NetworkFault>,
    /// Reconnect the host, and remove its faults
    #[arg(long)]
    pub heal: bool,
    /// Name of the lab; needed if this machine has several labs
    #[arg(long, value_name = "NAME")]
    pub name: Option<LabName>,
}

/// `lab kill`, `freeze`, `thaw` and `start`.
#[derive(Debug, Args)]
pub struct ProcessArguments {
    /// Process name, as shown by `lab status`
    pub process: String,
    /// Name of the lab; needed if this machine has several labs
    #[arg(long, value_name = "NAME")]
    pub name: Option<LabName>,
}

/// `lab down`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite lab down
  twinsite lab down --name fast
  twinsite lab down --all

Also stops all processes in the lab's namespaces, including shells. Run it again to remove leftovers, for
example after the lab's supervisor process was killed.")]
pub struct DownArguments {
    /// Name of the lab; needed if this machine has several labs
    #[arg(long, value_name = "NAME", conflicts_with = "all")]
    pub name: Option<LabName>,
    /// Stop every lab on this machine
    #[arg(long)]
    pub all: bool,
}

fn percent(text: &str) -> Result<LossPercent, String> {
    let number: u8 = text
        .trim_end_matches('%')
        .parse()
        .map_err(|_| "write a whole number, as in 20".to_owned())?;
    LossPercent::try_from(number).map_err(|error| error.to_string())
}
