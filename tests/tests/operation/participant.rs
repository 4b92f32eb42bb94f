//! One WebSocket to a sample instance. It pings steadily, because the instance closes a silent one.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;
use twinsite_tests::in_namespace;

const UPGRADE: &[u8] = b"GET /socket.io/?roomId=r&peerId=p HTTP/1.1\r\n\
     Host: meet\r\n\
     Connection: Upgrade\r\n\
     Upgrade: websocket\r\n\
     Sec-WebSocket-Version: 13\r\n\
     Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
     \r\n";

pub(crate) struct Participant {
    stop: mpsc::Sender<()>,
    pings: JoinHandle<io::Result<()>>,
}

impl Participant {
    pub(crate) fn join(namespace: &str, address: &'static str) -> Self {
        let mut stream = in_namespace(namespace, move || {
            TcpStream::connect((address, 80)).unwrap()
        });
        stream
            .set_read_timeout(Some(Duration::from_secs(30)))
            .unwrap();
        stream
            .write_all(UPGRADE)
            .and_then(|()| ping(&mut stream))
            .unwrap();

        let (stop, stopped) = mpsc::channel();
        let pings = std::thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(200)) == Err(RecvTimeoutError::Timeout)
            {
                ping(&mut stream)?;
            }
            ping(&mut stream)
        });
        Self { stop, pings }
    }

    #[track_caller]
    pub(crate) fn assert_connected(self) {
        drop(self.stop);
        self.pings.join().unwrap().unwrap();
    }
}

/// Sends a ping, and reads up to its pong.
fn ping(stream: &mut TcpStream) -> io::Result<()> {
    stream.write_all(&[0x89, 0x81, 0, 0, 0, 0, 7])?;
    let mut last = [0; 3];
    while last != [0x8a, 1, 7] {
        last.rotate_left(1);
        stream.read_exact(&mut last[2..])?;
    }
    Ok(())
}
