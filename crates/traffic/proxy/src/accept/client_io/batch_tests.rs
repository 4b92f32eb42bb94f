//! The cases in which a write that awaits its batch could do harm.

use super::tests::connect;
use super::*;
use crate::accept::lease_check::LeaseCheck;
use std::io::{ErrorKind, IoSlice};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::yield_now;
use twinsite_model::{FloatingIpName, Token};

struct TestLease {
    ip: FloatingIpName,
    holds: AtomicBool,
}

impl LeaseCheck for TestLease {
    fn ip(&self) -> &FloatingIpName {
        &self.ip
    }

    fn token(&self) -> Token {
        Token::new(1, 1)
    }

    fn holds(&self) -> bool {
        self.holds.load(Ordering::Relaxed)
    }
}

/// Returns both ends of a connection, once the proxy's end has sent a first byte.
async fn connect_async(group: &Arc<Group>) -> (ClientIo, TcpStream) {
    let (mut io, client) = connect(group);
    client.set_nonblocking(true).unwrap();
    let mut client = TcpStream::from_std(client).unwrap();

    io.write_u8(0).await.unwrap();
    client.read_u8().await.unwrap();
    (io, client)
}

/// Writes and flushes as hyper does. No batch runs meanwhile.
async fn write_batched(io: &mut ClientIo, bytes: &[u8]) {
    io.timeouts.outbox.batch_next_write();
    let count = io.write_vectored(&[IoSlice::new(bytes)]).await.unwrap();
    assert_eq!(count, bytes.len());

    io.flush().await.unwrap();
}

/// Writes zeros until the socket is full, and returns their number.
async fn fill(io: &ClientIo) -> usize {
    let zeros = vec![0; 1 << 16];
    let send = |socket: std::os::fd::BorrowedFd<'_>| {
        // Fixed buffers do not grow later.
        socket2::SockRef::from(&socket)
            .set_send_buffer_size(4096)
            .unwrap();
        rustix::io::write(socket, &zeros).ok()
    };

    let mut total = 0;
    loop {
        let count: usize = std::iter::from_fn(|| io.socket.with_socket(send)?).sum();
        if count == 0 {
            return total;
        }
        total += count;
        // A delayed acknowledgement may still make room.
        sleep(Duration::from_millis(250)).await;
    }
}

async fn read_all(mut client: TcpStream) -> io::Result<Vec<u8>> {
    let mut received = Vec::new();
    client.read_to_end(&mut received).await?;
    Ok(received)
}

#[tokio::test(flavor = "local")]
async fn a_batch_writes_without_the_help_of_its_connection() {
    let (mut io, mut client) = connect_async(&Group::new(None)).await;
    write_batched(&mut io, b"x").await;
    assert!(io.has_batched);
    assert_eq!(client.read_u8().await.unwrap(), b'x');
}

#[tokio::test(flavor = "local")]
async fn neither_a_later_write_nor_the_close_overtakes_a_batch() {
    let (mut io, client) = connect_async(&Group::new(None)).await;
    write_batched(&mut io, b"one ").await;
    io.write_all(b"two ").await.unwrap();
    write_batched(&mut io, b"three ").await;
    write_batched(&mut io, b"four ").await;
    write_batched(&mut io, b"five").await;
    drop(io);
    assert_eq!(read_all(client).await.unwrap(), b"one two three four five");

    let (mut io, client) = connect_async(&Group::new(None)).await;
    write_batched(&mut io, b"last").await;
    io.shutdown().await.unwrap();
    assert_eq!(read_all(client).await.unwrap(), b"last");
}

#[tokio::test(flavor = "local")]
async fn a_batch_writes_nothing_after_the_end_of_the_lease() {
    let lease = Arc::new(TestLease {
        ip: FloatingIpName::new("public").unwrap(),
        holds: AtomicBool::new(true),
    });
    let (mut io, mut client) = connect_async(&Group::new(Some(Arc::clone(&lease) as _))).await;

    write_batched(&mut io, b"late").await;
    lease.holds.store(false, Ordering::Relaxed);
    yield_now().await;
    let error = io.flush().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);

    drop(io);
    let error = client.read_u8().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

#[tokio::test(flavor = "local")]
async fn a_batch_at_a_full_socket_wakes_its_connection_which_finishes_the_write() {
    let (mut io, client) = connect_async(&Group::new(None)).await;
    let timeouts = Rc::clone(&io.timeouts);
    let zeros = fill(&io).await;

    // Like hyper, this task flushes whenever it is woken.
    tokio::task::spawn_local(async move {
        write_batched(&mut io, b"end").await;
        poll_fn(|cx| {
            ready!(Pin::new(&mut io).poll_flush(cx)).unwrap();
            if io.has_batched {
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    });

    let stall = async {
        while !timeouts.is_stalled() {
            yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), stall)
        .await
        .expect("the stall timeout starts");
    assert_eq!(read_all(client).await.unwrap()[zeros..], *b"end");
}

#[tokio::test(flavor = "local")]
async fn a_close_that_loses_batched_output_is_a_reset() {
    let (mut io, client) = connect_async(&Group::new(None)).await;
    fill(&io).await;
    write_batched(&mut io, b"end").await;
    drop(io);

    let error = read_all(client).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}
