//! The instances of edumeet, and their media ports.
//!
//! *Media* is the audio and video of meetings. An *instance* is an upstream that receives media. It
//! has an explicit range of ports in `media_ports`, or else gets the next free block of
//! `media.ports`. Instances that share an address never share a port.

use super::values::port_range::PortRange;
use super::{AnnounceMode, ClusterSpec, NodeSpec, UpstreamSpec};
use crate::ids::UpstreamName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// Minimum number of ports per instance. Each participant needs two, and one answers probes.
pub const MEDIA_PORTS_MIN: u32 = 16;
/// Default number of ports per instance of an unknown server, if the range is large enough.
const PORTS_EACH: u32 = 1_000;

impl From<PortRange> for String {
    fn from(range: PortRange) -> Self {
        range.to_string()
    }
}

/// Media ports, and whether nodes forward media.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MediaSpec {
    /// Whether the upstreams announce an address for audio and video. Write `false` for a plain web service.
    #[serde(skip_serializing_if = "Clone::clone")]
    #[schemars(extend("default" = true))]
    pub enabled: bool,
    /// The program that runs at the upstreams of the routes with rooms. Each node then tells the instances on
    /// its host their address, and `twinsite deploy` gives them their configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<MeetingServer>,
    /// The port range that is divided, in order, among the instances without their own `media_ports`.
    pub ports: PortRange,
    /// Number of ports per instance. With `server`, the instances that share an address divide all of `ports` by
    /// default. Without it, the default is 1,000, halved repeatedly until all instances fit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ports_each: Option<u16>,
    /// Whether every possible owner of a floating IP forwards traffic on an instance's ports to that instance, on any host.
    pub forward: bool,
}

/// A program whose instances twinsite configures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MeetingServer {
    /// edumeet 3 or multiparty-meeting.
    #[serde(rename = "edumeet-3")]
    Edumeet3,
}

impl Default for MediaSpec {
    fn default() -> Self {
        // The range from the meeting service's documentation.
        Self {
            enabled: true,
            server: None,
            ports: PortRange {
                first: 40_000,
                last: 49_999,
            },
            ports_each: None,
            forward: false,
        }
    }
}

impl MediaSpec {
    /// Whether all settings have their defaults.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// There are not enough ports for an instance.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`media.ports` ({ports}) has no room for {each} ports of `{upstream}`")]
pub struct PortAllocationError {
    /// The first instance that gets no ports.
    pub upstream: UpstreamName,
    /// The range that is divided among the instances.
    pub ports: PortRange,
    /// Number of ports per instance.
    pub each: u32,
}

/// The ports of every instance.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MediaPlan(BTreeMap<UpstreamName, MediaPorts>);

/// The ports of one instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MediaPorts(PortRange);

impl MediaPorts {
    /// The whole range.
    pub const fn all(self) -> PortRange {
        self.0
    }

    pub const fn media(self) -> PortRange {
        // The last port answers probes. A single port serves both purposes.
        let last = if self.0.last > self.0.first {
            self.0.last - 1
        } else {
            self.0.last
        };
        PortRange {
            first: self.0.first,
            last,
        }
    }

    /// The port on which the instance answers reachability probes.
    pub const fn probe(self) -> u16 {
        self.0.last
    }
}

/// A forwarding rule: traffic on these ports goes to the instance at this address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MediaRoute {
    pub ports: PortRange,
    /// The instance's host.
    pub to: IpAddr,
}

impl MediaPlan {
    /// Gives each instance its explicit range or the next free block, in the order of the
    /// specification. Fails at the first instance without a block. Overlaps between explicit ranges
    /// are left to the validation.
    ///
    /// An appended instance changes earlier allocations only if the blocks must shrink, or if its
    /// explicit range overlaps one of them.
    pub fn of(spec: &ClusterSpec) -> Result<Self, PortAllocationError> {
        let media = &spec.media;
        if media.server.is_none() {
            let upstreams: Vec<_> = spec.http_upstreams().collect();
            return Self::divide(media, &upstreams);
        }

        // Each site announces an address of its own, unless media may arrive at a floating IP.
        let announces_floating_ip = spec
            .sites
            .iter()
            .any(|site| site.announce == AnnounceMode::Floating);
        let is_per_site = !announces_floating_ip && !media.forward;

        let mut sharing_an_address = BTreeMap::<_, Vec<_>>::new();
        for instance in spec.instances() {
            let site = is_per_site.then_some(&instance.site);
            sharing_an_address.entry(site).or_default().push(instance);
        }

        let mut plan = Self::default();
        for instances in sharing_an_address.values() {
            plan.0.extend(Self::divide(media, instances)?.0);
        }
        Ok(plan)
    }

    /// Divides the ports among instances that share an address.
    fn divide(media: &MediaSpec, instances: &[&UpstreamSpec]) -> Result<Self, PortAllocationError> {
        let explicit_ranges: Vec<_> = instances
            .iter()
            .filter_map(|upstream| upstream.media_ports)
            .collect();
        let explicit_ranges = explicit_ranges.as_slice();

        // The blocks of one size that overlap no explicit range.
        let free_blocks = |each: u32| {
            let starts =
                (u32::from(media.ports.first)..=u32::from(media.ports.last)).step_by(each as usize);
            let blocks = starts.filter_map(move |first| {
                let last = u16::try_from(first + each - 1)
                    .ok()
                    .filter(|last| *last <= media.ports.last)?;
                PortRange::new(u16::try_from(first).ok()?, last)
            });
            blocks.filter(move |block| !explicit_ranges.iter().any(|range| range.overlaps(*block)))
        };

        let blocks_needed = instances.len() - explicit_ranges.len();
        let largest = match media.server {
            Some(_) => {
                media.ports.count() / u32::try_from(blocks_needed.max(1)).unwrap_or(u32::MAX)
            }
            None => PORTS_EACH,
        };
        let each = match media.ports_each {
            // The validation also calls this with invalid sizes, and `step_by(0)` would panic.
            Some(each) => u32::from(each).max(MEDIA_PORTS_MIN),
            // The default size is halved until every instance gets a block. If no size fits, the
            // allocation below tries the minimum, and reports any instance that is left over.
            None => std::iter::successors(Some(largest), |size| Some(size / 2))
                .take_while(|size| *size >= MEDIA_PORTS_MIN)
                .find(|size| free_blocks(*size).take(blocks_needed).count() == blocks_needed)
                .unwrap_or(MEDIA_PORTS_MIN),
        };

        let mut blocks = free_blocks(each);
        let ports = instances.iter().map(|upstream| {
            let no_room = || PortAllocationError {
                upstream: upstream.name.clone(),
                ports: media.ports,
                each,
            };
            let ports = upstream
                .media_ports
                .or_else(|| blocks.next())
                .ok_or_else(no_room)?;
            Ok((upstream.name.clone(), MediaPorts(ports)))
        });
        ports.collect::<Result<_, _>>().map(Self)
    }

    /// The ports of an instance.
    pub fn ports(&self, upstream: &UpstreamName) -> Option<MediaPorts> {
        self.0.get(upstream).copied()
    }

    /// Every instance with its ports, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&UpstreamName, MediaPorts)> {
        self.0.iter().map(|(upstream, ports)| (upstream, *ports))
    }
}

impl ClusterSpec {
    /// Returns the instances of `media.server`. Empty without that key.
    pub fn instances(&self) -> Vec<&UpstreamSpec> {
        if self.media.server.is_none() || !self.media.enabled {
            return Vec::new();
        }
        self.room_servers()
    }

    /// Returns the upstreams of the routes with rooms, or all HTTP upstreams if no such route names
    /// any.
    pub fn room_servers(&self) -> Vec<&UpstreamSpec> {
        let with_rooms = self.routes.iter().filter(|route| route.has_rooms());
        let named: BTreeSet<_> = with_rooms.flat_map(|route| &route.upstreams).collect();
        self.http_upstreams()
            .filter(|upstream| named.is_empty() || named.contains(&upstream.name))
            .collect()
    }

    /// Returns the instances that may run on a node's host. An instance whose address is no node's,
    /// such as a host name or a container's address, may run on each serving host of its site.
    pub fn instances_at(&self, node: &NodeSpec) -> Vec<&UpstreamSpec> {
        let mut instances = self.instances();
        instances.retain(|instance| {
            node.kind.serves() && instance.site == node.site && self.may_be_on_host(instance, node)
        });
        instances
    }

    /// Returns the forwarding rules for the owner of a floating IP; empty if forwarding is off.
    pub fn media_routes(&self, floating: IpAddr) -> Vec<MediaRoute> {
        if !self.media.forward {
            return Vec::new();
        }
        let Ok(plan) = MediaPlan::of(self) else {
            return Vec::new();
        };

        let routes = self.upstreams.iter().filter_map(|upstream| {
            let to = upstream.address.parse::<SocketAddr>().ok()?.ip();
            let ports = plan.ports(&upstream.name)?.all();
            (to.is_ipv4() == floating.is_ipv4()).then_some(MediaRoute { ports, to })
        });
        routes.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::sound_spec;
    use proptest::prelude::*;

    fn range(text: &str) -> PortRange {
        text.parse().unwrap()
    }

    #[test]
    fn only_valid_ranges_are_parsed() {
        assert_eq!(range("40000-40999").to_string(), "40000-40999");
        assert_eq!(range("65535-65535").count(), 1);
        for wrong in [
            "", "40000", "2-1", "0-5", "-5", "1-", "1-65536", "+1-2", "1-2-3",
        ] {
            assert!(wrong.parse::<PortRange>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn allocation_skips_explicit_ranges_and_reserves_a_probe_port() {
        let mut spec = sound_spec();
        spec.upstreams[2].media_ports = Some(range("41500-41599"));
        let plan = MediaPlan::of(&spec).unwrap();
        let allocations: Vec<_> = plan
            .iter()
            .map(|(name, ports)| format!("{name} {}", ports.all()))
            .collect();
        assert_eq!(
            allocations,
            [
                "gra-meet-1 40000-40999",
                "gra-meet-2 42000-42999",
                "sbg-meet-1 41500-41599",
                "sbg-meet-2 43000-43999"
            ]
        );

        let ports = plan.ports(&spec.upstreams[0].name).unwrap();
        assert_eq!(
            (ports.media(), ports.probe()),
            (range("40000-40998"), 40_999)
        );
    }

    #[test]
    fn allocation_shrinks_ranges_or_names_the_failing_instance() {
        let mut spec = sound_spec();
        let add = |spec: &mut ClusterSpec, count: usize| {
            while spec.upstreams.len() < count {
                let mut more = spec.upstreams[0].clone();
                more.name = UpstreamName::new(format!("more-{}", spec.upstreams.len())).unwrap();
                spec.upstreams.push(more);
            }
        };
        add(&mut spec, 11);

        let plan = MediaPlan::of(&spec).unwrap();
        assert!(plan.iter().all(|(_, ports)| ports.all().count() == 500));
        spec.media.ports_each = Some(1_000);
        let error = MediaPlan::of(&spec).unwrap_err();
        assert_eq!(error.upstream, spec.upstreams[10].name);
    }

    fn edumeet_spec() -> ClusterSpec {
        let mut spec = sound_spec();
        spec.media.server = Some(MeetingServer::Edumeet3);
        for site in &mut spec.sites {
            site.announce = AnnounceMode::Site;
        }
        spec
    }

    #[test]
    fn instances_that_share_an_address_divide_the_whole_range() {
        let ranges = |spec: &ClusterSpec| {
            let plan = MediaPlan::of(spec).unwrap();
            let ranges = plan.iter().map(|(_, ports)| ports.all().to_string());
            ranges.collect::<Vec<_>>()
        };

        let mut spec = edumeet_spec();
        spec.upstreams.truncate(3);
        assert_eq!(ranges(&spec), ["40000-44999", "45000-49999", "40000-49999"]);

        spec.sites[0].announce = AnnounceMode::Floating;
        assert_eq!(ranges(&spec), ["40000-43332", "43333-46665", "46666-49998"]);
    }

    #[test]
    fn an_instance_belongs_to_its_host_or_else_to_its_site() {
        let mut spec = edumeet_spec();
        spec.upstreams[0].address = SocketAddr::new(spec.nodes[1].peer.ip(), 3_443).to_string();
        spec.upstreams[1].address = "multiparty-2:3443".to_owned();
        let at = |spec: &ClusterSpec, node: usize| {
            let instances = spec.instances_at(&spec.nodes[node]).into_iter();
            instances.map(|it| it.name.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(at(&spec, 0), ["gra-meet-2"]);
        assert_eq!(at(&spec, 1), ["gra-meet-1", "gra-meet-2"]);

        // An upstream without rooms is another service.
        spec.routes[0].room_query = Some("roomId".to_owned());
        spec.routes[0].upstreams = vec![spec.upstreams[0].name.clone()];
        assert_eq!(at(&spec, 1), ["gra-meet-1"]);

        spec.media.server = None;
        assert_eq!(at(&spec, 1), [""; 0]);
    }

    #[test]
    fn media_is_forwarded_only_if_enabled() {
        let mut spec = sound_spec();
        let floating = spec.floating_ips[0].address.unwrap();
        assert!(spec.media_routes(floating).is_empty());

        spec.media.forward = true;
        let routes = spec.media_routes(floating);
        assert_eq!(routes.len(), spec.upstreams.len());
        assert_eq!(
            routes[0],
            MediaRoute {
                ports: range("40000-40999"),
                to: [10, 1, 0, 11].into()
            }
        );
        assert!(
            spec.media_routes("2001:db8::1".parse().unwrap()).is_empty(),
            "of another family"
        );
    }

    proptest! {
        /// For any input, allocated ports lie within the range and do not overlap those of another
        /// instance.
        #[test]
        fn no_port_is_allocated_twice(
            given in proptest::collection::vec(proptest::option::of((1_u16.., 0_u16..2_000)), 4),
            (first, more) in (1_u16.., 0_u16..),
            each in proptest::option::of(1_u16..),
            server in proptest::option::of(Just(MeetingServer::Edumeet3)),
        ) {
            let mut spec = sound_spec();
            spec.media.server = server;
            spec.media.forward = true;
            for (upstream, given) in spec.upstreams.iter_mut().zip(given) {
                upstream.media_ports = given.and_then(|(first, more)| PortRange::new(first, first.saturating_add(more)));
            }
            spec.media.ports = PortRange::new(first, first.saturating_add(more)).unwrap();
            spec.media.ports_each = each;
            if let Ok(plan) = MediaPlan::of(&spec) {
                for upstream in spec.upstreams.iter().filter(|upstream| upstream.media_ports.is_none()) {
                    let ports = plan.ports(&upstream.name).unwrap().all();
                    prop_assert!(spec.media.ports.first <= ports.first && ports.last <= spec.media.ports.last);
                    for (other, theirs) in plan.iter().filter(|(other, _)| **other != upstream.name) {
                        prop_assert!(!ports.overlaps(theirs.all()), "{} and {other}", upstream.name);
                    }
                }
            }
        }
    }
}
