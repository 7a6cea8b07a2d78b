//! Queues CNI DEL requests as files while the daemon is down. The daemon processes the files when
//! it starts again.

use std::fs::{self, File};
use std::io::{self, Write};

use crate::call::CniInvocation;
use crate::daemon;

/// Saves a CNI DEL request as a file, for the daemon to process when it runs again. The file is
/// written atomically and synced, so that it survives a power failure.
///
/// # Errors
/// Fails if the file cannot be written or synced.
pub fn enqueue_del_request(call: &CniInvocation, name: &str) -> io::Result<()> {
    let directory = call.queue();
    fs::create_dir_all(&directory)?;
    // The process ID makes the file name unique, so that this request cannot overwrite one that the
    // daemon is processing.
    let name = format!("{name}.{}", std::process::id());
    let temporary = directory.join(format!("{name}.draft"));
    let written = File::create(&temporary).and_then(|mut file| {
        file.write_all(daemon::encode_daemon_request(call, "DEL").as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, directory.join(format!("{name}.json")))?;
        File::open(&directory)?.sync_all()
    });
    if written.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    written
}
