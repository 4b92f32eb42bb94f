//! Connects the relay with this host's kernel, and with the proxy's sockets.

use parking_lot::Mutex;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use twinsite_cluster_tasks::{ClientSockets, KeptSocket, Relay, RelayKernel, record_task_progress};
use twinsite_floating_ip::{
    ConnectionTuple, Flow, IceCheck, RelayDevice, boot_now, probe_client, tickle_clients,
};
use twinsite_model::FloatingIpName;
use twinsite_proxy::{ClientSocket, Proxy};

pub(super) struct HostKernel {
    /// Created for the first address that needs it.
    device: OnceLock<RelayDevice>,
    opening: Mutex<()>,
    opened: Notify,
    runtime: Handle,
}

impl HostKernel {
    pub(super) fn new(runtime: Handle) -> Self {
        Self {
            device: OnceLock::new(),
            opening: Mutex::default(),
            opened: Notify::new(),
            runtime,
        }
    }

    fn device(&self) -> io::Result<&RelayDevice> {
        if let Some(device) = self.device.get() {
            return Ok(device);
        }

        // Another thread may open the device while this one waits for the lock.
        let _opening = self.opening.lock();
        let _entered = self.runtime.enter();
        let device = match self.device.get() {
            Some(device) => device,
            None => {
                let new = RelayDevice::open()?;
                self.device.get_or_init(|| new)
            }
        };
        self.opened.notify_one();
        Ok(device)
    }

    /// Passes the device's packets to the relay.
    pub(super) async fn read_packets(self: Arc<Self>, relay: Relay) {
        self.opened.notified().await;
        let Some(device) = self.device.get() else {
            return;
        };

        let mut buffer = vec![0; usize::from(u16::MAX)];
        loop {
            match device.receive(&mut buffer).await {
                Ok(length) => relay.dispatch(&buffer[..length], boot_now()),
                Err(error) => {
                    return tracing::error!(%error, "the relay's device is gone; restart the node");
                }
            }
            record_task_progress();
        }
    }
}

impl RelayKernel for HostKernel {
    fn prepare(&self, address: IpAddr) -> io::Result<()> {
        self.device()?.prepare(address)
    }

    fn release(&self) {
        if let Some(device) = self.device.get() {
            device.release();
        }
    }

    fn divert(&self, flows: &[Flow], is_diverted: bool) -> io::Result<()> {
        self.device
            .get()
            .map_or(Ok(()), |device| device.divert(flows, is_diverted))
    }

    fn deliver(&self, packet: &[u8]) {
        if let Some(device) = self.device.get() {
            device.deliver(packet);
        }
    }

    fn diverted_packets(&self) -> u64 {
        self.device.get().map_or(0, RelayDevice::diverted_packets)
    }

    fn transmit(&self, flow: Flow, packet: &[u8]) -> bool {
        self.device
            .get()
            .is_none_or(|device| device.transmit(flow, packet))
    }

    fn reset(
        &self,
        address: IpAddr,
        clients: Vec<ConnectionTuple>,
        may: Box<dyn Fn() -> bool + Send>,
    ) {
        self.runtime.spawn_blocking(move || {
            if let Err(error) = tickle_clients(address, move || clients.clone(), &may) {
                tracing::warn!(
                    ip = %address,
                    %error,
                    "resetting the clients of a lost keeper failed"
                );
            }
        });
    }

    fn repeat(&self, checks: Vec<IceCheck>) {
        self.runtime.spawn_blocking(move || {
            let errors: Vec<_> = checks
                .iter()
                .filter_map(|check| check.repeat().err())
                .collect();
            if let Some(error) = errors.first() {
                tracing::warn!(
                    count = errors.len(),
                    %error,
                    "repeating connectivity checks failed"
                );
            }
        });
    }
}

pub(super) struct ProxySockets {
    pub(super) proxy: Proxy,
    pub(super) kernel: Arc<HostKernel>,
}

impl ClientSockets for ProxySockets {
    fn unbound(&self, ip: &FloatingIpName) -> Vec<Arc<dyn KeptSocket>> {
        let sockets = self.proxy.unbound_sockets(ip).into_iter().map(|it| {
            let flow = Flow::new(it.client, it.server);
            let kernel = Arc::clone(&self.kernel);
            Arc::new(ProxySocket {
                socket: it.socket,
                flow,
                kernel,
            }) as Arc<dyn KeptSocket>
        });
        sockets.collect()
    }

    fn detach(&self, ip: &FloatingIpName) -> bool {
        self.proxy.keep_floating(ip)
    }
}

struct ProxySocket {
    socket: ClientSocket,
    flow: Flow,
    kernel: Arc<HostKernel>,
}

impl KeptSocket for ProxySocket {
    fn flow(&self) -> Flow {
        self.flow
    }

    fn is_open(&self) -> bool {
        self.socket.is_open()
    }

    fn bind(&self) -> io::Result<bool> {
        self.socket
            .bind(|socket| self.kernel.device()?.bind(socket, self.flow))
    }

    fn probe(&self) -> bool {
        self.socket.with_socket(probe_client) == Some(true)
    }

    fn abort(&self) {
        self.socket.abort();
    }
}
