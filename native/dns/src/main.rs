//! `navstar-dns --directory DIR` runs the DNS server. DIR holds the control socket `dns.sock`, the
//! saved configuration `dns.journal`, and the lock files.
//!
//! The server parses packets from every container, so it drops all capabilities except
//! `CAP_NET_BIND_SERVICE` before it reads any input.
#![forbid(unsafe_code)]

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use navstar_dns::listeners::DnsListeners;
use navstar_dns::server::DnsServer;
use navstar_dns::socket_handoff::{
    InheritedSockets, RestartSocketHandoff, STANDBY_PROCESS_FLAG, SpareUdpSockets,
    wait_for_parent_exit,
};
use navstar_dns::{control, log, watchdog};
use navstar_kernel::sys::{CAP_NET_BIND_SERVICE, drop_capabilities_except};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

/// How long shutdown waits for forwarded queries that are still in flight.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the standby process waits before it replaces a DNS server that has died. The delay
/// gives `pkill -9` time to kill the standby too. Without it, the standby could first start another
/// standby, which would survive. DNS queries queue in the sockets during the delay.
const TAKEOVER_DELAY: Duration = Duration::from_millis(20);

fn main() -> ExitCode {
    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    let is_standby = arguments
        .first()
        .is_some_and(|first| first == STANDBY_PROCESS_FLAG);
    if is_standby {
        arguments.remove(0);
    }
    let [option, directory] = &arguments[..] else {
        return usage();
    };
    if option != "--directory" {
        return usage();
    }
    match serve(Path::new(directory), is_standby) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::warn(
                "failed to start DNS server",
                json!({ "directory": directory, "error": error.to_string() }),
            );
            ExitCode::FAILURE
        }
    }
}

fn usage() -> ExitCode {
    eprintln!("usage: navstar-dns --directory DIR");
    ExitCode::from(2)
}

/// Locks `dns.lock`, so that only one DNS server runs per directory. A standby process (a spare
/// that replaces a crashed server) blocks here until the running server exits.
///
/// The standby must become the next server, because it holds the listening sockets and no other
/// process could bind their addresses. It therefore locks `standby.lock` while it waits. A newly
/// started server fails if that file is locked.
#[expect(
    clippy::disallowed_methods,
    reason = "the process boundary accesses the OS directly"
)]
fn lock_directory(is_standby: bool) -> std::io::Result<File> {
    let standby_lock = File::create("standby.lock")?;
    let server_lock = File::create("dns.lock")?;
    if is_standby {
        standby_lock.lock_shared()?;
        wait_for_parent_exit();
        std::thread::sleep(TAKEOVER_DELAY);
        server_lock.lock()?;
    } else {
        standby_lock.try_lock()?;
        server_lock.try_lock()?;
    }
    Ok(server_lock)
}

/// Makes `directory` the working directory, so that its files stay reachable without the capability
/// to traverse the directories of other users. A standby lacks that capability from its start, but
/// has inherited the working directory.
fn enter_directory(directory: &Path, is_standby: bool) -> std::io::Result<()> {
    match std::env::set_current_dir(directory) {
        Err(error) if is_standby && error.kind() == ErrorKind::PermissionDenied => Ok(()),
        outcome => outcome,
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the process boundary accesses the OS directly"
)]
fn serve(directory: &Path, is_standby: bool) -> std::io::Result<()> {
    let directory = std::path::absolute(directory)?;
    enter_directory(&directory, is_standby)?;
    let spare_sockets = SpareUdpSockets::create();
    // Capabilities belong to a thread, so they must be dropped before any other thread starts.
    drop_capabilities_except(CAP_NET_BIND_SERVICE)
        .map_err(|errno| std::io::Error::from_raw_os_error(errno.0))?;
    let _lock = lock_directory(is_standby)?;
    let mut inherited =
        InheritedSockets::from_environment(&std::env::var("LISTEN_FDNAMES").unwrap_or_default());
    spare_sockets.adopt(&mut inherited);
    let handoff = if std::env::var_os("NOTIFY_SOCKET").is_some() {
        RestartSocketHandoff::Systemd
    } else {
        let program: PathBuf = std::env::current_exe()?;
        RestartSocketHandoff::standby(
            program,
            vec!["--directory".to_owned(), directory.display().to_string()],
            spare_sockets.clone(),
        )
    };
    // Every upstream query uses its own socket, so raise the descriptor limit.
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut signals = [
            signal(SignalKind::terminate())?,
            signal(SignalKind::interrupt())?,
        ];
        let control_socket = control::bind_control_socket(Path::new("dns.sock"))?;
        let listeners =
            DnsListeners::new(inherited, spare_sockets, handoff, runtime.handle().clone());
        let server = DnsServer::start("dns.journal".into(), listeners)?;
        // Signal readiness to the parent process, which waits for this line. A write error is
        // ignored, because it only means that the parent has exited.
        let _ = writeln!(std::io::stdout(), "ready");
        let watched = server.clone();
        tokio::spawn(async move { watchdog::feed_systemd_watchdog(&watched.listeners).await });
        let [terminated, interrupted] = &mut signals;
        tokio::select! {
            () = control::serve_control_socket(control_socket, server.clone()) => {}
            _ = terminated.recv() => {}
            _ = interrupted.recv() => {}
        }
        server.listeners.stop().await;
        let answered = async {
            while server.resolver.forwarder.status().open > 0 {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let _ = timeout(SHUTDOWN_TIMEOUT, answered).await;
        Ok(())
    })
}
