//! The simulated network. Like TCP, it delivers bytes in order, and retries with growing pauses while a link is cut.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use everstep_base::transport::Io;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::faults::{Fault, LinkFault};
use crate::world::{self, World};

const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(120);
const CONNECT_ATTEMPTS: u32 = 7;
const BACKLOG: usize = 1024;

pub struct Network {
    latency_millis: u64,
    listeners: BTreeMap<SocketAddr, mpsc::Sender<Box<dyn Io>>>,
    /// The pipes with data under way, by receiver, time of the next attempt, and serial number.
    arrivals: BTreeMap<(u64, Duration, u64), Arc<Pipe>>,
    serial: u64,
}

/// One direction of a connection.
struct Pipe {
    from: u64,
    to: u64,
    opened_by: u64,
    state: Mutex<PipeState>,
}

#[derive(Default)]
struct PipeState {
    under_way: VecDeque<Packet>,
    arrived: BytesMut,
    has_ended: bool,
    reader: Option<Waker>,
}

struct Packet {
    sent: Duration,
    due: Duration,
    data: BytesMut,
    is_last: bool,
}

struct Socket {
    incoming: Arc<Pipe>,
    outgoing: Arc<Pipe>,
}

impl Network {
    pub fn new(latency_millis: u64) -> Self {
        Self { latency_millis, listeners: BTreeMap::new(), arrivals: BTreeMap::new(), serial: 0 }
    }

    pub fn next_arrival(&self, to: u64) -> Duration {
        self.first_for(to).map_or(Duration::MAX, |(_, due, _)| due)
    }

    fn first_for(&self, to: u64) -> Option<(u64, Duration, u64)> {
        self.arrivals.range((to, Duration::ZERO, 0)..).next().map(|(key, _)| *key).filter(|key| key.0 == to)
    }

    fn schedule(&mut self, pipe: &Arc<Pipe>, due: Duration) {
        self.serial += 1;
        self.arrivals.insert((pipe.to, due, self.serial), pipe.clone());
    }
}

impl Pipe {
    fn is_cut(&self, world: &World) -> bool {
        let (ends, acceptor) = ((self.from, self.to), self.from + self.to - self.opened_by);
        world.faults.iter().any(|fault| match *fault {
            Fault::Link(from, to, LinkFault::LosesPackets) => (from, to) == ends,
            Fault::Link(from, to, LinkFault::Firewall) => (from, to) == (self.opened_by, acceptor),
            Fault::PoweredOff(node) => node == self.from || node == self.to,
            _ => false,
        })
    }

    fn latency(&self, world: &mut World) -> Duration {
        let extra = world.faults.iter().find_map(|fault| match *fault {
            Fault::Link(from, to, LinkFault::Slow(millis)) if (from, to) == (self.from, self.to) => Some(millis),
            _ => None,
        });
        Duration::from_millis(1 + world.random.below(world.network.latency_millis) + extra.unwrap_or_default())
    }

    /// Sends data, or the end of the stream. All that one step writes is one packet, so that sizes change no timing.
    fn send(self: &Arc<Self>, data: Option<&[u8]>) {
        let mut state = self.state.lock();
        world::with(|world| {
            if state.under_way.back().is_none_or(|last| last.sent < world.now) {
                let due = world.now + self.latency(world);
                world.digest.add(&[due.as_millis() as u64, self.from, self.to].map(u64::to_le_bytes).concat());
                if state.under_way.is_empty() {
                    world.network.schedule(self, due);
                }
                state.under_way.push_back(Packet { sent: world.now, due, data: BytesMut::new(), is_last: false });
            }
            let packet = state.under_way.back_mut().expect("there is one now");
            match data.filter(|_| world.machine(self.from).is_running) {
                Some(data) => packet.data.extend_from_slice(data),
                None => packet.is_last = true,
            }
        });
    }

    fn arrive(self: &Arc<Self>, world: &mut World) -> Option<Waker> {
        let mut state = self.state.lock();
        if self.is_cut(world) {
            let waited = world.now - state.under_way.front()?.sent;
            world.network.schedule(self, world.now + waited.clamp(RETRY_MIN, RETRY_MAX));
            return None;
        }
        while let Some(due) = state.under_way.front().map(|packet| packet.due) {
            if due > world.now {
                world.network.schedule(self, due);
                break;
            }
            let packet = state.under_way.pop_front()?;
            state.arrived.unsplit(packet.data);
            state.has_ended |= packet.is_last;
        }
        state.reader.take()
    }
}

/// Hands the current machine what has arrived for it.
pub fn deliver() {
    let next = |world: &mut World| {
        let key = world.network.first_for(world.current).filter(|(_, due, _)| *due <= world.now)?;
        Some(world.network.arrivals.remove(&key)?.arrive(world))
    };
    while let Some(reader) = world::with(next) {
        reader.into_iter().for_each(Waker::wake);
    }
}

pub fn listen(address: SocketAddr) -> mpsc::Receiver<Box<dyn Io>> {
    let (sender, connections) = mpsc::channel(BACKLOG);
    world::with(|world| world.network.listeners.insert(address, sender));
    connections
}

pub async fn connect(address: SocketAddrV4) -> io::Result<Box<dyn Io>> {
    let (opened_by, acceptor) = (world::with(|world| world.current), u64::from(address.ip().octets()[3]));
    let pipe = |from, to| Arc::new(Pipe { from, to, opened_by, state: Mutex::default() });
    let (there, back) = (pipe(opened_by, acceptor), pipe(acceptor, opened_by));
    for attempt in 0..CONNECT_ATTEMPTS {
        sleep(world::with(|world| there.latency(world) + back.latency(world))).await;
        if world::with(|world| there.is_cut(world) || back.is_cut(world)) {
            sleep(Duration::from_secs(1 << attempt)).await;
            continue;
        }
        let listener = world::with(|world| world.network.listeners.get(&address.into()).cloned());
        let room = listener.and_then(|listener| listener.try_reserve_owned().ok());
        room.ok_or(io::ErrorKind::ConnectionRefused)?
            .send(Box::new(Socket { incoming: there.clone(), outgoing: back.clone() }));
        return Ok(Box::new(Socket { incoming: back, outgoing: there }));
    }
    Err(io::ErrorKind::TimedOut.into())
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.incoming.state.lock();
        if state.arrived.is_empty() && !state.has_ended {
            state.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let length = state.arrived.len().min(buffer.remaining());
        buffer.put_slice(&state.arrived.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.outgoing.send(Some(data));
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outgoing.send(None);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.incoming.state.lock().reader = None;
        self.outgoing.send(None);
    }
}
