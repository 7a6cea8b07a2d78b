//! Retries a CNI command after transient failures, within the container runtime's timeout. Such
//! failures are normal after a boot: the daemon may not be running yet, or may still be confirming
//! this node's overlay subnets with the cluster.

use std::time::{Duration, Instant};

use crate::failure::{CNI_ERR_TRY_AGAIN, CniError};

/// How long the plugin retries a CNI command. The limit stays well below one minute, after which a
/// Mesos agent gives up on a task that is still starting (`--executor_registration_timeout`). Other
/// container runtimes wait longer.
pub const CNI_COMMAND_RETRY_TIMEOUT: Duration = Duration::from_secs(40);
/// The first delay between attempts. It doubles after each attempt.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
/// The longest delay between retries, which bounds how long the plugin takes to notice that the
/// daemon has started.
const MAX_BACKOFF: Duration = Duration::from_millis(400);

/// Repeats `attempt` while it fails with `CNI_ERR_TRY_AGAIN`, until `timeout` expires. Each attempt
/// receives the remaining time.
///
/// # Errors
/// Returns the error of the last attempt.
#[allow(
    clippy::disallowed_methods,
    reason = "no event signals a listener on a socket whose directory may not exist yet"
)]
pub fn retry_on_transient_error<T>(
    timeout: Duration,
    mut attempt: impl FnMut(Duration) -> Result<T, CniError>,
) -> Result<T, CniError> {
    let deadline = Instant::now() + timeout;
    let mut backoff = INITIAL_BACKOFF;
    loop {
        let outcome = attempt(deadline.saturating_duration_since(Instant::now()));
        let is_over = Instant::now() + backoff >= deadline;
        match outcome {
            Err(failure) if failure.code == CNI_ERR_TRY_AGAIN && !is_over => {
                std::thread::sleep(backoff);
            }
            outcome => return outcome,
        }
        backoff = MAX_BACKOFF.min(backoff * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(attempts: u32, code: u32, timeout: Duration) -> (Result<u32, u32>, u32) {
        let mut made = 0;
        let outcome = retry_on_transient_error(timeout, |_| {
            made += 1;
            if made < attempts {
                return Err(CniError::new(code, "", ""));
            }
            Ok(made)
        });
        (outcome.map_err(|failure| failure.code), made)
    }

    #[test]
    fn retries_transient_errors_until_the_timeout() {
        assert_eq!(
            after(3, CNI_ERR_TRY_AGAIN, CNI_COMMAND_RETRY_TIMEOUT),
            (Ok(3), 3)
        );
        assert_eq!(
            after(3, CNI_ERR_TRY_AGAIN, Duration::ZERO),
            (Err(CNI_ERR_TRY_AGAIN), 1)
        );
        assert_eq!(after(3, 7, CNI_COMMAND_RETRY_TIMEOUT), (Err(7), 1));
    }
}
