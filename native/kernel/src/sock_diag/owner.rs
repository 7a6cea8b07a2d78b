//! Finds the process that owns a socket and reconnects the socket on its behalf.
//!
//! A connected UDP socket sends to one address until `connect()` is called again. Its owner may
//! never do that, so navstar calls it on a duplicate of the owner's descriptor.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::net::SocketAddr;
use std::os::fd::AsFd;

use socket2::SockRef;

use super::codec::ConnectedSocket;
use crate::connection::Endpoint;
use crate::sys;

/// Locates a socket in the process that owns it: the process id and the file descriptor number.
pub type SocketOwner = (i32, i32);

/// Finds the owners of the sockets with these inodes. Skips processes that have exited or whose
/// descriptors we may not read.
pub fn find_owners(inodes: &HashSet<u32>, processes: &[i32]) -> HashMap<u32, SocketOwner> {
    let mut owners = HashMap::new();
    for &process in processes {
        if owners.len() == inodes.len() {
            break;
        }
        let Ok(descriptors) = fs::read_dir(format!("/proc/{process}/fd")) else {
            continue;
        };
        for entry in descriptors.flatten() {
            let inode = fs::read_link(entry.path()).ok().and_then(|target| {
                let inode = target
                    .to_str()?
                    .strip_prefix("socket:[")?
                    .strip_suffix(']')?;
                inode.parse().ok()
            });
            let descriptor = entry
                .file_name()
                .to_str()
                .and_then(|name| name.parse().ok());
            if let Some((inode, descriptor)) = inode.zip(descriptor)
                && inodes.contains(&inode)
            {
                owners.insert(inode, (process, descriptor));
            }
        }
    }
    owners
}

/// Connects the socket to `to`. Returns false if the owner has closed it, access is denied or the
/// new address is unreachable. The socket then stays connected to its previous peer.
pub fn reconnect_other_process_socket(
    socket: &ConnectedSocket,
    (process, descriptor): SocketOwner,
    to: Endpoint,
) -> bool {
    let Ok(duplicate) = sys::duplicate_foreign_fd(process, descriptor) else {
        return false;
    };
    let fd = duplicate.as_fd();
    let connect = |Endpoint { address, port }| {
        sys::reconnect_socket(fd, socket.family, SocketAddr::new(address, port)).is_ok()
    };
    if SockRef::from(&fd).cookie().ok() != Some(socket.cookie) {
        return false;
    }
    let is_done = connect(to);
    if !is_done {
        connect(socket.peer);
    }
    is_done
}
