//! Structured logging to standard error, one JSON object per line.

use std::io::Write;

use serde_json::{Value, json};

use crate::clock::unix_time_seconds;

/// Writes a log line at level `info`. The properties of the JSON object `fields` are added to it.
pub fn info(message: &str, fields: Value) {
    write("info", message, fields);
}

/// Writes a log line at level `warn`. The properties of the JSON object `fields` are added to it.
pub fn warn(message: &str, fields: Value) {
    write("warn", message, fields);
}

fn write(level: &str, message: &str, fields: Value) {
    let mut line = json!({ "time": unix_time_seconds(), "level": level, "msg": message });
    if let (Some(line), Value::Object(fields)) = (line.as_object_mut(), fields) {
        line.extend(fields);
    }
    // Ignore write errors: the server must keep running if the process that reads its log exits.
    let _ = writeln!(std::io::stderr(), "{line}");
}
