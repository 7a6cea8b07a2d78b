//! Runs the host's `nft`. The process inherits the network namespace of the calling thread.

use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use thiserror::Error;

use super::port_offset::set_port_offsets;
use super::table::{ObservedTable, read_table};
use crate::namespace::NetlinkSockets;
use crate::netlink::NetlinkError;
use crate::watch::TableMonitor;

/// The notifications of a process can still be queued while the next ones run.
const REMEMBERED_PROCESSES: usize = 4;

/// A script that was not loaded, or whose result is unknown.
#[derive(Debug, Error)]
pub enum LoadError {
    /// `nft` is not installed, or could not be started.
    #[error("cannot run nft")]
    Process(#[from] io::Error),
    /// `nft` or the kernel rejected the script, so nothing has changed. Holds the diagnostics.
    #[error("{0}")]
    Rejected(String),
    /// The table could not be read, or another program changed it at the same time.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

/// The `nft` processes that a namespace handle has started last. Their changes are its own.
#[derive(Debug, Clone, Default)]
pub struct NftProcesses(Arc<Mutex<Vec<u32>>>);

impl NftProcesses {
    /// True if one of them has this netlink port, which is the ID of its process (netlink(7)).
    #[must_use]
    pub fn has_port(&self, port: u32) -> bool {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.contains(&port)
    }

    fn add(&self, pid: u32) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(0, pid);
        all.truncate(REMEMBERED_PROCESSES);
    }
}

/// Loads a script in one transaction, and returns `table` as the script has left it.
///
/// # Errors
/// Returns [`LoadError`].
pub fn load_script(
    sockets: &mut NetlinkSockets,
    table: &str,
    script: &str,
) -> Result<ObservedTable, LoadError> {
    let monitor = TableMonitor::start(sockets)?;
    run(&sockets.nft_processes, &[], script)?;
    set_port_offsets(sockets.netfilter()?, table)?;
    read_table(sockets.netfilter()?, table)?
        .filter(|_| monitor.count_transactions(table) <= 1)
        .ok_or(NetlinkError::Interrupted { attempts: 1 }.into())
}

/// Lets `nft` and the kernel validate a script without committing it.
///
/// # Errors
/// Returns [`LoadError`].
pub fn check_script(script: &str) -> Result<(), LoadError> {
    run(&NftProcesses::default(), &["--check"], script)
}

fn run(processes: &NftProcesses, options: &[&str], script: &str) -> Result<(), LoadError> {
    let mut child = Command::new("nft")
        .args(options)
        .args(["--file", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    processes.add(child.id());
    if let Some(mut stdin) = child.stdin.take() {
        // If `nft` exits early, its diagnostics say more than EPIPE.
        let _ = stdin.write_all(script.as_bytes());
    }
    let output = child.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    // Each error has a line with the message, and one that quotes the script.
    let first: Vec<_> = errors.lines().take(2).map(str::trim).collect();
    let message = format!("nft failed ({}): {}", output.status, first.join(": "));
    Err(LoadError::Rejected(message))
}
