//! The API as other programs and people use it: from curl, Python, Node.js and Go, and from the
//! console.

mod access;
mod calls;
mod clients;
mod console;
mod edge;
mod watches;

use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;
use twinsite_drill::scenario::topology::StoreChoice;
use twinsite_lab::layout::NodeLayout;
use twinsite_model::{Format, Profile};
use twinsite_tests::{LoneNode, TestCluster, retry};

const SOON: Duration = Duration::from_secs(30);

/// A drill that waits for a condition that never holds.
const WAITING_DRILL: &str = "version = 1\n\
     name = 'wait'\n\
     description = 'Waits'\n\
     [[step]]\n\
     do.wait = { until = 'owner-at-other-site', within = '50s' }\n\
     [limits]\n\
     http_gap = '10s'\n";

/// Starts a cluster, and waits for the format that forwards calls.
async fn cluster() -> TestCluster {
    let lab = TestCluster::start_with(StoreChoice::Embedded, Profile::Wan).await;
    lab.settle_leader();
    for node in &lab.cluster.layout().nodes {
        retry("the newest format", SOON, || {
            let response = JsonClient::at(&lab, node).call(
                "ClusterService/GetState",
                json!({ "consistency": "CONSISTENCY_LOCAL" }),
            );
            (response["state"]["format"] == Format::NEWEST.0)
                .then_some(())
                .ok_or(response.to_string())
        });
    }
    lab
}

fn leader_and_followers(lab: &TestCluster) -> (NodeLayout, Vec<NodeLayout>) {
    let status = lab.wait("a leader", SOON, |status| status["leader"].is_string());
    let nodes = lab.cluster.layout().nodes.iter().cloned();
    let (mut leaders, followers): (Vec<_>, _) =
        nodes.partition(|node| status["leader"] == node.name.as_str());
    (leaders.remove(0), followers)
}

/// Returns a program's lines of JSON up to the first one that `is_last` accepts, and then
/// terminates the program.
fn json_lines(mut command: Command, mut is_last: impl FnMut(&Value) -> bool) -> Vec<Value> {
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = Vec::new();
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        lines.push(serde_json::from_str(&line.unwrap()).unwrap());
        if lines.last().is_some_and(&mut is_last) {
            break;
        }
    }
    LoneNode::end(&mut child);
    assert!(!lines.is_empty(), "{command:?} had no output");
    lines
}

/// Calls one node by HTTP/JSON, with curl.
struct JsonClient<'a> {
    lab: &'a TestCluster,
    node: &'a NodeLayout,
    /// Name of the certificate's files.
    identity: &'static str,
}

impl<'a> JsonClient<'a> {
    fn at(lab: &'a TestCluster, node: &'a NodeLayout) -> Self {
        Self {
            lab,
            node,
            identity: "operator",
        }
    }

    fn curl(&self, method: &str) -> Command {
        let mut curl = Command::new("curl");
        curl.current_dir(self.lab.cluster.directory()).args([
            "-sSN",
            "--noproxy",
            "*",
            "--cacert",
            "ca.pem",
        ]);

        curl.args([
            "--cert",
            &format!("{}.pem", self.identity),
            "--key",
            &format!("{}.key", self.identity),
        ]);
        curl.arg(format!(
            "https://{}/twinsite.v1.{method}",
            self.lab.cluster.layout().api(self.node)
        ));
        curl
    }

    /// Returns the lines of a response up to the first one that `is_last` accepts, and then
    /// disconnects.
    fn stream(
        &self,
        method: &str,
        request: Value,
        is_last: impl FnMut(&Value) -> bool,
    ) -> Vec<Value> {
        let mut curl = self.curl(method);
        curl.args(["--json", &request.to_string(), "--max-time", "90"]);
        json_lines(curl, is_last)
    }

    fn call(&self, method: &str, request: Value) -> Value {
        self.stream(method, request, |_| true).remove(0)
    }

    #[track_caller]
    fn ok(&self, method: &str, request: Value) -> Value {
        let response = self.call(method, request);
        assert!(
            response["error"].is_null(),
            "{method} at {}: {response}",
            self.node.name
        );
        response
    }

    /// Asserts that a call fails for this reason, and returns the error.
    #[track_caller]
    fn refused(&self, reason: &str, method: &str, request: Value) -> Value {
        let mut response = self.call(method, request);
        assert_eq!(
            response["error"]["reason"], reason,
            "{method} at {}: {response}",
            self.node.name
        );
        response["error"].take()
    }

    fn state(&self) -> Value {
        self.ok("ClusterService/GetState", json!({}))["state"].take()
    }
}
