//! The single thread that performs all BPF operations. Jobs run in the order in which they were
//! queued, so BPF programs see writes to several maps in that order.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;

use super::BpfError;
use super::map::BpfMapHandle;
use super::object::LoadedBpfObject;
use crate::errno::Errno;

/// The maximum number of queued BPF operations. Further ones fail with [`BpfError::Busy`].
const QUEUE_LIMIT: usize = 4096;

type Job = Box<dyn FnOnce(&mut BpfHandleTable) + Send>;

/// Identifies an open BPF object or map in the worker thread that performs all BPF operations.
/// A handle can be allocated before the object or map is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct BpfHandle(u64);

impl BpfHandle {
    /// Allocates a handle that is unique within the process.
    #[must_use]
    pub fn allocate() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Self(LAST.fetch_add(1, Ordering::Relaxed))
    }
}

/// The BPF objects and maps that the BPF worker thread has open, indexed by handle.
#[derive(Default)]
pub struct BpfHandleTable {
    objects: HashMap<BpfHandle, LoadedBpfObject>,
    maps: HashMap<BpfHandle, BpfMapHandle>,
}

impl BpfHandleTable {
    /// Stores an object until its handle is closed.
    pub fn insert_object(&mut self, handle: BpfHandle, object: LoadedBpfObject) {
        self.objects.insert(handle, object);
    }

    /// Stores a map until its handle is closed.
    pub fn insert_map(&mut self, handle: BpfHandle, map: BpfMapHandle) {
        self.maps.insert(handle, map);
    }

    /// Returns the open object with this handle.
    ///
    /// # Errors
    /// Returns [`BpfError::Closed`].
    pub fn object(&mut self, handle: BpfHandle) -> Result<&mut LoadedBpfObject, BpfError> {
        self.objects.get_mut(&handle).ok_or(BpfError::Closed)
    }

    /// Returns the open map with this handle.
    ///
    /// # Errors
    /// Returns [`BpfError::Closed`].
    pub fn map(&mut self, handle: BpfHandle) -> Result<&mut BpfMapHandle, BpfError> {
        self.maps.get_mut(&handle).ok_or(BpfError::Closed)
    }

    /// Closes the handle's object or map, if it is still open.
    pub fn close(&mut self, handle: BpfHandle) {
        self.objects.remove(&handle);
        self.maps.remove(&handle);
    }
}

/// Queues a closure for the thread that performs all BPF operations, and returns immediately. The
/// first call starts that thread. The closure must not panic.
///
/// # Errors
/// Returns [`BpfError::Busy`], or [`BpfError::Thread`]; the job is dropped then.
pub fn queue_bpf_job(
    job: impl FnOnce(&mut BpfHandleTable) + Send + 'static,
) -> Result<(), BpfError> {
    static JOBS: OnceLock<Result<SyncSender<Job>, Errno>> = OnceLock::new();
    let jobs = JOBS.get_or_init(start);
    let jobs = jobs
        .as_ref()
        .map_err(|source| BpfError::Thread { source: *source })?;
    jobs.try_send(Box::new(job)).map_err(|error| match error {
        TrySendError::Full(_) => BpfError::Busy,
        TrySendError::Disconnected(_) => BpfError::Closed,
    })
}

fn start() -> Result<SyncSender<Job>, Errno> {
    let (jobs, queue) = sync_channel::<Job>(QUEUE_LIMIT);
    thread::Builder::new()
        .name("bpf".to_owned())
        .spawn(move || run(&queue))
        .map(|_| jobs)
        .map_err(|error| super::find_errno(&error))
}

fn run(queue: &Receiver<Job>) {
    let mut registry = BpfHandleTable::default();
    for job in queue {
        job(&mut registry);
    }
}
