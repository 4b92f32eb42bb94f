//! Faults that commands cause in the cluster's own Redis.

use super::{Cluster, ProcessError};
use std::time::{Duration, Instant};

/// Time until a started Redis accepts connections.
const REDIS_START_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Empties the cluster's own Redis.
    pub async fn flush_redis(&self) -> Result<(), ProcessError> {
        self.run_redis_command(&redis::cmd("FLUSHALL")).await
    }

    /// Makes the cluster's own Redis a replica without a reachable primary, or makes it writable
    /// again. A replica serves reads and rejects writes.
    pub async fn set_redis_replica(&self, replica: bool) -> Result<(), ProcessError> {
        let mut command = redis::cmd("REPLICAOF");
        if replica {
            // Replicate from port 1 of its own host, which has no listener.
            command.arg(self.layout.redis().ip().to_string()).arg(1);
        } else {
            command.arg("NO").arg("ONE");
        }
        self.run_redis_command(&command).await
    }

    async fn run_redis_command(&self, command: &redis::Cmd) -> Result<(), ProcessError> {
        self.own_redis()?;
        let client = redis::Client::open(format!("redis://{}/0", self.layout.redis()))?;

        // The server may just have been started.
        let began = Instant::now();
        let mut connection = loop {
            match client.get_multiplexed_async_connection().await {
                Err(_) if began.elapsed() < REDIS_START_TIMEOUT => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                connected => break connected?,
            }
        };
        command.exec_async(&mut connection).await?;
        Ok(())
    }
}
