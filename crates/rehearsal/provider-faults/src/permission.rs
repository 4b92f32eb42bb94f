//! OVH's IAM action names for the simulated calls, and matching of grant patterns.

/// `GET /ip/{ip}`.
pub const READ: &str = "ip:apiovh:get";
/// `POST /ip/{ip}/move`.
pub const MOVE: &str = "ip:apiovh:move";
/// The permission that a move needs on the destination server.
pub const MOVE_TO_SERVER: &str = "dedicatedServer:apiovh:ip/additionalIp/move";
/// `GET /ip/{ip}/move`.
pub const READ_DESTINATIONS: &str = "ip:apiovh:move/get";
/// `GET /ip/{ip}/task`, and reading a single task.
pub const READ_TASKS: &str = "ip:apiovh:task/get";
/// `POST /ip/{ip}/park`.
pub const PARK: &str = "ip:apiovh:park";
/// `GET /dedicated/server/{name}/ipCanBeMovedTo`.
pub const ASK_SERVER: &str = "dedicatedServer:apiovh:ipCanBeMovedTo/get";

/// All actions.
pub const ALL: [&str; 7] = [
    READ,
    MOVE,
    MOVE_TO_SERVER,
    READ_DESTINATIONS,
    READ_TASKS,
    PARK,
    ASK_SERVER,
];

/// The minimal actions that a service account needs to move an address.
pub const LEAST: [&str; 6] = [
    READ,
    MOVE,
    MOVE_TO_SERVER,
    READ_DESTINATIONS,
    READ_TASKS,
    ASK_SERVER,
];

/// Whether `text` matches a pattern in which `*` is a wildcard.
pub fn grants(pattern: &str, text: &str) -> bool {
    let mut pieces = pattern.split('*');
    let first = pieces.next().unwrap_or_default();
    let Some(mut rest) = text.strip_prefix(first) else {
        return false;
    };

    let mut pieces: Vec<_> = pieces.collect();
    let Some(last) = pieces.pop() else {
        return rest.is_empty();
    };

    for piece in pieces {
        let Some(at) = rest.find(piece) else {
            return false;
        };
        rest = &rest[at + piece.len()..];
    }

    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::grants;

    #[test]
    fn a_star_stands_for_anything() {
        for (pattern, text, expected) in [
            ("/ip/*", "/ip/198.51.100.7%2F32/move", true),
            ("/ip/*/move", "/ip/198.51.100.7%2F32/move", true),
            ("/ip/*/move", "/ip/198.51.100.7%2F32/task", false),
            ("/ip/*/move", "/ip/198.51.100.7%2F32/move/back", false),
            ("/ip", "/ip/198.51.100.7", false),
            ("/*", "/dedicated/server/ns1/ipCanBeMovedTo", true),
            ("*", "", true),
            ("/a*a", "/a", false),
            ("/*b*b", "/b", false),
            ("/*b*b", "/bxb", true),
        ] {
            assert_eq!(grants(pattern, text), expected, "{pattern} {text}");
        }
    }
}
