//! JSON Schemas of the configuration values that are written as strings. All other schemas derive
//! from the types and their comments.

pub mod secrets;

use crate::ids::{
    CertificateName, ClusterName, FloatingIpName, InterfaceName, NodeName, PersonName, RouteName,
    SiteName, UpstreamName,
};
use crate::spec::{
    Cidr, DayTime, HeaderName, HumanDuration, PathGlob, Pattern, PortRange, RegexPattern,
    ServerName, StatusPattern, Template,
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use std::borrow::Cow;

/// Pattern and example shared by all name types.
const NAME: (&str, &str) = ("^[a-z0-9][a-z0-9-]{0,47}$", "gra-1");

macro_rules! text {
    ($($kind:ident: $text:expr;)+) => {$(
        impl JsonSchema for $kind {
            fn schema_name() -> Cow<'static, str> {
                stringify!($kind).into()
            }

            fn inline_schema() -> bool {
                true
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                let (pattern, example): (&str, &str) = $text;
                json_schema!({ "type": "string", "pattern": pattern, "examples": [example] })
            }
        }
    )+};
}

text! {
    CertificateName: NAME;
    ClusterName: NAME;
    FloatingIpName: NAME;
    NodeName: NAME;
    PersonName: NAME;
    RouteName: NAME;
    SiteName: NAME;
    UpstreamName: NAME;
    InterfaceName: ("^[!-.0-~]{1,15}$", "eth0");
    ServerName: ("^[A-Za-z0-9._:-]{1,128}$", "ns3000001.ip-203-0-113.eu");
    HumanDuration: ("^([0-9]+\\s*[a-zA-Zµ]+(\\s*[0-9]+\\s*[a-zA-Zµ]+)*|0)$", "250ms");
    DayTime: ("^[0-9]{2}:[0-9]{2}$", "03:30");
    Cidr: ("^[0-9a-fA-F.:]+/[0-9]{1,3}$", "10.1.0.0/16");
    PortRange: ("^[0-9]{1,5}-[0-9]{1,5}$", "40000-49999");
    HeaderName: ("^[!#$%&'*+.^_`|~0-9A-Za-z-]+$", "X-Forwarded-Port");
    Pattern: ("^.*$", "/socket.io/*");
    PathGlob: ("^[/*].*$", "*.js");
    RegexPattern: ("^.*$", "^/rooms/([0-9]+)$");
    StatusPattern: ("^[2-5]([0-9]{2}|xx)$", "5xx");
    Template: ("^.*$", "https://{host}{uri}");
}
