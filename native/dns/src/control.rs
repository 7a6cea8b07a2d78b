//! The daemon's door: a JSON line each way over a unix socket.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use crate::entries::{Entry, rtype_of};
use crate::journal::Lines;
use crate::name::Name;
use crate::server::Server;

/// Entries in one line of an answer.
const LINE_ENTRIES: usize = 1000;

/// The longest request.
const MAX_REQUEST_BYTES: u64 = 256 << 20;

/// Ends the watch of a daemon that was killed, too.
const WATCH_LIMIT: Duration = Duration::from_mins(1);

/// What can be asked.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Request {
    /// All entries.
    Read,
    /// Changes of entries.
    Apply(Vec<Entry>),
    /// The revision, as soon as it is not this one, or after [`WATCH_LIMIT`].
    Watch(u64),
    /// How it does.
    Status,
    /// An answer, and how it comes about.
    Query {
        /// What is asked for.
        name: String,
        /// `A`, `TYPE65`.
        #[serde(rename = "type")]
        rtype: String,
    },
    /// Forgets what others said of a name and all below.
    Flush(String),
}

/// Opens the door for root only, in place of that of a dead server.
///
/// # Errors
/// It cannot be opened.
pub fn open(path: &Path) -> std::io::Result<UnixListener> {
    let _ = std::fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    Ok(listener)
}

/// Answers whoever connects, for ever.
pub async fn serve(listener: UnixListener, server: Arc<Server>) {
    loop {
        if let Ok((stream, _)) = listener.accept().await {
            let server = server.clone();
            tokio::spawn(async move { converse(stream, &server).await });
        }
    }
}

async fn converse(mut stream: UnixStream, server: &Arc<Server>) -> std::io::Result<()> {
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
        for answer in answer(&line, server).await {
            writer.write_all(format!("{answer}\n").as_bytes()).await?;
        }
        writer.flush().await?;
    }
}

fn refusal(message: &str) -> Value {
    json!({ "error": message })
}

async fn answer(line: &[u8], server: &Arc<Server>) -> Vec<Value> {
    match serde_json::from_slice(line) {
        Ok(Request::Read) => {
            // Before the entries: a change meanwhile is seen as one that came later.
            let revision = server.revision();
            let entries = server.entries();
            let chunks = entries.chunks(LINE_ENTRIES);
            let mut lines: Vec<_> = chunks.map(|some| json!({ "entries": some })).collect();
            lines.push(json!({ "revision": revision }));
            lines
        }
        Ok(Request::Apply(changes)) => {
            let results = server.apply(changes);
            vec![json!({ "results": results, "revision": server.revision() })]
        }
        Ok(Request::Watch(known)) => {
            let _ = timeout(WATCH_LIMIT, server.until_other_than(known)).await;
            vec![json!({ "revision": server.revision() })]
        }
        Ok(Request::Status) => vec![server.status()],
        Ok(Request::Query { name, rtype }) => vec![match (Name::parse(&name), rtype_of(&rtype)) {
            (Some(name), Some(rtype)) => server.explain(&name, rtype).await,
            _ => refusal(&format!("'{name} {rtype}' is no name with a type")),
        }],
        Ok(Request::Flush(name)) => vec![match Name::parse(&name) {
            Some(name) => json!({ "flushed": server.forwarder.flush(&name) }),
            None => refusal(&format!("'{name}' is no name")),
        }],
        Err(error) => vec![refusal(&error.to_string())],
    }
}
