//! Persists the configuration, so that a restarted server can answer before the daemon reconnects.
//!
//! The journal is an append-only file with one JSON entry per line. It is compacted by writing all
//! current entries to a temporary file and renaming that file into place.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;

use crate::entries::DnsConfigEntry;

/// The journal file grows with every configuration change. It is rewritten without its obsolete
/// lines once it has more than `2 * n + COMPACTION_SLACK` lines, where `n` is the number of items
/// in the current configuration.
const COMPACTION_SLACK: usize = 1000;

/// The file in which the DNS server saves its configuration. Writes are not synced to disk, so a
/// power failure may lose the latest changes. The navstar daemon then sends them again.
#[derive(Debug)]
pub struct DnsConfigJournal {
    path: PathBuf,
    /// The file to which changes of the DNS configuration are appended. It is `None` at startup and
    /// after a write error. The next change then rewrites the whole file.
    file: Option<File>,
    lines: usize,
}

impl DnsConfigJournal {
    /// Reads the saved DNS configuration from the file at `path`, and calls `each` for every saved
    /// change, oldest first. Malformed lines are skipped.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read.
    pub fn open(path: PathBuf, mut each: impl FnMut(DnsConfigEntry)) -> io::Result<Self> {
        let mut lines = 0;
        match File::open(&path) {
            Ok(file) => {
                for line in BufReader::new(file).split(b'\n') {
                    lines += 1;
                    if let Ok(entry) = serde_json::from_slice(&line?) {
                        each(entry);
                    }
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        // Do not open the file for appending, because a crash may have left its last line
        // incomplete. With `file: None`, the next configuration change rewrites the whole file.
        Ok(Self {
            path,
            file: None,
            lines,
        })
    }

    /// Appends configuration changes to the journal file. If the file has too many obsolete lines,
    /// replaces it with the complete current configuration from `all` instead.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The next call then rewrites all entries.
    pub fn add(&mut self, changes: &[DnsConfigEntry], all: &dyn ConfigSource) -> io::Result<()> {
        self.lines += changes.len();
        match self.file.take() {
            Some(mut file) if self.lines <= COMPACTION_SLACK + 2 * all.count() => {
                file.write_all(&encode_lines(changes)?)?;
                self.file = Some(file);
            }
            _ => self.rewrite(&all.entries())?,
        }
        Ok(())
    }

    fn rewrite(&mut self, entries: &[DnsConfigEntry]) -> io::Result<()> {
        let temporary = self.path.with_extension("draft");
        fs::write(&temporary, encode_lines(entries)?)?;
        fs::rename(&temporary, &self.path)?;
        self.file = Some(OpenOptions::new().append(true).open(&self.path)?);
        self.lines = entries.len();
        Ok(())
    }
}

/// Provides the DNS server's complete current configuration. The server logs its configuration
/// changes to a file (the journal), and uses this trait when it rewrites that file from scratch.
pub trait ConfigSource {
    /// Returns the approximate number of configured zones, DNS names, aliases and forwarding rules.
    fn count(&self) -> usize;
    /// Returns the DNS server's complete configuration: listen addresses, zones, records, aliases
    /// and forwarding rules.
    fn entries(&self) -> Vec<DnsConfigEntry>;
}

fn encode_lines(entries: &[DnsConfigEntry]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for entry in entries {
        serde_json::to_writer(&mut text, entry)?;
        text.push(b'\n');
    }
    Ok(text)
}
