//! Coalesces a connection's consecutive writes into one system call.
//!
//! The HTTP/2 library flushes after each larger frame. Without coalescing, sending a task to a worker would take two
//! socket writes, one of them for just ten bytes of trailers, plus another write for each 16 KB of payload.

use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use futures::future::{Fuse, FusedFuture, FutureExt};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_util::sync::PollSender;
use tokio_util::task::AbortOnDropHandle;

/// Capacity of the write queue, and the most writes sent in one system call. A full queue makes the writer wait.
const WRITES_MAX: usize = 16;
/// Maximum size of one queued write: enough for an HTTP/2 frame of the usual size and the small frames before it.
const WRITE_BYTES_MAX: usize = 32 << 10;

/// A writer that queues its writes for a background task, which sends them to the socket as soon as the writing task
/// yields. A flush returns immediately; only a shutdown waits until the data is sent.
pub(super) struct GatheredWrites {
    queue: PollSender<BytesMut>,
    sending: Fuse<AbortOnDropHandle<io::Result<()>>>,
}

impl GatheredWrites {
    pub(super) fn new(socket: impl AsyncWrite + Unpin + Send + 'static) -> Self {
        let (queue, writes) = mpsc::channel(WRITES_MAX);
        let sending = AbortOnDropHandle::new(tokio::spawn(send(writes, socket))).fuse();
        Self { queue: PollSender::new(queue), sending }
    }
}

async fn send(mut queue: mpsc::Receiver<BytesMut>, mut socket: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut writes = Vec::new();
    while queue.recv_many(&mut writes, WRITES_MAX).await > 0 {
        let mut slices: Vec<_> = writes.iter().map(|write| IoSlice::new(write)).collect();
        let mut unsent = slices.as_mut_slice();
        while !unsent.is_empty() {
            match socket.write_vectored(unsent).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                sent => IoSlice::advance_slices(&mut unsent, sent),
            }
        }
        socket.flush().await?;
        writes.clear();
    }
    socket.shutdown().await
}

impl AsyncWrite for GatheredWrites {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = slices.iter().map(|slice| slice.len()).sum::<usize>().min(WRITE_BYTES_MAX);
        if length == 0 {
            return Poll::Ready(Ok(0));
        }
        ready!(self.queue.poll_reserve(cx)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        let mut write = proto::buffer::with_capacity(length);
        for slice in slices {
            write.extend_from_slice(&slice[..slice.len().min(length - write.len())]);
        }
        self.queue.send_item(write).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.sending.is_terminated() {
            return Poll::Ready(Ok(()));
        }
        self.queue.abort_send();
        self.queue.close();
        Pin::new(&mut self.sending).poll(cx)?
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, duplex};
    use tokio::time::timeout;

    use super::*;

    const MORE_THAN_FITS: usize = 3 * WRITES_MAX * WRITE_BYTES_MAX;

    #[tokio::test]
    async fn a_slow_reader_gets_everything_that_was_written_before_the_shutdown() {
        let (socket, mut client) = duplex(1000);
        let sent: Vec<u8> = (0..MORE_THAN_FITS).map(|at| (at % 251) as u8).collect();
        let writing = async {
            let mut writer = GatheredWrites::new(socket);
            writer.write_all(&sent).await?;
            writer.shutdown().await
        };
        let mut received = Vec::new();
        tokio::try_join!(writing, client.read_to_end(&mut received)).expect("both sides end");
        assert!(received == sent);
    }

    #[tokio::test(start_paused = true)]
    async fn writes_wait_for_a_client_that_does_not_read_and_fail_when_it_leaves() {
        let (socket, client) = duplex(1000);
        let (mut writer, bytes) = (GatheredWrites::new(socket), vec![0; MORE_THAN_FITS]);
        assert!(timeout(Duration::from_secs(60), writer.write_all(&bytes)).await.is_err());
        drop(client);
        assert_eq!(writer.write_all(&bytes).await.map_err(|error| error.kind()), Err(io::ErrorKind::BrokenPipe));
    }
}
