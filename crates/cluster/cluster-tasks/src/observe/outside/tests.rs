//! The probes of an address with two ports.

use super::*;
use crate::example;
use crate::observe::paths::quality::{ProbeOutcome, ProbeSize};
use crate::observe::sender::{ProbeTarget, Responder};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use twinsite_consensus::TokioRuntime;
use twinsite_controller::{OutsideView, PathQuality};
use twinsite_model::spec::ProviderKind;
use twinsite_model::{Incarnation, NodeId, Token};

/// Stands for the token while no host has the address, so that probes time out.
const NO_OWNER: u64 = 0;

/// The token that responds, and the closed port.
struct Owner(Mutex<(u64, Option<u16>)>);

impl ProbeSender for Owner {
    fn resolve(&self, address: SocketAddr) -> SocketAddr {
        address
    }

    fn identify(
        &self,
        address: SocketAddr,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Responder, String>> {
        if self.0.lock().0 == NO_OWNER {
            let timed_out = |()| Err("timed out".to_owned());
            return tokio::time::sleep(timeout).map(timed_out).boxed();
        }

        let cluster = example::spec().cluster.to_string();
        let token = Token::new(1, self.0.lock().0);
        let responder = Responder {
            cluster,
            node: NodeId(1),
            token,
            incarnation: Incarnation(1),
        };
        self.connect(address, timeout)
            .map(|connected| connected.map(|()| responder))
            .boxed()
    }

    fn connect(&self, address: SocketAddr, _: Duration) -> BoxFuture<'_, Result<(), String>> {
        let is_closed = self.0.lock().1 == Some(address.port());
        std::future::ready(if is_closed {
            Err("refused".to_owned())
        } else {
            Ok(())
        })
        .boxed()
    }

    fn probe_path(&self, _: ProbeTarget, _: ProbeSize) -> BoxFuture<'_, ProbeOutcome> {
        unreachable!("only the monitor of the paths sends these")
    }
}

fn start(
    closed: Option<u16>,
    provider: ProviderKind,
    is_bound_here: bool,
) -> (ExternalProber, Arc<Owner>) {
    let mut spec = example::spec();
    let owner = Arc::new(Owner(Mutex::new((1, closed))));
    let ip = &mut spec.floating_ips[0];
    ip.ports = vec![80, 443];
    ip.tls_ports = vec![443];
    ip.provider = provider;
    let prober = ExternalProber::new(Arc::clone(&owner) as _);
    prober.configure::<TokioRuntime>(&spec, |ip| {
        ip.address
            .filter(|_| !(is_bound_here && ip.reach().is_routed()))
    });
    (prober, owner)
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_inherits_no_open_port() {
    let (prober, owner) = start(None, ProviderKind::Netlink, true);
    let mut answers = prober.answers();
    answers.changed().await.unwrap();
    let view =
        |cluster: &str| prober.answers().borrow()[&example::ip()].view(&cluster.parse().unwrap());
    let ours = example::spec().cluster.to_string();
    assert_eq!(view(&ours).token(), Some(Token::new(1, 1)));
    assert!(
        matches!(view("other"), OutsideView::Silent { port: None, detail } if detail.contains(&ours))
    );

    *owner.0.lock() = (2, Some(443));
    answers.changed().await.unwrap();
    assert!(matches!(
        view(&ours),
        OutsideView::Silent {
            port: Some(443),
            ..
        }
    ));
}

#[tokio::test(start_paused = true)]
async fn a_closed_first_port_hides_no_other_and_a_local_address_is_not_probed() {
    let probers =
        [false, true].map(|is_bound_here| start(Some(80), ProviderKind::Ovh, is_bound_here).0);
    tokio::time::sleep(2 * OTHER_PORTS_PAUSE).await;
    let [remote, local] = probers.map(|prober| prober.ports(&example::ip()).states);
    assert_eq!(
        remote,
        [(80, PathQuality::Unreached), (443, PathQuality::Good)].into()
    );
    assert_eq!(local, [].into());
}

#[tokio::test(start_paused = true)]
async fn a_probe_that_a_move_has_lost_is_repeated_before_its_timeout() {
    // After the longer outage, a regular probe is already under way when the owner changes.
    for outage_ms in [10, 1_100] {
        let (prober, owner) = start(None, ProviderKind::Netlink, true);
        prober.answers().changed().await.unwrap();

        owner.0.lock().0 = NO_OWNER;
        tokio::time::sleep(Duration::from_millis(outage_ms)).await;
        prober.owner_changed::<TokioRuntime>(&example::ip(), false);
        tokio::time::sleep(Duration::from_millis(20)).await;
        owner.0.lock().0 = 2;
        tokio::time::sleep(REPEAT_AFTER_MOVE).await;

        let view = prober.answers().borrow()[&example::ip()].view(&example::spec().cluster);
        assert_eq!(view.token(), Some(Token::new(1, 2)), "{outage_ms} ms");
    }
}
