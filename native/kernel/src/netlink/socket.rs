//! A blocking netlink socket for requests, dumps and batches. It accepts only messages from the
//! kernel that match its port and sequence number, detects truncated datagrams, and retries
//! interrupted dumps.

use std::io::IoSliceMut;
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::sys::socket::sockopt::{RcvBuf, RcvBufForce, ReceiveTimeout, SndBuf, SndBufForce};
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockType, bind, getsockname, recvmsg, sendto,
    setsockopt, socket,
};
use nix::sys::time::TimeVal;

use super::message::{
    ACK, AckStatus, DUMP, KIND_DONE, MESSAGE_TYPE_ERROR, NETLINK_FLAG_DUMP_INTERRUPTED,
    NetlinkMessage, NetlinkRequest, decode_ack_status, split_messages,
};
use super::{NetlinkError, NetlinkProtocol};
use crate::errno::Errno;
use crate::sys::retry_on_eintr;
use crate::sys::sockopt::{NetlinkCapAck, NetlinkExtAck, NetlinkStrictCheck};

/// The maximum number of attempts for a dump that concurrent changes interrupt.
const DUMP_ATTEMPTS: u32 = 16;
const INITIAL_BUFFER_BYTES: usize = 64 << 10;
const MAX_BUFFER_BYTES: usize = 16 << 20;
const RESPONSE_TIMEOUT: TimeVal = TimeVal::new(10, 0);
const KERNEL_PORT: u32 = 0;

/// The kernel's response to one message of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchMessageAck {
    /// The sequence number of the message.
    pub sequence: u32,
    /// The acknowledgement or error.
    pub status: AckStatus,
}

/// A socket in the network namespace of the thread that opened it.
#[derive(Debug)]
pub struct NetlinkSocket {
    fd: OwnedFd,
    port: u32,
    next_sequence: u32,
    buffer: Vec<u8>,
    buffer_limit: usize,
}

impl AsFd for NetlinkSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl NetlinkSocket {
    /// Opens and binds a socket; the kernel chooses the port.
    ///
    /// # Errors
    /// Returns [`NetlinkError::NotSupported`] when the family is missing, else
    /// [`NetlinkError::System`].
    pub fn open(protocol: NetlinkProtocol) -> Result<Self, NetlinkError> {
        let flags = SockFlag::SOCK_CLOEXEC;
        let opened = socket(
            AddressFamily::Netlink,
            SockType::Raw,
            flags,
            protocol.number(),
        );
        let fd = opened.map_err(|errno| match errno {
            nix::Error::EPROTONOSUPPORT => NetlinkError::NotSupported {
                family: protocol.name(),
                source: errno.into(),
            },
            _ => NetlinkError::system("socket")(errno),
        })?;
        let port = bind(fd.as_raw_fd(), &NetlinkAddr::new(0, 0))
            .and_then(|()| getsockname::<NetlinkAddr>(fd.as_raw_fd()))
            .map_err(NetlinkError::system("bind"))?
            .pid();
        setsockopt(&fd, ReceiveTimeout, &RESPONSE_TIMEOUT)
            .map_err(NetlinkError::system("setsockopt SO_RCVTIMEO"))?;
        // Ignore failures: older kernels lack some of these socket options, and then only report
        // less detailed errors.
        let _ = setsockopt(&fd, NetlinkExtAck, &true);
        let _ = setsockopt(&fd, NetlinkCapAck, &true);
        let _ = setsockopt(&fd, NetlinkStrictCheck, &true);
        Ok(Self {
            fd,
            port,
            next_sequence: 1,
            buffer: vec![0; INITIAL_BUFFER_BYTES],
            buffer_limit: MAX_BUFFER_BYTES,
        })
    }

    /// Returns the socket's netlink port id. Notifications about changes made through this socket
    /// carry the same id.
    #[must_use]
    pub fn port(&self) -> u32 {
        self.port
    }

    /// Reserves `count` consecutive sequence numbers for a batch.
    pub fn reserve_sequences(&mut self, count: u32) -> RangeInclusive<u32> {
        // Wrap around to 1, because notifications use sequence number 0.
        let first = if self.next_sequence.checked_add(count).is_none() {
            1
        } else {
            self.next_sequence
        };
        self.next_sequence = first.saturating_add(count);
        first..=first.saturating_add(count.saturating_sub(1))
    }

    /// Sends one request and returns the messages received before its acknowledgement.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Refused`] with the errno and extended ack. After any other error it
    /// is unknown whether the kernel applied the request.
    pub fn request(
        &mut self,
        request: &NetlinkRequest,
    ) -> Result<Vec<NetlinkMessage>, NetlinkError> {
        let sequence = self.send(request, ACK)?;
        let mut responses = Vec::new();
        loop {
            for message in self.receive_responses(sequence)? {
                if message.kind == MESSAGE_TYPE_ERROR {
                    return decode_ack_status(&message)?
                        .into_result()
                        .map(|()| responses);
                }
                responses.push(message);
            }
        }
    }

    /// Dumps a whole table, and starts over if concurrent changes interrupt the dump.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Interrupted`] when every attempt was interrupted; else as
    /// [`NetlinkSocket::request`].
    pub fn dump(&mut self, request: &NetlinkRequest) -> Result<Vec<NetlinkMessage>, NetlinkError> {
        self.dump_observed(request, &mut || {})
    }

    /// Like [`NetlinkSocket::dump`], but calls the `between` callback after each received datagram.
    pub(crate) fn dump_observed(
        &mut self,
        request: &NetlinkRequest,
        between: &mut dyn FnMut(),
    ) -> Result<Vec<NetlinkMessage>, NetlinkError> {
        for _ in 0..DUMP_ATTEMPTS {
            if let Some(responses) = self.dump_once(request, between)? {
                return Ok(responses);
            }
        }
        Err(NetlinkError::Interrupted {
            attempts: DUMP_ATTEMPTS,
        })
    }

    /// Makes one attempt at a dump. Returns `None` if a concurrent change interrupted it.
    fn dump_once(
        &mut self,
        request: &NetlinkRequest,
        between: &mut dyn FnMut(),
    ) -> Result<Option<Vec<NetlinkMessage>>, NetlinkError> {
        let sequence = self.send(request, DUMP)?;
        let mut responses = Vec::new();
        let mut is_interrupted = false;
        loop {
            for message in self.receive_responses(sequence)? {
                is_interrupted |= message.flags & NETLINK_FLAG_DUMP_INTERRUPTED != 0;
                if message.kind == MESSAGE_TYPE_ERROR || message.kind == KIND_DONE {
                    let AckStatus { errno, message } = decode_ack_status(&message)?;
                    // nf_tables ends a dump with EINTR if the ruleset generation has changed.
                    if is_interrupted || errno.0 == libc::EINTR {
                        return Ok(None);
                    }
                    return AckStatus { errno, message }
                        .into_result()
                        .map(|()| Some(responses));
                }
                responses.push(message);
            }
            between();
        }
    }

    /// Sends framed messages in one datagram; see [`NetlinkRequest::write`] and
    /// [`NetlinkSocket::reserve_sequences`].
    ///
    /// # Errors
    /// Returns [`NetlinkError::System`], e.g. `EMSGSIZE` when the send buffer is too small.
    pub fn send_batch(&mut self, batch: &[u8]) -> Result<(), NetlinkError> {
        let kernel = NetlinkAddr::new(KERNEL_PORT, 0);
        retry_on_eintr(|| sendto(self.fd.as_raw_fd(), batch, &kernel, MsgFlags::empty()))
            .map(drop)
            .map_err(NetlinkError::system("sendto"))
    }

    /// Collects the replies to a sent batch: the requested acknowledgements and all errors. It does
    /// not block, because the kernel processes a batch during the send.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Overrun`] if replies were lost. The outcome of the batch is then
    /// unknown.
    pub fn receive_replies(
        &mut self,
        sequences: RangeInclusive<u32>,
    ) -> Result<Vec<BatchMessageAck>, NetlinkError> {
        let mut replies = Vec::new();
        loop {
            let received = match self.receive_datagram(MsgFlags::MSG_DONTWAIT) {
                Err(NetlinkError::TimedOut) => return Ok(replies),
                outcome => outcome?,
            };
            for message in received {
                let is_ours = message.port == self.port && sequences.contains(&message.sequence);
                if !is_ours || message.kind != MESSAGE_TYPE_ERROR {
                    continue;
                }
                replies.push(BatchMessageAck {
                    sequence: message.sequence,
                    status: decode_ack_status(&message)?,
                });
            }
        }
    }

    /// Sets the socket's buffer sizes in bytes, exceeding the system limit if privileges allow.
    ///
    /// # Errors
    /// Returns [`NetlinkError::System`].
    pub fn set_buffers(
        &self,
        send: Option<usize>,
        receive: Option<usize>,
    ) -> Result<(), NetlinkError> {
        if let Some(size) = send {
            setsockopt(self, SndBufForce, &size)
                .or_else(|_| setsockopt(self, SndBuf, &size))
                .map_err(NetlinkError::system("setsockopt buffer size"))?;
        }
        if let Some(size) = receive {
            setsockopt(self, RcvBufForce, &size)
                .or_else(|_| setsockopt(self, RcvBuf, &size))
                .map_err(NetlinkError::system("setsockopt buffer size"))?;
        }
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn limit_buffer(&mut self, first: usize, largest: usize) {
        self.buffer = vec![0; first];
        self.buffer_limit = largest;
    }

    fn send(&mut self, request: &NetlinkRequest, flags: u16) -> Result<u32, NetlinkError> {
        let sequence = *self.reserve_sequences(1).start();
        let mut bytes = Vec::with_capacity(request.payload.len() + 32);
        let request = NetlinkRequest {
            flags: request.flags | flags,
            ..request.clone()
        };
        request.write(&mut bytes, sequence, self.port);
        self.send_batch(&bytes)?;
        Ok(sequence)
    }

    /// Receives one datagram and returns its messages with this sequence number. Late responses to
    /// earlier requests are discarded.
    fn receive_responses(&mut self, sequence: u32) -> Result<Vec<NetlinkMessage>, NetlinkError> {
        let port = self.port;
        let mut received = self.receive_datagram(MsgFlags::empty())?;
        received.retain(|message| message.port == port && message.sequence == sequence);
        Ok(received)
    }

    /// Receives the next datagram. It peeks at the length first and grows the buffer to fit.
    pub(super) fn receive_datagram(
        &mut self,
        flags: MsgFlags,
    ) -> Result<Vec<NetlinkMessage>, NetlinkError> {
        let (length, _) = receive(&self.fd, &mut [], flags | MsgFlags::MSG_PEEK)?;
        if length > self.buffer.len() && self.buffer.len() < self.buffer_limit {
            self.buffer.resize(length.min(self.buffer_limit), 0);
        }
        let (length, sender_port) = receive(&self.fd, &mut self.buffer, flags)?;
        let Some(datagram) = self.buffer.get(..length) else {
            let limit = self.buffer.len();
            return Err(NetlinkError::Truncated { length, limit });
        };
        if sender_port != Some(KERNEL_PORT) {
            return Ok(Vec::new());
        }
        split_messages(datagram).collect()
    }
}

/// Returns a datagram's full length, which may exceed that of the buffer, and its sender's port.
fn receive(
    fd: &OwnedFd,
    buffer: &mut [u8],
    flags: MsgFlags,
) -> Result<(usize, Option<u32>), NetlinkError> {
    let mut buffers = [IoSliceMut::new(buffer)];
    let flags = flags | MsgFlags::MSG_TRUNC;
    retry_on_eintr(|| {
        let received = recvmsg::<NetlinkAddr>(fd.as_raw_fd(), &mut buffers, None, flags)?;
        Ok((received.bytes, received.address.map(|sender| sender.pid())))
    })
    .map_err(receive_error)
}

fn receive_error(source: Errno) -> NetlinkError {
    match source {
        Errno(libc::EAGAIN) => NetlinkError::TimedOut,
        Errno(libc::ENOBUFS) => NetlinkError::Overrun,
        _ => NetlinkError::System {
            operation: "recvmsg",
            source,
        },
    }
}
