//! Sends many netlink requests per system call and matches the kernel's errors to them.

use super::message::ACK;
use super::{NetlinkError, NetlinkRequest, NetlinkSocket};

/// The maximum number of netlink requests per datagram. Even if all fail, their error replies (up
/// to 1.3 KiB each) fit into the default receive buffer of 208 KiB.
const REQUESTS_PER_SEND: usize = 128;

impl NetlinkSocket {
    /// Sends requests in order and returns one result each. A failure does not stop later requests.
    ///
    /// The kernel processes all requests of a datagram before the send returns. Only the last one
    /// requests an acknowledgement, because errors are reported regardless.
    ///
    /// # Errors
    /// If a send or receive fails, the outcome of the requests from that datagram on is unknown.
    pub fn request_all(
        &mut self,
        requests: impl IntoIterator<Item = Result<NetlinkRequest, NetlinkError>>,
    ) -> Result<Vec<Result<(), NetlinkError>>, NetlinkError> {
        let mut requests = requests.into_iter();
        let mut results = Vec::new();
        loop {
            let chunk = requests.by_ref().take(REQUESTS_PER_SEND);
            let mut chunk = chunk.collect::<Result<Vec<NetlinkRequest>, _>>()?;
            let Some(last) = chunk.last_mut() else {
                return Ok(results);
            };
            last.flags |= ACK;
            self.send_all(&chunk, &mut results)?;
        }
    }

    fn send_all(
        &mut self,
        requests: &[NetlinkRequest],
        results: &mut Vec<Result<(), NetlinkError>>,
    ) -> Result<(), NetlinkError> {
        let count = u32::try_from(requests.len()).unwrap_or(u32::MAX);
        let sequences = self.reserve_sequences(count);
        let mut bytes = Vec::new();
        for (sequence, request) in sequences.clone().zip(requests) {
            request.write(&mut bytes, sequence, self.port());
        }
        self.send_batch(&bytes)?;
        let replies = self.receive_replies(sequences.clone())?;
        if replies.last().map(|reply| reply.sequence) != Some(*sequences.end()) {
            return Err(NetlinkError::TimedOut);
        }
        let mut replies = replies.into_iter().peekable();
        results.extend(sequences.map(|sequence| {
            let reply = replies.next_if(|reply| reply.sequence == sequence);
            reply.map_or(Ok(()), |reply| reply.status.into_result())
        }));
        Ok(())
    }
}
