//! The only module that reads the system clocks.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Returns the monotonic time. Tests substitute a virtual clock.
pub type MonotonicClockFn = fn() -> Instant;

/// Returns the wall-clock time in seconds since the Unix epoch.
#[expect(
    clippy::disallowed_methods,
    reason = "the process boundary accesses the OS directly"
)]
#[must_use]
pub fn unix_time_seconds() -> u32 {
    let elapsed = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u32::try_from(elapsed.as_secs()).unwrap_or(u32::MAX)
}

/// Returns the monotonic time.
#[expect(
    clippy::disallowed_methods,
    reason = "the process boundary accesses the OS directly"
)]
#[must_use]
pub fn monotonic_now() -> Instant {
    Instant::now()
}
