//! Limits each client's share of the DNS queries that this server forwards concurrently. A client
//! may start a query only while its own in-flight queries are fewer than the server's free slots.
//!
//! For example, with 300 slots, one flooding client gets at most 150, and two get about 100 each.
//! The remaining slots stay free for well-behaved clients.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;

use parking_lot::Mutex;

/// Counts the in-flight queries of each client address.
pub struct PerClientQueryLimiter {
    open: Mutex<Usage>,
    capacity: usize,
}

#[derive(Default)]
struct Usage {
    by_client: HashMap<IpAddr, usize>,
    all: usize,
}

/// Represents one in-flight forwarded query of a client. The query counts against the client's
/// quota until this value is dropped.
pub struct InflightQueryPermit<'a> {
    clients: &'a PerClientQueryLimiter,
    client: IpAddr,
}

impl PerClientQueryLimiter {
    pub fn new(capacity: usize) -> Self {
        Self {
            open: Mutex::default(),
            capacity,
        }
    }

    /// Counts a new forwarded query against the quota of `client`. Returns `None` if that client
    /// already has too many queries in flight.
    pub fn acquire(&self, client: IpAddr) -> Option<InflightQueryPermit<'_>> {
        let mut open = self.open.lock();
        let own = open.by_client.get(&client).copied().unwrap_or(0);
        if own >= self.capacity.saturating_sub(open.all) {
            return None;
        }
        open.by_client.insert(client, own + 1);
        open.all += 1;
        Some(InflightQueryPermit {
            clients: self,
            client,
        })
    }
}

impl Drop for InflightQueryPermit<'_> {
    fn drop(&mut self) {
        let mut open = self.clients.open.lock();
        open.all -= 1;
        if let Entry::Occupied(mut own) = open.by_client.entry(self.client) {
            *own.get_mut() -= 1;
            if *own.get() == 0 {
                own.remove();
            }
        }
    }
}
