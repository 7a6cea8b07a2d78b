//! Messages to systemd: Node has no unix datagram sockets.

use napi::Result;
use napi_derive::napi;
use sd_notify::{NotifyState, notify};

/// Sends one assignment, e.g. `READY=1`; does nothing without `NOTIFY_SOCKET`.
#[napi(catch_unwind)]
#[cfg_attr(test, allow(dead_code, reason = "only Node calls it"))]
pub fn notify_systemd(assignment: String) -> Result<()> {
    Ok(notify(&[NotifyState::Custom(&assignment)])?)
}
