//! The Unix socket through which the navstar daemon configures and inspects this DNS server.
//!
//! Requests and responses are single lines of JSON. The exception is the response to `read`: it
//! lists the configuration in several lines, and ends with a line that holds the configuration's
//! revision number.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use crate::entries::{DnsConfigEntry, parse_rtype};
use crate::journal::ConfigSource;
use crate::name::DomainName;
use crate::server::DnsServer;

/// The maximum number of configuration entries per JSON line, when the server sends its
/// configuration to the daemon.
const ENTRIES_PER_LINE: usize = 1000;

const MAX_REQUEST_BYTES: u64 = 256 << 20;

/// A `watch` request from the daemon blocks until the DNS configuration changes, but at most for
/// this long. Without a limit, the connection of a killed daemon could stay open forever.
const WATCH_TIMEOUT: Duration = Duration::from_mins(1);

/// A request that the navstar daemon sends to this DNS server. The variant and field names are part
/// of the JSON protocol.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Request {
    /// Returns the DNS server's whole configuration, and a revision number that increases with
    /// every change.
    Read,
    /// Changes items of the DNS server's configuration, such as zones and records. The response has
    /// one result per item: null on success, or an error message.
    Apply(Vec<DnsConfigEntry>),
    /// A long poll for configuration changes. The argument is the last revision number that the
    /// daemon has seen. The server responds with the current number as soon as it differs, or after
    /// [`WATCH_TIMEOUT`].
    Watch(u64),
    /// A long poll for failed lookups of these names. The response has the number of failures per
    /// name since the previous request, and is empty after [`WATCH_TIMEOUT`].
    WatchFailures(Vec<String>),
    /// Returns the state of each listen address and the query counters.
    Status,
    /// Resolves a DNS name for diagnostics, and returns the response and how it was obtained.
    Query {
        name: String,
        /// The record type as text, such as `A` or `TYPE65`.
        #[serde(rename = "type")]
        rtype: String,
    },
    /// Removes a name and all its subdomains from the forwarder's cache.
    Flush(String),
}

/// Binds the control socket with mode 0600, replacing the socket file of a previous server.
///
/// # Errors
/// Fails if the socket cannot be bound or its mode cannot be set.
pub fn bind_control_socket(path: &Path) -> std::io::Result<UnixListener> {
    let _ = std::fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    Ok(listener)
}

/// Accepts control connections forever, serving each in its own task.
pub async fn serve_control_socket(listener: UnixListener, server: Arc<DnsServer>) {
    loop {
        if let Ok((stream, _)) = listener.accept().await {
            let server = server.clone();
            tokio::spawn(async move { serve_connection(stream, &server).await });
        }
    }
}

async fn serve_connection(mut stream: UnixStream, server: &Arc<DnsServer>) -> std::io::Result<()> {
    let (reader, writer) = stream.split();
    let mut reader = BufReader::new(reader).take(0);
    let mut writer = BufWriter::new(writer);
    let mut line = Vec::new();
    loop {
        line.clear();
        reader.set_limit(MAX_REQUEST_BYTES);
        if reader.read_until(b'\n', &mut line).await? == 0 {
            return Ok(());
        }
        let response = answer(&line, server, &mut writer).await?;
        write_line(&mut writer, &response).await?;
        writer.flush().await?;
    }
}

fn error_response(message: &str) -> Value {
    json!({ "error": message })
}

async fn write_line(writer: &mut (impl AsyncWrite + Unpin), value: &Value) -> std::io::Result<()> {
    writer.write_all(format!("{value}\n").as_bytes()).await
}

/// Handles a request and returns the last line of its response. Earlier lines are written directly,
/// because the whole configuration of a large cluster takes hundreds of megabytes as JSON values.
async fn answer(
    line: &[u8],
    server: &Arc<DnsServer>,
    writer: &mut (impl AsyncWrite + Unpin),
) -> std::io::Result<Value> {
    Ok(match serde_json::from_slice(line) {
        Ok(Request::Read) => {
            // Read the revision number first and the configuration second. A concurrent change then
            // leaves the daemon with an old revision number, so it notices the change and reads
            // again. In the opposite order, it would miss the change.
            let revision = server.revision();
            let entries = server.entries();
            for chunk in entries.chunks(ENTRIES_PER_LINE) {
                write_line(writer, &json!({ "entries": chunk })).await?;
            }
            json!({ "revision": revision })
        }
        Ok(Request::Apply(changes)) => {
            let results = server.apply(changes);
            json!({ "results": results, "revision": server.revision() })
        }
        Ok(Request::Watch(known)) => {
            let _ = timeout(WATCH_TIMEOUT, server.wait_for_change(known)).await;
            json!({ "revision": server.revision() })
        }
        Ok(Request::WatchFailures(names)) => {
            let failed_lookups = &server.resolver.failed_lookups;
            json!({ "failures": failed_lookups.watch(&names, WATCH_TIMEOUT).await })
        }
        Ok(Request::Status) => server.status(),
        Ok(Request::Query { name, rtype }) => match (DomainName::parse(&name), parse_rtype(&rtype))
        {
            (Some(name), Some(rtype)) => server.resolver.explain(&name, rtype).await,
            _ => error_response(&format!(
                "'{name} {rtype}' is not a valid name and record type"
            )),
        },
        Ok(Request::Flush(name)) => match DomainName::parse(&name) {
            Some(name) => json!({ "flushed": server.resolver.forwarder.flush(&name) }),
            None => error_response(&format!("'{name}' is not a valid name")),
        },
        Err(error) => error_response(&error.to_string()),
    })
}
