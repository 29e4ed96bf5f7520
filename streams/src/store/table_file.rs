//! Writes an SST file so that it stays in the page cache.
//!
//! Most lookups go to the newest files. But RocksDB drops a file from the page cache while it writes it, and its C interface cannot
//! turn that off. So on Linux, RocksDB writes to a file in memory, whose content moves on to the real file a part at a time.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, Write as _},
    path::{Path, PathBuf},
};

use rocksdb::SstFileWriter;

use super::{Store, StoreError};

/// The file in memory is emptied after this many bytes of rows.
const PART_BYTES: usize = 256 << 10;

/// Passes bytes from a file in memory to one on disk.
struct Relay {
    memory: File,
    disk: File,
    buffer: Vec<u8>,
}

impl Relay {
    fn pass_on(&mut self) -> io::Result<()> {
        while let read @ 1.. = self.memory.read(&mut self.buffer)? {
            self.disk.write_all(&self.buffer[..read])?;
        }
        #[cfg(target_os = "linux")]
        if let passed @ 1.. = self.memory.stream_position()? {
            use rustix::fs::{FallocateFlags, fallocate};
            // A sandbox may refuse this. The memory is then freed when the file is complete.
            fallocate(
                &self.memory,
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                0,
                passed,
            )
            .ok();
        }
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn file_in_memory() -> Option<(File, PathBuf)> {
    use std::os::fd::AsRawFd as _;
    let file = File::from(rustix::fs::memfd_create("table", rustix::fs::MemfdFlags::CLOEXEC).ok()?);
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    File::create(&path).is_ok().then_some((file, path))
}

#[cfg(not(target_os = "linux"))]
fn file_in_memory() -> Option<(File, PathBuf)> {
    None
}

/// An SST file that is being written. Dropping it removes the file, unless RocksDB has taken it over.
pub(super) struct TableFile<'s> {
    store: &'s Store,
    path: &'s Path,
    writer: SstFileWriter<'s>,
    relay: Option<Relay>,
}

impl<'s> TableFile<'s> {
    pub(super) fn create(
        store: &'s Store,
        options: &'s rocksdb::Options,
        path: &'s Path,
    ) -> Result<Self, StoreError> {
        let writer = SstFileWriter::create(options);
        let mut relay = None;
        let (memory, memory_path) = file_in_memory().unzip();
        writer
            .open(memory_path.as_deref().unwrap_or(path))
            .map_err(|e| store.error(e))?;
        if let Some(memory) = memory {
            let disk = File::create(path).map_err(|e| store.cannot("cannot create a table", e))?;
            relay = Some(Relay {
                memory,
                disk,
                buffer: vec![0; PART_BYTES],
            });
        }
        Ok(Self {
            store,
            path,
            writer,
            relay,
        })
    }

    /// Adds rows in the order of their keys; `None` deletes.
    pub(super) fn put_all<'r>(
        &mut self,
        rows: impl IntoIterator<Item = (impl AsRef<[u8]>, Option<&'r [u8]>)>,
    ) -> Result<(), StoreError> {
        let mut bytes = 0;
        for (key, value) in rows {
            bytes += key.as_ref().len() + value.map_or(0, <[u8]>::len);
            let written = match value {
                Some(value) => self.writer.put(key, value),
                None => self.writer.delete(key),
            };
            written.map_err(|e| self.store.error(e))?;
            if bytes >= PART_BYTES {
                bytes = 0;
                self.with_relay(Relay::pass_on)?;
            }
        }
        Ok(())
    }

    /// The file is on disk when this returns.
    pub(super) fn finish(&mut self) -> Result<(), StoreError> {
        self.writer.finish().map_err(|e| self.store.error(e))?;
        self.with_relay(|relay| relay.pass_on().and_then(|()| relay.disk.sync_data()))
    }

    fn with_relay(&mut self, write: fn(&mut Relay) -> io::Result<()>) -> Result<(), StoreError> {
        self.relay
            .as_mut()
            .map_or(Ok(()), write)
            .map_err(|e| self.store.cannot("cannot write a table", e))
    }
}

impl Drop for TableFile<'_> {
    fn drop(&mut self) {
        // The next start tries again.
        fs::remove_file(self.path).ok();
    }
}
