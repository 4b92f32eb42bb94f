//! The upstreams, routes and probes that `init` writes for each kind of service.

use super::draft::SiteValues;
use clap::ValueEnum;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;

/// The service behind the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum ServiceKind {
    /// edumeet 3 or multiparty-meeting: each instance serves pages, signalling and media
    #[default]
    #[value(name = "edumeet-3")]
    Edumeet3,
    /// edumeet 4: each instance is a room server, and the other components run on its host
    #[value(name = "edumeet-4")]
    Edumeet4,
    /// Any HTTP or WebSocket service
    Web,
    /// No HTTP: each port of the instances gets a TCP route; without instances, only the address
    /// moves
    Tcp,
}

/// A component of edumeet 4 beside the room server.
struct Component {
    name: &'static str,
    /// The port on the room server's host.
    port: u16,
    /// Further keys of its upstreams.
    upstream: &'static str,
}

const COMPONENTS: [Component; 4] = [
    Component {
        name: "client",
        port: 8_081,
        upstream: "health = { path = \"/\" }\n",
    },
    Component {
        name: "management",
        port: 3_030,
        upstream: "health = { probe = \"tcp\" }\n",
    },
    Component {
        name: "keycloak",
        port: 8_444,
        upstream: "protocol = \"https\"\n\
             tls = { verify = false }\n\
             health = { path = \"/kc/realms/master\" }\n",
    },
    Component {
        name: "tracker",
        port: 8_000,
        upstream: "health = { probe = \"tcp\" }\n",
    },
];

/// The further keys of a media node. It always speaks TLS, usually with edumeet's own certificate.
const MEDIA_NODE: &str = "protocol = \"tcp\"\n\
                          tls = { verify = false }\n\
                          health = { protocol = \"https\", path = \"/health\" }\n";

impl ServiceKind {
    /// Whether the instances receive media, and thus read their announced address from a node.
    pub(crate) fn instances_announce(self) -> bool {
        self == Self::Edumeet3
    }

    /// Whether the service has rooms and media.
    pub(super) const fn has_meetings(self) -> bool {
        matches!(self, Self::Edumeet3 | Self::Edumeet4)
    }

    pub(super) fn write_upstreams(
        self,
        text: &mut String,
        sites: &[SiteValues<SocketAddr>],
        media_nodes: &[SiteValues<SocketAddr>],
    ) -> std::fmt::Result {
        let mut write =
            |kind: &str, site: &SiteValues<SocketAddr>, addresses: &[SocketAddr], keys: &str| {
                upstream_names(kind, site, addresses.len())
                    .zip(addresses)
                    .try_for_each(|(name, address)| {
                        let site = &site.site;
                        write!(
                            text,
                            "\n\
                             [[upstream]]\n\
                             name = \"{name}\"\n\
                             site = \"{site}\"\n\
                             address = \"{address}\"\n\
                             {keys}"
                        )
                    })
            };

        for site in sites {
            match self {
                Self::Edumeet3 => write("meet", site, &site.members, "")?,
                Self::Web => write("web", site, &site.members, "")?,
                Self::Tcp => write("tcp", site, &site.members, "protocol = \"tcp\"\n")?,
                Self::Edumeet4 => {
                    if let Some(own) = media_nodes.iter().find(|it| it.site == site.site) {
                        let names = upstream_names("media", site, own.members.len());
                        let key = format!("media_nodes = {:?}\n", names.collect::<Vec<_>>());
                        write("room", site, &site.members, &key)?;
                        write("media", site, &own.members, MEDIA_NODE)?;
                    } else {
                        write("room", site, &site.members, "")?;
                    }

                    for component in &COMPONENTS {
                        write(
                            component.name,
                            site,
                            &on_each_host(site, component.port),
                            component.upstream,
                        )?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the routes and `[health]`.
    pub(super) fn routes(self, sites: &[SiteValues<SocketAddr>]) -> String {
        match self {
            Self::Edumeet3 => return EDUMEET_3.to_owned(),
            Self::Web => return WEB.to_owned(),
            Self::Tcp => return tcp_routes(sites),
            Self::Edumeet4 => {}
        }

        let list = |kind: &str| {
            let count = |site: &SiteValues<SocketAddr>| {
                if kind == "room" {
                    site.members.len()
                } else {
                    on_each_host(site, 0).len()
                }
            };
            let names = sites
                .iter()
                .flat_map(|site| upstream_names(kind, site, count(site)));
            names
                .map(|name| format!("\"{name}\""))
                .collect::<Vec<_>>()
                .join(", ")
        };

        let kinds = COMPONENTS
            .iter()
            .map(|component| component.name)
            .chain(["room"]);
        kinds.fold(EDUMEET_4.to_owned(), |text, kind| {
            text.replace(&format!("%{kind}%"), &list(kind))
        })
    }
}

/// Returns the names of the instances of a TCP service, by their port.
pub(super) fn tcp_upstreams(sites: &[SiteValues<SocketAddr>]) -> BTreeMap<u16, Vec<String>> {
    let mut by_port = BTreeMap::<_, Vec<_>>::new();
    for site in sites {
        for (name, address) in upstream_names("tcp", site, site.members.len()).zip(&site.members) {
            by_port.entry(address.port()).or_default().push(name);
        }
    }
    by_port
}

fn tcp_routes(sites: &[SiteValues<SocketAddr>]) -> String {
    let mut text = String::new();
    for (port, names) in tcp_upstreams(sites) {
        text.push_str(&format!(
            "\n\
             [[tcp_route]]\n\
             name = \"tcp-{port}\"\n\
             port = {port}\n\
             upstreams = {names:?}{TCP_CHOICES}"
        ));
    }
    text + "\n[media]\nenabled = false\n"
}

/// Writes a TCP route at port 443, for a TURN server on each host that has an instance.
pub(super) fn write_turn(
    text: &mut String,
    host: &str,
    sites: &[SiteValues<SocketAddr>],
) -> std::fmt::Result {
    const TURN_PORT: u16 = 3_478;

    let mut names = Vec::new();
    for group in sites {
        let site = &group.site;
        let addresses = on_each_host(group, TURN_PORT);
        for (name, address) in upstream_names("turn", group, addresses.len()).zip(addresses) {
            write!(
                text,
                "\n\
                 [[upstream]]\n\
                 name = \"{name}\"\n\
                 site = \"{site}\"\n\
                 address = \"{address}\"\n\
                 protocol = \"tcp\"\n"
            )?;
            names.push(format!("\"{name}\""));
        }
    }

    write!(
        text,
        "\n\
         # For participants behind strict firewalls. Give them \
         `turns:{host}:443?transport=tcp`.\n\
         [[tcp_route]]\n\
         name = \"turn\"\n\
         port = 443\n\
         server_names = [\"{host}\"]\n\
         tls = \"terminate\"\n\
         upstreams = [{}]\n",
        names.join(", ")
    )
}

fn upstream_names<'a>(
    kind: &'a str,
    site: &'a SiteValues<SocketAddr>,
    count: usize,
) -> impl Iterator<Item = String> + 'a {
    (1..=count).map(move |number| format!("{}-{kind}-{number}", site.site))
}

/// Returns a port on each host that has an instance.
fn on_each_host(site: &SiteValues<SocketAddr>, port: u16) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for address in site
        .members
        .iter()
        .map(|instance| SocketAddr::new(instance.ip(), port))
    {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

const TCP_CHOICES: &str = r#"
# client_ips = ["10.0.0.0/8"]   # without it, anyone may connect, and the servers see a node's address
# all_sites = true              # balance over all servers, not only those at the owner's site
# primary_only = true           # for a database: use one server at a time
"#;

const WEB: &str = r#"
# A cookie keeps each client with one upstream, also through a move or a change of its address.
# An upstream is healthy if it responds to /health, also with 404.
[[route]]
name = "all"
path = "/*"
balance = "ip_hash"
sticky = "cookie"

[media]
enabled = false
"#;

pub(super) const ONE_SITE: &str = "
# All clients use the upstreams of one site, and change sites together.
# Remove this only if your application can run at both sites at once.
[policy]
one_site = true
";

const EDUMEET_3: &str = r#"
# All participants of a room must reach the same instance. The query names the room.
[[route]]
name = "signalling"
path = "/socket.io/*"
room_query = "roomId"
sticky = "websocket"

# A login during a meeting must reach the instance of that meeting.
[[route]]
name = "all"
path = "/*"
balance = "ip_hash"
room_query = "roomId"
sticky = "websocket"

# Socket.IO answers this probe without the session store. The service's own /health fails when Redis does.
[health]
probe = "socket.io"

# `twinsite deploy` gives each instance its config.js, and its share of the media ports 40000 to 49999.
[media]
server = "edumeet-3"
"#;

const EDUMEET_4: &str = r#"
# All participants of a room must reach the same room server. The query names the room.
# Media does not pass the proxy: start each media node with --announcedIp and the `announced_ip` of its site.
# List only a room server's own site's media nodes in its config.json.
[[route]]
name = "signalling"
path = "/socket.io/*"
upstreams = [%room%]
room_query = "roomId"

# The next components keep state in memory, so all requests go to the first healthy upstream at the owner's site.
[[route]]
name = "management"
path = "/mgmt/*"
strip_prefix = "/mgmt"
upstreams = [%management%]
balance = "first"

[[route]]
name = "management-root"
path = "/mgmt"
redirect.to = "/mgmt/"

[[route]]
name = "login"
path = "/auth/*"
upstreams = [%management%]
balance = "first"

[[route]]
name = "keycloak"
path = "/kc/*"
upstreams = [%keycloak%]
balance = "first"

[[route]]
name = "tracker"
path = "/trackerURL*"
upstreams = [%tracker%]
balance = "first"

[[route]]
name = "client"
path = "/*"
upstreams = [%client%]
sticky = "cookie"

# A room server responds only below /socket.io/. It leaves every other request open.
[health]
probe = "socket.io"
path = "/socket.io/socket.io.min.js"
"#;
