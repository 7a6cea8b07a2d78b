//! The packet socket for ARP and neighbour discovery. Its calls never block.

use std::cell::RefCell;

use napi::bindgen_prelude::Uint8Array;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::neighbour_socket as kernel;

use crate::operation::AddonError;

/// Shows which machines on a link of this process's namespace use one IP address.
#[napi]
pub struct NeighbourSocket {
    socket: RefCell<Option<kernel::NeighbourSocket>>,
}

#[napi]
impl NeighbourSocket {
    /// Throws with code `INVALID_ARGUMENT`, or `SOCKET_SYSTEM` and an `errno`.
    #[napi(factory, catch_unwind)]
    pub fn open(env: &Env, link_index: i32, address: String) -> Result<Self> {
        let invalid = |_| AddonError::invalid(format!("{address} is not an IP address"));
        let socket = address.parse().map_err(invalid).and_then(|address| {
            kernel::NeighbourSocket::open(link_index, address)
                .map_err(|errno| AddonError::new("SOCKET_SYSTEM", Some(errno), &errno))
        });
        let socket = RefCell::new(Some(socket.map_err(|error| error.into_error(env))?));
        Ok(Self { socket })
    }

    /// Sends an Ethernet frame, or loses it if the link cannot send.
    #[napi(catch_unwind)]
    pub fn send(&self, frame: Uint8Array) {
        if let Some(socket) = self.socket.borrow().as_ref() {
            socket.send(&frame);
        }
    }

    /// Returns the MAC address of each machine that has claimed the address since the last call.
    #[napi(catch_unwind)]
    pub fn read_senders(&self) -> Vec<String> {
        let socket = self.socket.borrow();
        let senders = socket
            .iter()
            .flat_map(kernel::NeighbourSocket::read_senders);
        let format = |mac: [u8; 6]| mac.map(|byte| format!("{byte:02x}")).join(":");
        senders.map(format).collect()
    }

    /// Closes the socket. Idempotent.
    #[napi(catch_unwind)]
    pub fn close(&self) {
        drop(self.socket.take());
    }
}
