//! Reads and writes the network sysctls below `/proc/sys/net`.
//!
//! The kernel exposes the sysctls of the calling thread's network namespace, so these functions
//! must run on a thread inside the intended namespace.
//!
//! **Source:** `net/sysctl_net.c`

use std::fs::File;
use std::io::{BufRead, BufReader, Error, ErrorKind};
use std::path::PathBuf;

use thiserror::Error;

use crate::errno::Errno;

/// Enough for the longest possible list of reserved ports.
const MAX_VALUE_BYTES: usize = 256 * 1024;

/// A failed sysctl read or write.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SysctlError {
    /// The name is not a plain relative path below `/proc/sys/net`.
    #[error("{name} is not a valid network sysctl name")]
    Name {
        /// The rejected name.
        name: String,
    },
    /// The kernel rejected the read or write.
    #[error("{operation} of net/{name} failed")]
    System {
        /// The failed operation: `read` or `write`.
        operation: &'static str,
        /// The sysctl's name, e.g. `ipv4/vs/conntrack`.
        name: String,
        /// The kernel's errno.
        #[source]
        source: Errno,
    },
}

/// Reads a sysctl such as `ipv4/vs/conntrack`, without the trailing newline. Returns `None` if this
/// kernel does not have it.
///
/// # Errors
/// Returns [`SysctlError`].
pub fn read(name: &str) -> Result<Option<String>, SysctlError> {
    // The kernel ends a numeric sysctl after the first read, so that read must have room for all of it.
    let read_once = |file| {
        let mut reader = BufReader::with_capacity(MAX_VALUE_BYTES, file);
        Ok(String::from_utf8_lossy(reader.fill_buf()?)
            .trim_end()
            .to_owned())
    };
    match File::open(to_path(name)?).and_then(read_once) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failure("read", name, &error)),
    }
}

/// Writes a sysctl such as `ipv4/vs/conntrack`.
///
/// # Errors
/// Returns [`SysctlError`].
pub fn write_sysctl_value(name: &str, value: &str) -> Result<(), SysctlError> {
    std::fs::write(to_path(name)?, value).map_err(|error| failure("write", name, &error))
}

fn to_path(name: &str) -> Result<PathBuf, SysctlError> {
    let is_plain = |part: &str| !part.is_empty() && part != "." && part != "..";
    if name.split('/').all(is_plain) && !name.contains('\0') {
        return Ok(PathBuf::from("/proc/sys/net").join(name));
    }
    Err(SysctlError::Name {
        name: name.to_owned(),
    })
}

fn failure(operation: &'static str, name: &str, error: &Error) -> SysctlError {
    SysctlError::System {
        operation,
        name: name.to_owned(),
        source: Errno(error.raw_os_error().unwrap_or(libc::EIO)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fresh_namespace::in_test_namespace;
    use crate::namespace::NamespaceThread;

    #[test]
    fn reads_and_writes_sysctls_in_its_own_namespace() {
        in_test_namespace("reads_and_writes_sysctls_in_its_own_namespace", || {
            let name = "ipv4/ip_default_ttl";
            write_sysctl_value(name, "77").expect("write");
            assert_eq!(read(name), Ok(Some("77".to_owned())));
            let inherited = NamespaceThread::open(None).expect("open");
            assert!(
                inherited
                    .post(move |_| assert_eq!(read(name), Ok(Some("77".to_owned()))))
                    .is_ok()
            );
            inherited.close();
        });
    }

    #[test]
    fn reports_a_missing_sysctl() {
        assert_eq!(read("ipv4/no-such-setting"), Ok(None));
        assert!(matches!(
            write_sysctl_value("ipv4/no-such-setting", "1"),
            Err(SysctlError::System {
                operation: "write",
                ..
            })
        ));
    }

    #[test]
    fn rejects_names_outside_proc_sys_net() {
        for name in ["../kernel/panic", "/etc/passwd", "ipv4//x", ""] {
            assert!(
                matches!(read(name), Err(SysctlError::Name { .. })),
                "{name}"
            );
        }
    }
}
