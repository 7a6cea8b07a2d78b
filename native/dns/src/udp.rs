//! Serves DNS over UDP with dedicated threads that use `recvmmsg` and `sendmmsg`.
//!
//! Local and cached answers are sent directly from these threads. A query that needs an upstream
//! is handed to the async runtime, which sends the response on the same socket.

use std::io::{IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, SocketAddrV6, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread::Thread;
use std::time::Duration;

use nix::cmsg_space;
use nix::errno::Errno;
use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg,
    sendmmsg, sendmsg,
};
use tokio::runtime::Handle;

use crate::query::Transport;
use crate::resolver::{Immediate, Resolver};

/// The maximum number of queries per `recvmmsg` call.
const BATCH_SIZE: usize = 32;

/// The buffer size per query. A longer query is truncated and then rejected as malformed.
const QUERY_BYTES: usize = 2048;

/// The maximum number of threads per UDP socket. More threads do not increase throughput.
const MAX_THREADS: usize = 4;

/// At shutdown, how long to wait for the UDP threads to answer the queries that they have already
/// read.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);

/// The address of the client that sent a query. If the socket is bound to a wildcard address,
/// `destination` holds the local address to which the query was sent. The response must come from
/// that address.
#[derive(Clone, Copy)]
struct Client {
    address: SockaddrStorage,
    destination: Option<PacketInfo>,
}

#[derive(Clone, Copy)]
enum PacketInfo {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

/// Signals the threads of a socket to exit.
struct Shutdown {
    is_requested: AtomicBool,
    /// Wakes the thread that is blocked in `poll`.
    event: EventFd,
}

/// The threads that serve one socket. Dropping this value stops them.
pub struct UdpServerThreads {
    shutdown: Arc<Shutdown>,
    all: Vec<Thread>,
    /// A channel that disconnects once all of the socket's threads have exited.
    running: Receiver<()>,
}

impl UdpServerThreads {
    /// Starts one thread per core, up to `MAX_THREADS`.
    ///
    /// # Errors
    /// Fails if a thread or the eventfd cannot be created.
    pub fn start(socket: UdpSocket, resolver: &Arc<Resolver>) -> std::io::Result<Self> {
        let socket = Arc::new(socket);
        let shutdown = Arc::new(Shutdown {
            is_requested: AtomicBool::new(false),
            event: EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?,
        });
        let (alive, running) = channel();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut threads = Vec::new();
        // Under load, thread N wakes thread N + 1 for help and needs its handle for that. The
        // threads are therefore started in reverse order.
        for index in (0..cores.min(MAX_THREADS)).rev() {
            let role = if index == 0 {
                Role::Primary
            } else {
                Role::Overflow
            };
            let order = (role, threads.last().cloned());
            let (socket, resolver, shutdown) = (socket.clone(), resolver.clone(), shutdown.clone());
            let (runtime, alive) = (Handle::current(), alive.clone());
            let run = move || {
                serve(&socket, &resolver, order, &runtime, &shutdown);
                drop(alive);
            };
            let thread = std::thread::Builder::new()
                .name("dns-udp".to_owned())
                .spawn(run)?;
            threads.push(thread.thread().clone());
        }
        Ok(Self {
            shutdown,
            all: threads,
            running,
        })
    }
}

impl Drop for UdpServerThreads {
    fn drop(&mut self) {
        self.shutdown.is_requested.store(true, Ordering::Relaxed);
        let _ = self.shutdown.event.write(1); // Fails only if the counter would overflow.
        self.all.iter().for_each(Thread::unpark);
        let _ = self.running.recv_timeout(SHUTDOWN_TIMEOUT);
    }
}

/// Several threads read from each UDP socket. The role determines whether a thread runs all the
/// time or only under load.
enum Role {
    /// The thread that always polls the socket for queries.
    Primary,
    /// An extra thread for high load. It sleeps until another thread receives a full batch of
    /// queries and wakes it.
    Overflow,
}

/// The main loop of a UDP thread: reads and answers queries in batches until shutdown. Several
/// threads may run it on the same socket.
///
/// A thread wakes an additional thread only when it has read a full batch, which indicates a
/// backlog. This saves CPU time: one thread that reads in batches answers 50% more queries per CPU
/// second than two threads that wake for each query.
fn serve(
    socket: &Arc<UdpSocket>,
    resolver: &Arc<Resolver>,
    (role, next): (Role, Option<Thread>),
    runtime: &Handle,
    shutdown: &Shutdown,
) {
    let mut buffers = vec![[0; QUERY_BYTES]; BATCH_SIZE];
    let mut headers = MultiHeaders::preallocate(BATCH_SIZE, Some(cmsg_space!(in6_pktinfo)));
    let mut replies = MultiHeaders::preallocate(BATCH_SIZE, None);
    let mut queries: Vec<(usize, Client)> = Vec::with_capacity(BATCH_SIZE);
    let mut answers: Vec<(Vec<u8>, Client)> = Vec::new();
    while !shutdown.is_requested.load(Ordering::Relaxed) {
        match (queries.len() == BATCH_SIZE, &role, &next) {
            (true, _, Some(next)) => next.unpark(),
            (true, _, None) => {}
            (false, Role::Overflow, _) => std::thread::park(),
            // Wait in `poll` rather than in a blocking read. If the process were killed during a
            // blocking read, it could take a query from the socket without answering it.
            (false, Role::Primary, _) => {
                let mut arrival = [socket.as_fd(), shutdown.event.as_fd()]
                    .map(|source| PollFd::new(source, PollFlags::POLLIN));
                let _ = poll(&mut arrival, PollTimeout::NONE);
            }
        }
        queries.clear();
        receive(socket, &mut headers, &mut buffers, &mut queries);
        let records = resolver.records();
        let mut answered = 0;
        for (buffer, (size, client)) in buffers.iter().zip(&queries) {
            let packet = buffer.get(..*size).unwrap_or_default();
            if answers.len() == answered {
                answers.push((Vec::with_capacity(512), *client));
            }
            let Some((out, to)) = answers.get_mut(answered) else {
                continue;
            };
            match resolver.respond(&records, packet, (client.ip(), Transport::Udp), out) {
                Immediate::Ready => {
                    *to = *client;
                    answered += 1;
                }
                Immediate::Drop => {}
                Immediate::Deferred(lookup) => {
                    let (socket, resolver, client) = (socket.clone(), resolver.clone(), *client);
                    let packet = packet.to_vec();
                    runtime.spawn(async move {
                        let ip = client.ip();
                        let found = resolver.resolve_upstream(&packet, Transport::Udp, ip, &lookup);
                        let answer = found.await.answer;
                        reply(&socket, &answer, &client);
                        resolver.count(Transport::Udp, &answer);
                    });
                }
            }
        }
        drop(records);
        let answers = answers.get(..answered).unwrap_or_default();
        send(socket, &mut replies, answers);
        for (answer, _) in answers {
            resolver.count(Transport::Udp, answer);
        }
    }
}

/// Reads up to one batch of queries without blocking.
fn receive(
    socket: &UdpSocket,
    headers: &mut MultiHeaders<SockaddrStorage>,
    buffers: &mut [[u8; QUERY_BYTES]],
    queries: &mut Vec<(usize, Client)>,
) {
    let mut slices: Vec<_> = buffers
        .iter_mut()
        .map(|buffer| [IoSliceMut::new(buffer)])
        .collect();
    let received = recvmmsg(
        socket.as_raw_fd(),
        headers,
        slices.iter_mut(),
        MsgFlags::MSG_DONTWAIT,
        None,
    );
    for message in received.into_iter().flatten() {
        let Some(address) = message.address else {
            continue;
        };
        let destination = message
            .cmsgs()
            .into_iter()
            .flatten()
            .find_map(|control| match control {
                ControlMessageOwned::Ipv4PacketInfo(info) => Some(PacketInfo::V4(in_pktinfo {
                    ipi_ifindex: 0,
                    ..info
                })),
                ControlMessageOwned::Ipv6PacketInfo(info) => Some(PacketInfo::V6(info)),
                _ => None,
            });
        queries.push((
            message.bytes,
            Client {
                address,
                destination,
            },
        ));
    }
}

/// Sends a batch of responses. Responses that need an explicit source address (on a wildcard
/// socket) are sent one at a time.
fn send(
    socket: &UdpSocket,
    headers: &mut MultiHeaders<SockaddrStorage>,
    answers: &[(Vec<u8>, Client)],
) {
    if answers
        .iter()
        .any(|(_, client)| client.destination.is_some())
    {
        return answers
            .iter()
            .for_each(|(answer, client)| reply(socket, answer, client));
    }
    let slices: Vec<_> = answers
        .iter()
        .map(|(answer, _)| [IoSlice::new(answer)])
        .collect();
    let addresses: Vec<_> = answers
        .iter()
        .map(|(_, client)| Some(client.address))
        .collect();
    let mut done = 0;
    while let (Some(slices @ [_, ..]), Some(addresses)) =
        (slices.get(done..), addresses.get(done..))
    {
        let fd = socket.as_raw_fd();
        let sent = sendmmsg(fd, headers, slices, addresses, [], MsgFlags::MSG_DONTWAIT);
        // `sendmmsg` stops at the first message that fails. Skip that message and continue.
        done += sent.map_or(0, Iterator::count).max(1);
    }
}

/// Sends one response. Errors are ignored, as for any lost datagram.
fn reply(socket: &UdpSocket, answer: &[u8], to: &Client) {
    let control = to
        .destination
        .as_ref()
        .map(|destination| match destination {
            PacketInfo::V4(info) => ControlMessage::Ipv4PacketInfo(info),
            PacketInfo::V6(info) => ControlMessage::Ipv6PacketInfo(info),
        });
    let _: Result<usize, Errno> = sendmsg(
        socket.as_raw_fd(),
        &[IoSlice::new(answer)],
        control.as_slice(),
        MsgFlags::MSG_DONTWAIT,
        Some(&to.address),
    );
}

impl Client {
    fn ip(&self) -> IpAddr {
        let v4 = self
            .address
            .as_sockaddr_in()
            .map(|address| SocketAddrV4::from(*address).into());
        let v6 = || {
            self.address
                .as_sockaddr_in6()
                .map(|address| SocketAddrV6::from(*address).into())
        };
        let address: Option<SocketAddr> = v4.or_else(v6);
        address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip())
    }
}
