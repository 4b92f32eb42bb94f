//! Keeps the processors out of idle states during measurements in milliseconds.
//!
//! An idle virtual processor is returned to the hypervisor, and wakes late. A cluster with its
//! clients on one machine sleeps and wakes thousands of times a second. A hypervisor with other
//! guests stole up to half of its time, but almost none from a busy loop. The kernel polls in its
//! idle task if a process requests zero latency (`Documentation/power/pm_qos_interface.rst`,
//! `/dev/cpu_dma_latency`). That needs a `cpuidle` driver, such as `haltpoll` in KVM guests.
//!
//! Busy loops in user space do harm, even at `SCHED_IDLE`. With them, Linux 6.18 delayed kernel
//! work by up to ten seconds (RCU, and the threads that packet filter changes wait for).

use std::fs::File;
use std::io::Write;

/// Device for latency requests, usually writable only by root.
const LATENCY: &str = "/dev/cpu_dma_latency";

/// Keeps all processors from sleeping until it is dropped or the process exits. Without permission
/// it has no effect, and a `StallMonitor` reports the resulting stalls.
#[derive(Debug)]
pub struct CpuIdleInhibitor {
    /// Closing the file ends the request.
    _request: Option<File>,
}

impl CpuIdleInhibitor {
    /// Requests zero latency, if permitted.
    pub fn keep() -> Self {
        Self {
            _request: request_zero_latency(LATENCY),
        }
    }
}

fn request_zero_latency(file: &str) -> Option<File> {
    let mut request = File::options().write(true).open(file).ok()?;
    // In microseconds, in the kernel's binary format.
    request.write_all(&0_i32.to_ne_bytes()).ok()?;
    Some(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn requests_zero_latency() {
        let file = std::env::temp_dir().join(format!("twinsite-latency-{}", std::process::id()));
        fs::write(&file, "").unwrap();
        assert!(request_zero_latency(&file.to_string_lossy()).is_some());
        assert_eq!(fs::read(&file).unwrap(), [0; 4]);
        fs::remove_file(file).unwrap();
    }

    #[test]
    fn a_failed_request_is_ignored() {
        assert!(request_zero_latency("/nonexistent/latency").is_none());
    }
}
