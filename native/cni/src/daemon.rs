//! The client for the daemon's CNI socket. Each connection carries one JSON line in each direction,
//! so the field and variant names of the serialized types are part of the protocol.

use std::io::{BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::call::CniInvocation;
use crate::failure::CniError;

/// The version of the protocol between this plugin and the daemon. A daemon with a different
/// version responds with an error.
const PROTOCOL: u32 = 1;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Request<'a> {
    protocol: u32,
    /// The container runtime's `CNI_*` environment variables. The daemon takes the command from the
    /// request's `verb` field, not from `CNI_COMMAND`.
    environment: &'a std::collections::BTreeMap<String, String>,
    verb: &'a str,
    configuration: &'a str,
    host_interface: Option<String>,
}

/// The daemon's response to a request.
#[derive(Debug, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub enum DaemonResponse {
    /// The daemon has completed its part of the CNI command, such as allocating addresses. Creating
    /// or deleting the container's veth pair is left to the plugin.
    #[serde(rename_all = "camelCase")]
    Done {
        /// The CNI result to print for the runtime.
        result: Option<Value>,
        /// The bridge, MAC address and IP addresses of the container's interface. CNI ADD applies
        /// them, and CNI CHECK verifies them.
        wiring: Option<InterfaceConfig>,
        /// The container interfaces whose IP addresses the daemon released. The plugin must delete
        /// their veth pairs.
        #[serde(default)]
        released: Vec<ReleasedInterface>,
    },
    /// The daemon rejected the request and changed nothing.
    Failed {
        /// The CNI error to report to the runtime.
        error: CniError,
    },
}

/// The desired configuration of a container's interface.
#[derive(Debug, Clone, Deserialize)]
pub struct InterfaceConfig {
    /// The bridge of the container's network, such as `m-dcos`.
    pub bridge: String,
    /// The MAC address of the container's interface, such as `70:b3:d5:00:00:05`.
    pub mac: String,
    /// The IP addresses of the container's interface, at most one per address family.
    pub addresses: Vec<AddressConfig>,
}

/// An IP address of a container, with its gateway.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AddressConfig {
    /// The container's address, such as `9.0.1.5`.
    pub address: IpAddr,
    /// The prefix length of the on-link subnet.
    pub prefix_length: u8,
    /// The next hop of the default route.
    pub gateway: IpAddr,
}

/// A container interface whose IP addresses the daemon has released.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReleasedInterface {
    /// The container's ID, from `CNI_CONTAINERID`.
    pub container_id: String,
    /// The interface name inside the container, from `CNI_IFNAME`.
    pub interface_name: String,
}

/// Encodes a CNI command as a JSON request to the daemon. The same JSON is saved on disk when a DEL
/// cannot be delivered.
pub fn encode_daemon_request(call: &CniInvocation, command: &str) -> String {
    let request = Request {
        protocol: PROTOCOL,
        environment: &call.environment,
        verb: command,
        configuration: &call.configuration,
        host_interface: call.host_interface().ok(),
    };
    serde_json::to_string(&request).unwrap_or_default()
}

/// A request that got no valid response from the daemon.
#[derive(Debug)]
pub struct DaemonRequestError {
    /// The connection, I/O or decoding error.
    pub error: std::io::Error,
    /// True if the connection was established, so the daemon may have executed the request.
    pub was_sent: bool,
}

/// Sends a request and waits for the response. `timeout` applies to each read and write.
///
/// # Errors
/// Fails if the daemon is unreachable, times out or sends an invalid response.
pub fn send_daemon_request(
    call: &CniInvocation,
    command: &str,
    timeout: Duration,
) -> Result<DaemonResponse, DaemonRequestError> {
    let no_response = |was_sent| move |error| DaemonRequestError { error, was_sent };
    let stream = UnixStream::connect(call.socket()).map_err(no_response(false))?;
    let timeout = timeout.max(Duration::from_millis(1)); // A zero socket timeout is invalid.
    exchange(stream, &encode_daemon_request(call, command), timeout).map_err(no_response(true))
}

fn exchange(
    mut stream: UnixStream,
    request: &str,
    timeout: Duration,
) -> std::io::Result<DaemonResponse> {
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.write_all(format!("{request}\n").as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    serde_json::from_str(&line).map_err(std::io::Error::other)
}
