//! The error type of all netlink operations.

use thiserror::Error;

use crate::errno::Errno;

/// A failed netlink operation.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NetlinkError {
    /// This kernel has no such netlink family.
    #[error("netlink family {family} is not supported by this kernel")]
    NotSupported {
        /// The name of the unsupported netlink family, e.g. `netfilter`.
        family: &'static str,
        /// The kernel's errno, e.g. `EPROTONOSUPPORT`.
        #[source]
        source: Errno,
    },
    /// A system call failed.
    #[error("{operation} on a netlink socket failed")]
    System {
        /// The system call, e.g. `sendto`.
        operation: &'static str,
        /// The errno of the call.
        #[source]
        source: Errno,
    },
    /// The kernel rejected the request, which therefore changed nothing.
    #[error("the kernel refused the request{}", .message.as_deref().map(|text| format!(": {text}")).unwrap_or_default())]
    Refused {
        /// The kernel's errno.
        #[source]
        errno: Errno,
        /// The text of the extended ack, if the kernel sent one.
        message: Option<String>,
    },
    /// Messages were lost because the receive buffer was full (`ENOBUFS`).
    #[error("the receive buffer overflowed; messages were lost")]
    Overrun,
    /// A datagram exceeded the maximum size of the receive buffer.
    #[error("a datagram of {length} bytes does not fit into {limit} bytes")]
    Truncated {
        /// The datagram's length in bytes.
        length: usize,
        /// The buffer's size in bytes.
        limit: usize,
    },
    /// The dumped table changed during every attempt (`NLM_F_DUMP_INTR`).
    #[error("the dump was interrupted by changes {attempts} times")]
    Interrupted {
        /// The number of dumps attempted.
        attempts: u32,
    },
    /// The kernel did not respond in time. It may or may not have applied the request.
    #[error("timed out waiting for the kernel's response")]
    TimedOut,
    /// The kernel sent an object that the codec cannot decode. The whole dump fails, because the
    /// caller would mistake a partial table for the complete state.
    #[error("cannot read a {object} the kernel sent: {reason}")]
    Unreadable {
        /// The kind of object, e.g. `link`.
        object: &'static str,
        /// The reason why the kernel's message could not be decoded.
        reason: String,
    },
    /// A message or attribute is invalid.
    #[error("malformed {what}")]
    Malformed {
        /// The name of the message part or attribute that is malformed.
        what: &'static str,
    },
}

impl NetlinkError {
    /// Returns the errno that best describes this error, for callers that can report only an errno.
    #[must_use]
    pub fn errno(&self) -> Errno {
        match self {
            Self::NotSupported { source, .. } | Self::System { source, .. } => *source,
            Self::Refused { errno, .. } => *errno,
            Self::Overrun => Errno(libc::ENOBUFS),
            Self::Truncated { .. } => Errno(libc::EMSGSIZE),
            Self::Interrupted { .. } => Errno(libc::EINTR),
            Self::TimedOut => Errno(libc::ETIMEDOUT),
            Self::Unreadable { .. } | Self::Malformed { .. } => Errno(libc::EBADMSG),
        }
    }

    pub(crate) fn system<E: Into<Errno>>(operation: &'static str) -> impl FnOnce(E) -> Self {
        move |source| Self::System {
            operation,
            source: source.into(),
        }
    }
}
