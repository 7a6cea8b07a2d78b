//! The single thread that performs all BPF operations. Jobs run in the order in which they were
//! queued, so BPF programs see writes to several maps in that order. Checks of maps for external
//! changes (audits) run in small chunks, and only while the job queue is empty.

use std::collections::{HashMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{
    Receiver, RecvTimeoutError, SyncSender, TryRecvError, TrySendError, sync_channel,
};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use super::BpfError;
use super::audit::BpfMapDriftCheck;
use super::link::is_link_attached;
use super::map::BpfMapHandle;
use super::object::LoadedBpfObject;
use crate::errno::Errno;

/// The maximum number of queued BPF operations. Further ones fail with [`BpfError::Busy`].
const QUEUE_LIMIT: usize = 4096;

type Job = Box<dyn FnOnce(&mut BpfHandleTable) + Send>;
type AuditDone = Box<dyn FnOnce(Result<bool, BpfError>) + Send>;

/// The pause after an audit of a [`DriftWatch`] is at least this multiple of the time that the last
/// two audits each took, which limits repeated full scans to 2 % of a core.
const PAUSE_PER_AUDIT_TIME: u32 = 50;
const MAX_WATCH_PAUSE: Duration = Duration::from_secs(10);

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

struct RunningAudit {
    map: BpfHandle,
    audit: BpfMapDriftCheck,
    done: AuditDone,
}

/// Maps and links that the worker thread audits periodically by itself, so that an idle process
/// wakes up no other thread.
pub struct DriftWatch {
    /// The maps to audit. They must have been dumped.
    pub maps: Vec<BpfHandle>,
    /// The pins of the links that must stay attached to their cgroup.
    pub link_pins: Vec<PathBuf>,
    /// The shortest time between audits.
    pub interval: Duration,
    /// Called on the worker thread for each audit that finds a change or fails.
    pub on_drift: Arc<dyn Fn() + Send + Sync>,
}

struct ScheduledWatch {
    watch: Arc<DriftWatch>,
    due: Instant,
    /// The start of the running audit, if there is one.
    started: Option<Instant>,
    last_duration: Duration,
}

/// The BPF objects and maps that the BPF worker thread has open, indexed by handle. It also holds
/// the queued checks of those maps for changes by other programs.
#[derive(Default)]
pub struct BpfHandleTable {
    objects: HashMap<BpfHandle, LoadedBpfObject>,
    maps: HashMap<BpfHandle, BpfMapHandle>,
    audits: VecDeque<RunningAudit>,
    watches: HashMap<BpfHandle, ScheduledWatch>,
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
        self.watches.remove(&handle);
    }

    /// Runs a watch until its handle is closed.
    pub fn insert_watch(&mut self, handle: BpfHandle, watch: DriftWatch) {
        let scheduled = ScheduledWatch {
            due: read_clock() + watch.interval,
            watch: Arc::new(watch),
            started: None,
            last_duration: Duration::ZERO,
        };
        self.watches.insert(handle, scheduled);
    }

    /// Schedules the next audit of each watch, and returns the time until the earliest one. Call
    /// it only while no audit is running.
    fn schedule_watches(&mut self) -> Option<Duration> {
        let now = read_clock();
        for each in self.watches.values_mut() {
            let Some(started) = each.started.take() else {
                continue;
            };
            let duration = now - started;
            let pause = duration.min(each.last_duration) * PAUSE_PER_AUDIT_TIME;
            each.due = now + pause.min(MAX_WATCH_PAUSE).max(each.watch.interval);
            each.last_duration = duration;
        }
        let due = self.watches.values().map(|each| each.due).min()?;
        Some(due.saturating_duration_since(now))
    }

    fn start_due_watches(&mut self) {
        let now = read_clock();
        let mut started = Vec::new();
        for each in self.watches.values_mut().filter(|each| each.due <= now) {
            each.started = Some(now);
            started.push(Arc::clone(&each.watch));
        }
        for watch in started {
            if !watch.link_pins.iter().all(|pin| is_link_attached(pin)) {
                (watch.on_drift)();
            }
            for map in &watch.maps {
                let on_drift = Arc::clone(&watch.on_drift);
                let done = move |outcome| {
                    if !matches!(outcome, Ok(true)) {
                        on_drift();
                    }
                };
                self.audit(*map, Box::new(done));
            }
        }
    }

    /// Queues a check of whether another program has changed a BPF map. `done` receives the result
    /// on the BPF worker thread.
    ///
    /// `done` is called immediately if no check is possible. That happens if the map is closed, or
    /// if it has never been read in full, so that there is no earlier content to compare with.
    pub fn audit(&mut self, handle: BpfHandle, done: AuditDone) {
        match self.map(handle).map(BpfMapDriftCheck::start) {
            Err(error) => done(Err(error)),
            Ok(None) => done(Ok(false)),
            Ok(Some(audit)) => self.audits.push_back(RunningAudit {
                map: handle,
                audit,
                done,
            }),
        }
    }

    /// Performs one step of the oldest queued audit, which checks whether another program has
    /// changed a BPF map. A step compares only one chunk of the map's entries, so that writes can
    /// run between steps.
    fn step(&mut self) {
        let Some(mut running) = self.audits.pop_front() else {
            return;
        };
        let step = self
            .map(running.map)
            .and_then(|map| running.audit.step(map));
        match step {
            Ok(None) => self.audits.push_front(running),
            Ok(Some(is_same)) => (running.done)(Ok(is_same)),
            Err(error) => (running.done)(Err(error)),
        }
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
    loop {
        let job = if !registry.audits.is_empty() {
            queue.try_recv()
        } else if let Some(timeout) = registry.schedule_watches() {
            queue.recv_timeout(timeout).map_err(|error| match error {
                RecvTimeoutError::Timeout => TryRecvError::Empty,
                RecvTimeoutError::Disconnected => TryRecvError::Disconnected,
            })
        } else {
            queue.recv().map_err(|_| TryRecvError::Disconnected)
        };
        match job {
            Ok(job) => job(&mut registry),
            Err(TryRecvError::Empty) if registry.audits.is_empty() => registry.start_due_watches(),
            Err(TryRecvError::Empty) => registry.step(),
            Err(TryRecvError::Disconnected) => return,
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "this thread times its own audits, so that Node stays asleep"
)]
fn read_clock() -> Instant {
    Instant::now()
}
