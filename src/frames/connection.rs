//! One connection, as both sides use it: sends the frames of all calls, and passes received frames to their calls.
//!
//! A body may be `WINDOW_BYTES` ahead of its reader, so a reader that waits for something never delays other calls.

use std::collections::HashMap;
use std::io;
use std::pin::{pin, Pin};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{ready, Context, Poll};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::{AbortHandle, Abortable};
use futures::stream::{self, BoxStream, SelectAll};
use futures::{Stream, StreamExt};
use http::{Method, Request, Response, Version};
use http_body_util::{BodyExt, StreamBody};
use hyper::body;
use prost::Message;
use proto::everstep::peer::v1::frame::{Head, Headers, Kind, Ping, Stop};
use proto::everstep::peer::v1::Frame;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, Semaphore};
use tokio_util::codec::LengthDelimitedCodec;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::Status;
use tower::ServiceExt;

use super::{headers, Io};
use crate::periodic;

/// Maximum bytes of a body that were sent and not read yet.
const WINDOW_BYTES: usize = 4 << 20;
/// Maximum bytes of a body in one frame, so that frames of other calls can follow soon.
const DATA_BYTES_MAX: usize = 64 << 10;
const FRAME_BYTES_MAX: usize = 1 << 20;
/// Maximum number of frames in one write.
const WRITE_FRAMES_MAX: usize = 32;
/// A larger buffer is released after the write.
const BUFFER_BYTES_MAX: usize = 256 << 10;
/// Maximum number of open calls on one connection.
const CALLS_MAX: usize = 100_000;
/// Maximum number of pings in one keepalive interval of the receiver. More close the connection.
const PINGS_MAX: usize = 100;

/// Handle of an open connection. A caller's connection closes when its last handle and last response are dropped.
#[derive(Clone)]
pub struct Connection {
    outgoing: mpsc::UnboundedSender<Outgoing>,
    calls: Arc<Mutex<Calls>>,
}

/// Something to send. Each call adds only a few of these.
enum Outgoing {
    Frame(Frame),
    Body(BoxStream<'static, Frame>),
}

#[derive(Default)]
struct Calls {
    is_closed: bool,
    last: u64,
    receiving: HashMap<u64, Receiving>,
    sending: HashMap<u64, Sending>,
}

impl Calls {
    fn is_full(&self) -> bool {
        self.receiving.len().max(self.sending.len()) >= CALLS_MAX
    }
}

/// A body that comes from the other side.
struct Receiving {
    queue: mpsc::UnboundedSender<Kind>,
    /// Number of received bytes for which the other side has got no new room.
    bytes: usize,
}

/// A body on its way to the other side.
struct Sending {
    abort: AbortHandle,
    /// Number of bytes that may be sent.
    room: Arc<Semaphore>,
}

impl Connection {
    /// Starts a connection for calls to the other side.
    pub fn to_call(io: impl Io + 'static, keepalive: Duration) -> Self {
        let (outgoing, queue) = outgoing();
        let connection = Self { outgoing, calls: Arc::default() };
        let calls = connection.calls.clone();
        tokio::spawn(run(io, keepalive, connection.outgoing.downgrade(), calls, queue, None));
        connection
    }

    /// Answers the other side's calls until the connection closes.
    pub async fn answer(io: impl Io + 'static, keepalive: Duration, routes: Routes) {
        let (outgoing, queue) = outgoing();
        run(io, keepalive, outgoing.downgrade(), Arc::default(), queue, Some(routes)).await;
    }

    pub fn is_closed(&self) -> bool {
        self.calls().is_closed
    }

    /// Makes a call. Returns as soon as the response begins.
    pub async fn call(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (parts, body) = request.into_parts();
        let head = Head { path: parts.uri.path().to_owned(), headers: Some(headers::to_frame(&parts.headers)) };
        let call = {
            let mut calls = self.calls();
            if calls.is_full() {
                return Err(Status::resource_exhausted("too many open calls to this node"));
            }
            calls.last += 1;
            calls.last
        };
        let mut incoming = self.receive_body(call);
        // Queued like a `Stop`, which would otherwise overtake it if the caller gives up at once.
        self.send(call, Kind::Head(head));
        self.send_body(call, |room| body_frames(body, room));
        match incoming.received.recv().await {
            Some(Kind::Head(head)) => {
                let mut response = Response::new(Body::new(StreamBody::new(incoming)));
                *response.headers_mut() = headers::from_frame(head.headers.unwrap_or_default());
                Ok(response)
            }
            Some(_) => Err(Status::internal("the response has no head")),
            None => Err(lost()),
        }
    }

    fn respond(&self, call: u64, head: Head, routes: Routes) {
        let mut request = Request::new(Body::new(StreamBody::new(self.receive_body(call))));
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = head.path.parse().unwrap_or_default();
        *request.headers_mut() = headers::from_frame(head.headers.unwrap_or_default());
        let response = async move {
            // A task of its own, because a service may compute for a while, or panic.
            let answered = AbortOnDropHandle::new(tokio::spawn(routes.oneshot(request))).await;
            match answered {
                Ok(Ok(response)) => response,
                Ok(Err(never)) => match never {},
                Err(error) => Status::internal(error.to_string()).into_http(),
            }
        };
        self.send_body(call, |room| {
            stream::once(response).flat_map(move |response| {
                let (parts, body) = response.into_parts();
                let head = Head { path: String::new(), headers: Some(headers::to_frame(&parts.headers)) };
                stream::iter([Kind::Head(head)]).chain(body_frames(body, room.clone()))
            })
        });
    }

    fn receive_body(&self, call: u64) -> Incoming {
        #[expect(clippy::disallowed_methods, reason = "`take` limits the bytes in it")]
        let (queue, received) = mpsc::unbounded_channel();
        let mut calls = self.calls();
        if !calls.is_closed {
            calls.receiving.insert(call, Receiving { queue, bytes: 0 });
        }
        Incoming { connection: self.clone(), call, received, read: 0, is_complete: false }
    }

    fn send_body<S>(&self, call: u64, frames: impl FnOnce(Arc<Semaphore>) -> S)
    where
        S: Stream<Item = Kind> + Send + 'static,
    {
        let room = Arc::new(Semaphore::new(WINDOW_BYTES));
        let (abort, registration) = AbortHandle::new_pair();
        let frames = Abortable::new(frames(room.clone()), registration);
        self.calls().sending.insert(call, Sending { abort, room });
        let calls = self.calls.clone();
        let frames = frames.map(move |kind| {
            if matches!(kind, Kind::End(_) | Kind::Broken(_)) {
                lock(&calls).sending.remove(&call);
            }
            Frame { call, kind: Some(kind) }
        });
        // Fails if the connection is closed, which the receiver of the answer notices.
        self.outgoing.send(Outgoing::Body(frames.boxed())).ok();
    }

    fn send(&self, call: u64, kind: Kind) {
        self.outgoing.send(Outgoing::Frame(Frame { call, kind: Some(kind) })).ok();
    }

    /// Processes a received frame. Returns the reason to close the connection if the other side exceeds a limit.
    fn take(&self, frame: Frame, routes: Option<&Routes>) -> Result<(), &'static str> {
        let (call, Some(kind)) = (frame.call, frame.kind) else { return Ok(()) };
        match kind {
            Kind::Ping(ping) => self.send(call, Kind::Pong(ping)),
            Kind::Pong(_) => {}
            Kind::Stop(_) => {
                if let Some(sending) = self.calls().sending.remove(&call) {
                    sending.abort.abort();
                }
            }
            Kind::Room(bytes) => {
                if let Some(sending) = self.calls().sending.get(&call) {
                    sending.room.add_permits((bytes as usize).min(WINDOW_BYTES));
                }
            }
            Kind::Head(_) | Kind::Data(_) | Kind::End(_) | Kind::Broken(_) => {
                let mut calls = self.calls();
                if let Some(receiving) = calls.receiving.get_mut(&call) {
                    if let Kind::Data(data) = &kind {
                        receiving.bytes += data.len();
                    }
                    if receiving.bytes > WINDOW_BYTES {
                        return Err("the other side has sent more than there was room for");
                    }
                    // Fails if the reader has just gone.
                    receiving.queue.send(kind).ok();
                } else if let (Kind::Head(head), Some(routes)) = (kind, routes) {
                    if calls.is_full() {
                        return Err("the other side has too many open calls");
                    }
                    drop(calls);
                    self.respond(call, head, routes.clone());
                }
                // Anything else is the rest of a body that nobody reads.
            }
        }
        Ok(())
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        lock(&self.calls)
    }
}

fn lock(calls: &Mutex<Calls>) -> MutexGuard<'_, Calls> {
    calls.lock().expect("nothing panics while holding the calls")
}

#[expect(clippy::disallowed_methods, reason = "a call adds only a few elements, and the number of calls is limited")]
fn outgoing() -> (mpsc::UnboundedSender<Outgoing>, mpsc::UnboundedReceiver<Outgoing>) {
    mpsc::unbounded_channel()
}

fn lost() -> Status {
    Status::unavailable("the connection to the node was lost")
}

/// Returns the frames of a body, as far as there is room for them.
fn body_frames(body: Body, room: Arc<Semaphore>) -> impl Stream<Item = Kind> + Send {
    stream::unfold(Some((body, Bytes::new(), room)), |unsent| async {
        let (mut body, mut data, room) = unsent?;
        while data.is_empty() {
            let frame = match body.frame().await {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Some((Kind::Broken(error.to_string()), None)),
                None => return Some((Kind::End(Headers::default()), None)),
            };
            match frame.into_data() {
                Ok(next) => data = next,
                Err(frame) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    return Some((Kind::End(headers::to_frame(&trailers)), None));
                }
            }
        }
        let part = data.split_to(data.len().min(DATA_BYTES_MAX));
        room.acquire_many(part.len() as u32).await.ok()?.forget();
        Some((Kind::Data(part), Some((body, data, room))))
    })
}

/// The other side's body of a call.
struct Incoming {
    connection: Connection,
    call: u64,
    received: mpsc::UnboundedReceiver<Kind>,
    /// Number of bytes read for which the other side has got no new room.
    read: usize,
    is_complete: bool,
}

impl Stream for Incoming {
    type Item = Result<body::Frame<Bytes>, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_complete {
            return Poll::Ready(None);
        }
        let kind = ready!(self.received.poll_recv(cx));
        if let Some(Kind::Data(data)) = kind {
            self.read += data.len();
            if self.read >= WINDOW_BYTES / 2 {
                let read = std::mem::take(&mut self.read);
                if let Some(receiving) = self.connection.calls().receiving.get_mut(&self.call) {
                    receiving.bytes -= read;
                }
                self.connection.send(self.call, Kind::Room(read as u32));
            }
            return Poll::Ready(Some(Ok(body::Frame::data(data))));
        }
        self.is_complete = true;
        Poll::Ready(match kind {
            Some(Kind::End(trailers)) if trailers.headers.is_empty() => None,
            Some(Kind::End(trailers)) => Some(Ok(body::Frame::trailers(headers::from_frame(trailers)))),
            Some(Kind::Broken(why)) => Some(Err(Status::cancelled(why))),
            Some(_) => Some(Err(Status::internal("unexpected frame"))),
            None => Some(Err(lost())),
        })
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.connection.calls().receiving.remove(&self.call);
        if !self.is_complete {
            self.connection.send(self.call, Kind::Stop(Stop {}));
        }
    }
}

/// Runs until the connection breaks, the other side stops answering, or nobody here uses it.
async fn run(
    io: impl Io + 'static,
    keepalive: Duration,
    outgoing: mpsc::WeakUnboundedSender<Outgoing>,
    calls: Arc<Mutex<Calls>>,
    queue: mpsc::UnboundedReceiver<Outgoing>,
    routes: Option<Routes>,
) {
    let _closing = CloseOnDrop(calls.clone());
    // The called side is open until the caller leaves.
    let _open = routes.is_some().then(|| outgoing.upgrade());
    let connection = || Some(Connection { outgoing: outgoing.upgrade()?, calls: calls.clone() });
    let (reader, writer) = tokio::io::split(io);
    // One task for both directions, so that receiving a frame and sending the answer take one wake-up.
    let ended = tokio::select! {
        ended = receive(reader, keepalive, connection, routes) => ended,
        ended = send(writer, queue) => ended,
    };
    tracing::debug!(?ended, "a connection between nodes has closed");
}

/// Ends all calls when dropped, also when the connection's task is cancelled.
struct CloseOnDrop(Arc<Mutex<Calls>>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        *lock(&self.0) = Calls { is_closed: true, ..Calls::default() };
    }
}

/// Ends without an error when the other side closes the connection.
async fn receive(
    reader: ReadHalf<impl Io>,
    keepalive: Duration,
    connection: impl Fn() -> Option<Connection>,
    routes: Option<Routes>,
) -> io::Result<()> {
    let mut frames = LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_read(reader);
    let mut check = pin!(periodic::wait(keepalive));
    let (mut is_silent, mut pings) = (false, 0);
    loop {
        let received = tokio::select! {
            biased;
            received = frames.next() => received,
            () = &mut check => {
                check.as_mut().reset(periodic::next(keepalive));
                pings = 0;
                if is_silent {
                    return Err(io::Error::other("the other side does not answer"));
                }
                let Some(connection) = connection() else { continue };
                is_silent = !connection.calls().receiving.is_empty();
                if is_silent {
                    connection.send(0, Kind::Ping(Ping {}));
                }
                continue;
            }
        };
        is_silent = false;
        let Some(bytes) = received else { return Ok(()) };
        let frame = Frame::decode(bytes?.freeze())?;
        pings += usize::from(matches!(frame.kind, Some(Kind::Ping(_))));
        if pings > PINGS_MAX {
            return Err(io::Error::other("the other side sends too many pings"));
        }
        let Some(connection) = connection() else { continue };
        connection.take(frame, routes.as_ref()).map_err(io::Error::other)?;
    }
}

/// Ends without an error when nobody here uses the connection any more.
async fn send(mut writer: WriteHalf<impl Io>, mut queue: mpsc::UnboundedReceiver<Outgoing>) -> io::Result<()> {
    let mut bodies = SelectAll::new();
    let frames = stream::poll_fn(|cx| {
        while let Poll::Ready(next) = queue.poll_recv(cx) {
            match next {
                Some(Outgoing::Frame(frame)) => return Poll::Ready(Some(frame)),
                Some(Outgoing::Body(frames)) => bodies.push(frames),
                None => return Poll::Ready(None),
            }
        }
        match bodies.poll_next_unpin(cx) {
            Poll::Ready(Some(frame)) => Poll::Ready(Some(frame)),
            // There is no body to send at the moment.
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    });
    let mut writes = frames.ready_chunks(WRITE_FRAMES_MAX);
    let mut buffer = BytesMut::new();
    while let Some(frames) = writes.next().await {
        for frame in frames {
            buffer.put_u32(frame.encoded_len() as u32);
            frame.encode(&mut buffer).expect("the buffer grows");
        }
        writer.write_all_buf(&mut buffer).await?;
        writer.flush().await?;
        if buffer.capacity() > BUFFER_BYTES_MAX {
            buffer = BytesMut::new();
        }
    }
    Ok(())
}
