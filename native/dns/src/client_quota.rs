//! Limits each client's share of a resource, such as forwarded queries or TCP connections. A client
//! may take a slot only while it holds fewer slots than are free.
//!
//! For example, with 300 slots, one flooding client gets at most 150, and two get about 100 each.
//! The remaining slots stay free for well-behaved clients.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv4Addr};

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
        // Any local user can send from every address in 127.0.0.0/8, so these count as one client.
        let client = if client.to_canonical().is_loopback() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            client
        };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_all_loopback_addresses_as_one_client() {
        let quota = PerClientQuota::new(8);
        let permits: Vec<_> = (1..=8)
            .filter_map(|host| quota.acquire(Ipv4Addr::new(127, 0, 0, host).into()))
            .collect();
        assert_eq!(permits.len(), 4);
        assert!(quota.acquire(Ipv4Addr::new(9, 0, 0, 2).into()).is_some());
    }

    #[test]
    fn a_client_gets_half_of_the_free_slots_and_returns_them() {
        let quota = PerClientQuota::new(8);
        let flood = |host| -> Vec<_> {
            let client = Ipv4Addr::new(9, 0, 0, host).into();
            (0..8).filter_map(|_| quota.acquire(client)).collect()
        };
        let mut first = flood(1);
        assert_eq!([first.len(), flood(2).len()], [4, 2]);
        first.truncate(2);
        assert_eq!(flood(1).len(), 2);
        first.clear();
        assert_eq!(flood(1).len(), 4);
    }
}
