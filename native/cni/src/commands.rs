//! Implements the CNI commands: ADD, DEL, CHECK, GC, STATUS and VERSION. The daemon allocates and
//! releases addresses, and this process makes the corresponding changes to links.
//!
//! **Source:** CNI specification 1.1.0, section 2 "CNI operations"

use std::time::Duration;

use navstar_kernel::netlink::NetlinkSocket;
use serde_json::{Value, json};

use crate::call::{CniInvocation, derive_host_veth_name};
use crate::container::{self, VethPair};
use crate::daemon::{
    DaemonRequestError, DaemonResponse, InterfaceConfig, ReleasedInterface, send_daemon_request,
};
use crate::failure::{
    CNI_ERR_INVALID_ENVIRONMENT, CNI_ERR_IO_FAILURE, CNI_ERR_NOT_AVAILABLE, CNI_ERR_TRY_AGAIN,
    CniError,
};
use crate::queue;
use crate::retry::{CNI_COMMAND_RETRY_TIMEOUT, retry_on_transient_error};

#[cfg(test)]
mod tests;

/// The CNI versions that the daemon supports. Keep in sync with `src/cni/request.ts`.
const VERSIONS: [&str; 7] = [
    "0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0",
];

/// How long the CNI commands STATUS and DEL wait for the daemon's response. The timeout is short so
/// that they do not block the container runtime. A DEL that times out is saved on disk for the
/// daemon to process later.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A function that prints one line of output for the container runtime.
type Print = fn(&str) -> std::io::Result<()>;

/// Executes the command in `CNI_COMMAND`.
///
/// # Errors
/// Returns the CNI error to report to the runtime.
pub fn run_cni_command(call: &CniInvocation, print: Print) -> Result<(), CniError> {
    match call.required("CNI_COMMAND")? {
        "VERSION" => print_json(print, &versions(call)),
        "ADD" => add(call, print),
        "DEL" => delete(call, &mut container::open_rtnetlink_socket()?),
        "CHECK" => check(call),
        "GC" => collect_garbage(call),
        "STATUS" => call_daemon(call, "STATUS", CNI_ERR_NOT_AVAILABLE, SHORT_TIMEOUT).map(drop),
        other => {
            let message = format!("CNI_COMMAND {other} is unknown");
            Err(CniError::new(CNI_ERR_INVALID_ENVIRONMENT, message, ""))
        }
    }
}

/// The payload of a successful response from the daemon.
struct Done {
    result: Option<Value>,
    wiring: Option<InterfaceConfig>,
    released: Vec<ReleasedInterface>,
}

fn call_daemon(
    call: &CniInvocation,
    command: &str,
    no_response_code: u32,
    timeout: Duration,
) -> Result<Done, CniError> {
    let response = send_daemon_request(call, command, timeout).map_err(
        |DaemonRequestError { error, was_sent }| {
            let socket = call.socket();
            let details = format!(
                "{}: {error}; start navstar agent on this host",
                socket.display()
            );
            let message = "the navstar daemon is not responding";
            CniError {
                may_have_executed: was_sent,
                ..CniError::new(no_response_code, message, details)
            }
        },
    )?;
    match response {
        DaemonResponse::Failed { error } => Err(error),
        DaemonResponse::Done {
            result,
            wiring,
            released,
        } => Ok(Done {
            result,
            wiring,
            released,
        }),
    }
}

/// Handles CNI ADD: attaches the container to the network. On failure, deletes the veth pair and
/// releases the allocated addresses.
fn add(call: &CniInvocation, print: Print) -> Result<(), CniError> {
    let host_name = call.host_interface()?;
    let attachment = parse_attachment(call, &host_name)?;
    let mut host = container::open_rtnetlink_socket()?;
    let mut needs_rollback = false;
    let added = retry_on_transient_error(CNI_COMMAND_RETRY_TIMEOUT, |timeout| {
        let outcome = call_daemon(call, "ADD", CNI_ERR_TRY_AGAIN, timeout);
        needs_rollback |= outcome
            .as_ref()
            .err()
            .is_none_or(|failure| failure.may_have_executed);
        let done = outcome?;
        if let Some(wiring) = &done.wiring {
            container::attach_container(&mut host, &attachment, wiring)?;
        }
        Ok(done.result.unwrap_or(Value::Null))
    });
    let printed = added.and_then(|result| print_json(print, &result));
    if printed.is_err() && needs_rollback {
        // Roll back the failed ADD. An error during the rollback is ignored, because the container
        // runtime also sends DEL after a failed ADD.
        let _ = delete(call, &mut host);
    }
    printed
}

/// Handles CNI DEL. It deletes the container's veth pair before it releases the IP addresses, so
/// that an address is never reassigned while in use. If the daemon is down, the request to release
/// the addresses is queued on disk.
fn delete(call: &CniInvocation, host: &mut NetlinkSocket) -> Result<(), CniError> {
    let host_name = call.host_interface()?;
    container::remove_container_veth(host, &host_name)?;
    match call_daemon(call, "DEL", CNI_ERR_TRY_AGAIN, SHORT_TIMEOUT) {
        Err(failure) if failure.code == CNI_ERR_TRY_AGAIN => {
            queue::enqueue_del_request(call, &host_name).map_err(|error| {
                let details = format!("{}: {error}; {}", call.queue().display(), failure.details);
                CniError::new(
                    CNI_ERR_TRY_AGAIN,
                    "failed to release the addresses or to queue the release",
                    details,
                )
            })
        }
        outcome => outcome.map(drop),
    }
}

fn check(call: &CniInvocation) -> Result<(), CniError> {
    let host_name = call.host_interface()?;
    let attachment = parse_attachment(call, &host_name)?;
    let mut host = container::open_rtnetlink_socket()?;
    // Retry transient failures, because a container runtime may treat any failed CHECK as a broken
    // container.
    let done = retry_on_transient_error(CNI_COMMAND_RETRY_TIMEOUT, |timeout| {
        call_daemon(call, "CHECK", CNI_ERR_TRY_AGAIN, timeout)
    })?;
    let verified = done
        .wiring
        .map(|wiring| container::verify_container_interface(&mut host, &attachment, &wiring));
    verified.unwrap_or(Ok(()))
}

fn collect_garbage(call: &CniInvocation) -> Result<(), CniError> {
    let done = call_daemon(call, "GC", CNI_ERR_TRY_AGAIN, CNI_COMMAND_RETRY_TIMEOUT)?;
    let mut host = container::open_rtnetlink_socket()?;
    let removals = done.released.iter().map(|released| {
        let name = derive_host_veth_name(&released.container_id, &released.interface_name);
        container::remove_container_veth(&mut host, &name)
    });
    // Try to delete the veth pair of every container interface whose addresses the daemon has
    // released. Report the first failure.
    removals.fold(Ok(()), Result::and)
}

fn parse_attachment<'a>(
    call: &'a CniInvocation,
    host_name: &'a str,
) -> Result<VethPair<'a>, CniError> {
    Ok(VethPair {
        host_name,
        name: call.required("CNI_IFNAME")?,
        namespace: call.namespace()?,
    })
}

fn versions(call: &CniInvocation) -> Value {
    let own = call.cni_version().unwrap_or_else(|| "1.1.0".to_owned());
    json!({ "cniVersion": own, "supportedVersions": VERSIONS })
}

fn print_json(print: Print, value: &Value) -> Result<(), CniError> {
    print(&value.to_string()).map_err(|error| {
        CniError::new(
            CNI_ERR_IO_FAILURE,
            "cannot write the result",
            error.to_string(),
        )
    })
}
