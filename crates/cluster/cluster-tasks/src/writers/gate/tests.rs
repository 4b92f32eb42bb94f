use super::RoleClaim::{Denied, Doubtful, Lost, Missing, Primary, Unprobed};
use super::*;
use std::sync::Arc;
use twinsite_model::state::writer::Writer;
use twinsite_model::{Format, Revision};

const DATABASE: &str = "
    [[upstream]]
    name = 'a'
    site = 'gra'
    address = 'a:1'
    [[upstream]]
    name = 'b'
    site = 'sbg'
    address = 'b:1'
    [[tcp_route]]
    name = 'db'
    port = 1
    upstreams = ['a', 'b']
    primary_only = true";

/// A node whose state has the writer `a`.
struct Node {
    gate: WriterGate,
    state: State,
    now: BootTime,
    has_quorum: bool,
}

impl Node {
    fn new(is_active: bool) -> Self {
        let example = include_str!("../../../../../../deploy/example/cluster.toml");
        let spec = twinsite_model::spec::stored_from_toml(&format!("{example}{DATABASE}"));
        let mut state = State {
            spec: Some(Arc::new(spec.unwrap())),
            format: Format::NEWEST,
            ..State::default()
        };
        let writer = Writer {
            upstream: "a".parse().unwrap(),
            chosen: Revision(1),
            is_active,
        };
        state.writers.insert("db".parse().unwrap(), writer);

        let now = BootTime::default();
        Self {
            gate: WriterGate::new(now),
            state,
            now,
            has_quorum: true,
        }
    }

    fn cut_off(claims: [RoleClaim; 2]) -> Self {
        let mut node = Self::new(true);
        node.after(5, claims);
        node.has_quorum = false;
        node
    }

    /// Returns the treatment of new clients, followed by the deposed addresses.
    fn after(&mut self, seconds: u32, claims: [RoleClaim; 2]) -> String {
        let claim = |name: &UpstreamName| claims[usize::from(name.as_str() == "b")];
        let mut orders = WriterOrders::new();
        for _ in 0..seconds {
            self.pass(1);
            if self.has_quorum {
                self.gate.confirmed_at = Some(self.now);
            }
            orders = self.gate.orders(self.now, &self.state, &claim);
        }

        let order = orders.into_values().next().unwrap();
        let mut words = vec![match order.new_clients {
            NewClients::Connect { upstream, .. } => upstream.to_string(),
            other => format!("{other:?}"),
        }];
        words.extend(order.deposed);
        words.join(" -")
    }

    fn pass(&mut self, seconds: u64) {
        self.now.0 += Duration::from_secs(seconds);
    }
}

#[test]
fn own_probes_can_veto_the_writer_but_choose_no_other() {
    for (claims, order) in [
        ([Primary, Primary], "a -b:1"),
        ([Missing, Denied], "a -b:1"),
        ([Unprobed, Denied], "Wait -b:1"),
        ([Doubtful, Denied], "Wait -b:1"),
        ([Denied, Primary], "Wait -a:1 -b:1"),
        ([Lost, Denied], "Reset -a:1 -b:1"),
    ] {
        assert_eq!(Node::new(true).after(20, claims), order, "{claims:?}");
    }
    assert_eq!(Node::new(false).after(20, [Primary; 2]), "Wait -b:1");
}

#[test]
fn a_writer_that_returns_waits_until_isolated_nodes_have_left_its_rival() {
    let mut node = Node::new(true);
    node.after(5, [Denied, Primary]);
    assert_eq!(node.after(2, [Primary; 2]), "Wait -b:1");
    assert_eq!(node.after(2, [Primary; 2]), "a -b:1");

    // Without a rival, no node can have gone elsewhere.
    node.after(5, [Denied, Denied]);
    assert_eq!(node.after(1, [Primary, Denied]), "a -b:1");
}

#[test]
fn without_a_quorum_a_sole_primary_is_never_interrupted() {
    let mut node = Node::cut_off([Primary, Denied]);
    for _ in 0..20 {
        assert_eq!(node.after(1, [Primary, Lost]), "a -b:1");
    }
    assert_eq!(node.after(2, [Missing, Lost]), "a -b:1");
}

#[test]
fn without_a_quorum_a_rival_stops_new_and_then_open_connections() {
    let mut node = Node::cut_off([Primary; 2]);
    assert_eq!(node.after(2, [Primary; 2]), "a -b:1");
    assert_eq!(node.after(1, [Primary; 2]), "Wait -b:1");
    assert_eq!(node.after(7, [Primary; 2]), "Reset -a:1 -b:1");
}

#[test]
fn without_a_quorum_only_a_denial_lets_another_server_follow() {
    let mut node = Node::cut_off([Primary, Denied]);
    assert_eq!(node.after(4, [Missing, Primary]), "Wait -a:1 -b:1");
    assert_eq!(node.after(20, [Lost, Primary]), "Reset -a:1 -b:1");
    assert_eq!(node.after(3, [Denied, Primary]), "Wait -a:1");
    assert_eq!(node.after(1, [Denied, Primary]), "b -a:1");
}

#[test]
fn a_stalled_node_distrusts_its_old_probe_results() {
    let mut node = Node::cut_off([Primary, Denied]);
    node.pass(20);
    assert_eq!(node.after(1, [Primary, Denied]), "Wait -b:1");
}

#[test]
fn a_starting_node_closes_no_connection_for_its_stored_choice() {
    let mut node = Node::new(true);
    node.has_quorum = false;
    assert_eq!(node.after(5, [Primary; 2]), "Wait");
}
