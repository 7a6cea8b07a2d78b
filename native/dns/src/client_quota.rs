//! Limits each client's share of a resource, such as forwarded queries or TCP connections. A client
//! may take a slot only while it holds fewer slots than are free.
//!
//! For example, with 300 slots, one flooding client gets at most 150, and two get about 100 each.
//! The remaining slots stay free for well-behaved clients.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;

use parking_lot::Mutex;

/// Counts the slots that each client address holds.
pub struct PerClientQuota {
    open: Mutex<Usage>,
    capacity: usize,
}

#[derive(Default)]
struct Usage {
    by_client: HashMap<IpAddr, usize>,
    all: usize,
}

/// One slot, which counts against the client's quota until this value is dropped.
pub struct QuotaPermit<'a> {
    clients: &'a PerClientQuota,
    client: IpAddr,
}

impl PerClientQuota {
    pub fn new(capacity: usize) -> Self {
        Self {
            open: Mutex::default(),
            capacity,
        }
    }

    /// Takes a slot for `client`. Returns `None` if that client already holds its share.
    pub fn acquire(&self, client: IpAddr) -> Option<QuotaPermit<'_>> {
        let mut open = self.open.lock();
        let own = open.by_client.get(&client).copied().unwrap_or(0);
        if own >= self.capacity.saturating_sub(open.all) {
            return None;
        }
        open.by_client.insert(client, own + 1);
        open.all += 1;
        Some(QuotaPermit {
            clients: self,
            client,
        })
    }
}

impl Drop for QuotaPermit<'_> {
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
