use super::*;
use std::future::{pending, ready};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use twinsite_consensus::TokioRuntime;

fn token(epoch: u64) -> Token {
    Token::new(1, epoch)
}

fn until(millis: u64) -> BootTime {
    BootTime(Duration::from_millis(millis))
}

#[test]
fn only_a_routed_address_gets_more_slack_and_no_freeze_lasts_longer() {
    let timing = Timing::of(twinsite_model::Profile::Wan);
    let of = |fencing| guardian_deadline(fencing, until(10_000), &timing);
    for fencing in [Fencing::KernelDeadline, Fencing::ExclusiveByGuardian] {
        assert_eq!(of(fencing), (until(10_000), Duration::from_millis(100)));
    }
    let (deadline, slack) = of(Fencing::RoutedToOne);
    assert_eq!(
        (deadline - slack, slack),
        (until(9_900), Duration::from_secs(3))
    );
}

#[test]
fn region_kills_a_fenced_holder_as_late_as_wan() {
    let timing = Timing::of(twinsite_model::Profile::Region);
    let deadline = |fencing| guardian_deadline(fencing, until(850), &timing).0;
    assert_eq!(deadline(Fencing::KernelDeadline), until(3_000));
    assert_eq!(deadline(Fencing::ExclusiveByGuardian), until(850));
}

/// Only the latest grant is queued while the worker is busy, and a stop cancels it.
#[test]
fn only_the_latest_grant_is_queued() {
    let orders = CommandQueue::default();
    for number in 1..=1_000 {
        orders.hold(token(1), until(number));
    }
    let Some(DriverCommand::Hold {
        until: end,
        cancel_count,
        ..
    }) = orders.take()
    else {
        panic!("no grant waits")
    };
    assert_eq!((end, cancel_count), (until(1_000), 0));
    assert!(orders.take().is_none());

    orders.hold(token(1), until(2_000));
    let first = oneshot::channel();
    let second = oneshot::channel();
    orders.stop(token(1), LeaseStopReason::Involuntary, first.0);
    orders.stop(token(2), LeaseStopReason::Planned, second.0);
    orders.hold(token(3), until(3_000));
    let Some(DriverCommand::Stop(stop)) = orders.take() else {
        panic!("the stop comes first")
    };
    assert_eq!(
        (stop.token, stop.why, stop.done.len()),
        (token(2), LeaseStopReason::Involuntary, 2)
    );
    let Some(DriverCommand::Hold {
        token: granted,
        cancel_count,
        ..
    }) = orders.take()
    else {
        panic!("no grant waits")
    };
    assert_eq!(
        (granted, cancel_count),
        (token(3), 1),
        "a grant before the stop must not come after it"
    );
    orders.pending().is_closed = true;
    assert!(matches!(orders.take(), Some(DriverCommand::End)));
}

const TIMING: Timing = Timing::of(twinsite_model::Profile::Wan);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    FenceFails,
    FenceHangs,
    ClosingHangs,
}

/// The provider, the proxy and the guardian of a driver. Each connection takes a millisecond to
/// close.
struct FakeHost {
    fault: Fault,
    fencing: Fencing,
    has_guardian: Mutex<bool>,
    lease_end: BootTime,
    connections: Mutex<u32>,
    fenced_at: Mutex<Option<BootTime>>,
    /// The time at which the guardian kills a process that still sends heartbeats.
    kill_at: Mutex<Option<BootTime>>,
}

impl AddressProvider for FakeHost {
    fn fencing(&self) -> Fencing {
        self.fencing
    }

    fn hold(&self, _: Token, _: BootTime) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        Box::pin(ready(Ok(())))
    }

    fn set_ports(&self, _: &[u16]) {}

    fn end(&self, _: Token) {}

    fn fence(&self, _: Token) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        match self.fault {
            Fault::FenceFails => Box::pin(ready(Err(AddressProviderError::Absent(
                [192, 0, 2, 1].into(),
            )))),
            Fault::FenceHangs => Box::pin(pending()),
            Fault::None | Fault::ClosingHangs => {
                *self.fenced_at.lock() = Some(TokioRuntime::boot_now());
                Box::pin(ready(Ok(())))
            }
        }
    }

    fn until(&self, _: Token) -> Option<BootTime> {
        (TokioRuntime::boot_now() < self.lease_end).then_some(self.lease_end)
    }

    fn close(&self) -> ProviderFuture<'_, ()> {
        Box::pin(ready(()))
    }

    fn release(&self) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        Box::pin(ready(Ok(())))
    }

    fn observe(&self) -> Observation {
        Observation::default()
    }
}

impl DataPlane for FakeHost {
    fn close<'a>(
        &'a self,
        ip: &'a FloatingIpName,
        _: LeaseStopReason,
        _: Duration,
    ) -> ProviderFuture<'a, ()> {
        if self.fault == Fault::ClosingHangs {
            return Box::pin(pending());
        }

        Box::pin(async {
            while self.open_connections(ip) > 0 {
                sleep(Duration::from_millis(1)).await;
                *self.connections.lock() -= 1;
            }
        })
    }

    fn open_connections(&self, _: &FloatingIpName) -> u32 {
        *self.connections.lock()
    }
}

impl GuardianApi for FakeHost {
    fn holding(
        &self,
        _: HeldAddress,
        until: BootTime,
        slack: Duration,
    ) -> Result<(), GuardianError> {
        if !*self.has_guardian.lock() {
            return Err(GuardianError::Lost);
        }
        *self.kill_at.lock() = Some(until + slack / 2);
        Ok(())
    }

    fn released(&self, _: &FloatingIpName, _: Token) -> Result<(), GuardianError> {
        *self.kill_at.lock() = None;
        Ok(())
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Fate {
    Released,
    Killed { after_lease: Duration },
}

fn start(fault: Fault, fencing: Fencing) -> (Arc<FakeHost>, Arc<FloatingIpHandle>) {
    let host = Arc::new(FakeHost {
        fault,
        fencing,
        has_guardian: Mutex::new(true),
        lease_end: TokioRuntime::boot_now() + TIMING.lease,
        connections: Mutex::new(10_000),
        fenced_at: Mutex::default(),
        kill_at: Mutex::default(),
    });
    let driver = FloatingIpHandle::start::<TokioRuntime>(
        "public".parse().unwrap(),
        ServedPorts {
            ports: vec![80],
            to_be_free: Vec::new(),
        },
        TIMING,
        FloatingIpDeps {
            provider: host.clone(),
            data_plane: host.clone(),
            guard: host.clone(),
            interface: None,
        },
        Arc::default(),
        &Supervisor::new::<TokioRuntime>(CancellationToken::new()),
    );

    (host, driver)
}

/// Stops a holder whose connections need ten seconds to close. A planned stop begins in the middle
/// of the lease.
async fn stop_busy_holder(why: LeaseStopReason, fault: Fault) -> Fate {
    let (host, driver) = start(fault, Fencing::KernelDeadline);
    driver.hold(token(1), host.lease_end);
    match why {
        LeaseStopReason::Planned => sleep(TIMING.lease / 2).await,
        LeaseStopReason::Involuntary => sleep(TIMING.lease).await,
    }

    let mut stopped = driver.stop(token(1), why);
    while timeout(Duration::from_millis(1), &mut stopped)
        .await
        .is_err()
    {
        if let Some(kill_at) = *host.kill_at.lock()
            && kill_at <= TokioRuntime::boot_now()
        {
            return Fate::Killed {
                after_lease: kill_at.since(host.lease_end),
            };
        }
    }

    assert_eq!(*host.fenced_at.lock(), Some(host.lease_end));
    assert_eq!(
        *host.connections.lock(),
        0,
        "the cluster must learn of the release last"
    );
    assert_eq!(*host.kill_at.lock(), None);
    Fate::Released
}

#[tokio::test(start_paused = true)]
async fn a_fenced_holder_lives_while_its_connections_keep_closing() {
    for why in [LeaseStopReason::Involuntary, LeaseStopReason::Planned] {
        assert_eq!(
            stop_busy_holder(why, Fault::None).await,
            Fate::Released,
            "{why:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_without_a_fence_is_killed_at_the_end_of_its_lease() {
    for fault in [Fault::FenceFails, Fault::FenceHangs] {
        let fate = stop_busy_holder(LeaseStopReason::Involuntary, fault).await;
        assert_eq!(
            fate,
            Fate::Killed {
                after_lease: TIMING.slack / 2
            }
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_fenced_holder_that_closes_nothing_is_killed() {
    let fate = stop_busy_holder(LeaseStopReason::Involuntary, Fault::ClosingHangs).await;
    assert_eq!(
        fate,
        Fate::Killed {
            after_lease: CLOSE_STALL_MAX + TIMING.slack / 2
        }
    );
}

#[tokio::test(start_paused = true)]
async fn only_a_routed_address_outlasts_a_slow_restart_of_the_guardian() {
    for (fencing, given_up) in [
        (Fencing::RoutedToOne, None),
        (Fencing::KernelDeadline, Some(token(1))),
    ] {
        let (host, driver) = start(Fault::None, fencing);
        for _ in 0..8 {
            driver.hold(token(1), TokioRuntime::boot_now() + TIMING.lease);
            sleep(TIMING.lease / 4).await;
            *host.has_guardian.lock() = false;
        }
        assert_eq!(*driver.failed().borrow(), given_up, "{fencing:?}");
    }
}
