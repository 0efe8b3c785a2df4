//! Slow links for tests, simulated by the node itself. It holds back what it receives on the connections that it has
//! opened, so that each of its calls takes one more round trip. On a broken link, they carry nothing.

use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use everstep_base::transport::{Io, Open};
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

const CHUNK_BYTES: usize = 16 << 10;
/// Maximum number of chunks that a connection holds back. Further data stays in the socket.
const CHUNKS_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct TestDelays {
    /// The lasting round trip to the nodes of other regions.
    between_regions: Duration,
    /// False until a link gets a delay, so that reads need not take the lock.
    any: AtomicBool,
    links: Mutex<HashMap<u64, Link>>,
}

#[derive(Default)]
struct Link {
    is_in_other_region: bool,
    /// An additional round trip, and when it ends.
    extra: Option<(Duration, Instant)>,
    broken_until: Option<Instant>,
}

impl TestDelays {
    pub(crate) fn new(between_regions: Duration) -> Self {
        Self { between_regions, any: AtomicBool::new(!between_regions.is_zero()), ..Self::default() }
    }

    pub(crate) fn note_region(&self, node: u64, is_other: bool) {
        self.links.lock().entry(node).or_default().is_in_other_region = is_other;
    }

    /// Adds `round_trip` to the links to `nodes` for a `time`.
    pub(crate) fn start(&self, nodes: &[u64], round_trip: Duration, time: Duration) {
        let mut links = self.links.lock();
        for (_, link) in links.iter_mut().filter(|(node, _)| nodes.contains(node)) {
            link.extra = Some((round_trip, Instant::now() + time));
        }
        self.any.store(true, Ordering::Release);
    }

    pub(crate) fn break_links(&self, nodes: &[u64], time: Duration) {
        for (_, link) in self.links.lock().iter_mut().filter(|(node, _)| nodes.contains(node)) {
            link.broken_until = Some(Instant::now() + time);
        }
        self.any.store(true, Ordering::Release);
    }

    fn is_broken(&self, node: u64) -> bool {
        self.any.load(Ordering::Acquire)
            && self.links.lock().get(&node).is_some_and(|link| link.broken_until > Some(Instant::now()))
    }

    fn to(&self, node: u64) -> Duration {
        if !self.any.load(Ordering::Acquire) {
            return Duration::ZERO;
        }
        self.links.lock().get(&node).map_or(Duration::ZERO, |link| {
            let extra = link.extra.filter(|(_, end)| Instant::now() < *end).map_or(Duration::ZERO, |(extra, _)| extra);
            extra + self.between_regions * u32::from(link.is_in_other_region)
        })
    }

    /// Returns an opener whose connections follow the delay of the link to `node`.
    pub(crate) fn around(self: &Arc<Self>, node: u64, open: Open) -> Open {
        let delays = self.clone();
        Arc::new(move |uri| {
            let (delays, opening) = (delays.clone(), open(uri));
            async move { Ok(Box::new(Delayed::new(opening.await?, delays, node)) as Box<dyn Io>) }.boxed()
        })
    }
}

struct Delayed {
    inner: Box<dyn Io>,
    delays: Arc<TestDelays>,
    node: u64,
    /// Received data, with the time at which it is due. An empty chunk is the end of the stream.
    held: VecDeque<(Instant, Bytes)>,
    timer: Pin<Box<Sleep>>,
    /// True once a broken link has swallowed bytes of this connection.
    is_lost: bool,
}

impl Delayed {
    fn new(inner: Box<dyn Io>, delays: Arc<TestDelays>, node: u64) -> Self {
        Self { inner, delays, node, held: VecDeque::new(), timer: Box::pin(sleep(Duration::ZERO)), is_lost: false }
    }

    fn loses_bytes(&mut self) -> bool {
        self.is_lost |= self.delays.is_broken(self.node);
        self.is_lost
    }

    fn receive(&mut self, context: &mut Context<'_>, delay: Duration) -> io::Result<()> {
        let mut space = [0; CHUNK_BYTES];
        while self.held.len() < CHUNKS_MAX && self.held.back().is_none_or(|(_, chunk)| !chunk.is_empty()) {
            let mut chunk = ReadBuf::new(&mut space);
            if Pin::new(&mut self.inner).poll_read(context, &mut chunk)?.is_pending() {
                break;
            }
            self.held.push_back((Instant::now() + delay, Bytes::copy_from_slice(chunk.filled())));
        }
        Ok(())
    }
}

impl AsyncRead for Delayed {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.loses_bytes() {
            return Poll::Pending;
        }
        let delay = this.delays.to(this.node);
        if delay.is_zero() && this.held.is_empty() {
            return Pin::new(&mut this.inner).poll_read(context, buffer);
        }
        this.receive(context, delay)?;
        let Some((due, chunk)) = this.held.front_mut() else { return Poll::Pending };
        if Instant::now() < *due {
            this.timer.as_mut().reset(*due);
            ready!(this.timer.as_mut().poll(context));
        }
        buffer.put_slice(&chunk.split_to(chunk.len().min(buffer.remaining())));
        if chunk.is_empty() {
            this.held.pop_front();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Delayed {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        if self.loses_bytes() {
            return Poll::Ready(Ok(data.len()));
        }
        Pin::new(&mut self.inner).poll_write(context, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.loses_bytes() {
            return Poll::Ready(Ok(data.iter().map(|slice| slice.len()).sum()));
        }
        Pin::new(&mut self.inner).poll_write_vectored(context, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn data_arrives_in_order_after_the_round_trip_of_its_link() {
        let millis = Duration::from_millis;
        let (delays, (near, mut far)) = (Arc::new(TestDelays::new(millis(40))), duplex(64));
        let mut near = Delayed::new(Box::new(near), delays.clone(), 2);
        let mut takes = async || {
            let (begun, mut text) = (Instant::now(), [0; 2]);
            far.write_all(b"ab").await.expect("written");
            near.read_exact(&mut text[..1]).await.and(near.read_exact(&mut text[1..]).await).expect("read");
            assert_eq!(&text, b"ab");
            begun.elapsed()
        };
        assert_eq!(takes().await, millis(0));
        delays.note_region(2, true);
        assert_eq!(takes().await, millis(40));
        delays.start(&[2], millis(100), millis(50));
        assert_eq!([takes().await, takes().await], [millis(140), millis(40)]);
        drop(far);
        assert_eq!(near.read(&mut [0]).await.ok(), Some(0));
    }
}
