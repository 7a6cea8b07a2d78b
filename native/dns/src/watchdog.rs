//! Feeds the systemd watchdog for as long as the server responds to a query on its own socket.
//!
//! **Source:** `sd_notify(3)` (READY, WATCHDOG)

use std::net::SocketAddr;

use sd_notify::{NotifyState, notify, watchdog_enabled};
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

use crate::address::wildcard_bind_address_for;
use crate::listeners::{DnsListeners, ListenerState};
use crate::query::{DNS_HEADER_BYTES, flag};

/// Reports readiness to systemd, then notifies its watchdog each time the server answers a test
/// query. Returns at once if no watchdog is enabled.
pub async fn feed_systemd_watchdog(listeners: &DnsListeners) {
    let _ = notify(&[NotifyState::Ready]);
    let Some(interval) = watchdog_enabled() else {
        return;
    };
    loop {
        sleep(interval / 3).await;
        let bound = listeners
            .states()
            .into_iter()
            .find_map(|(_, state)| match state {
                ListenerState::Listening(address) => Some(address),
                _ => None,
            });
        // Test the server with a query. If it is not listening on any address, skip the test and
        // tell systemd that it is healthy. The configured addresses may be missing from the host,
        // and a restart would not fix that.
        let is_answering = match bound {
            Some(address) => timeout(interval / 3, probe(address))
                .await
                .is_ok_and(|result| result.is_ok()),
            None => true,
        };
        if is_answering {
            let _ = notify(&[NotifyState::Watchdog]);
        }
    }
}

/// Sends a query for the root name and waits for any response. The socket is not connected, because
/// the daemon's nftables table may change the response's source port to 53.
async fn probe(address: SocketAddr) -> std::io::Result<()> {
    let socket = UdpSocket::bind(wildcard_bind_address_for(address)).await?;
    let mut query = [0; DNS_HEADER_BYTES + 5];
    query[2..4].copy_from_slice(&flag::RD.to_be_bytes());
    query[5] = 1;
    query[DNS_HEADER_BYTES + 2] = 1;
    query[DNS_HEADER_BYTES + 4] = 255; // Class ANY is refused locally, so no upstream is queried.
    socket.send_to(&query, address).await?;
    socket.recv(&mut [0; DNS_HEADER_BYTES]).await?;
    Ok(())
}
