//! Support code for all N-API bindings. It creates promises that a native thread can settle,
//! converts Rust errors to JavaScript errors with stable codes, and reports which operations in a
//! list have failed.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use napi::bindgen_prelude::{Function, JsValue, Object, PromiseRaw, ToNapiValue};
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi::{Env, Error, JsDeferred, Result, Status};
use napi_derive::napi;
use navstar_kernel::errno::Errno;
use navstar_kernel::namespace::NamespaceError;
use navstar_kernel::netlink::NetlinkError;
use navstar_kernel::watch::WatchError;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The error with which the kernel rejected one operation in a list of operations.
#[napi(object, object_from_js = false)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KernelRejection {
    /// The index of the rejected operation in the submitted list.
    pub index: u32,
    /// The positive errno, e.g. 17.
    pub errno: i32,
    /// The errno's name, e.g. `EEXIST`.
    pub name: String,
    /// An explanation, if available, e.g. `Unknown device type`.
    pub message: Option<String>,
}

/// Takes one result per submitted kernel operation, and returns the index and error of each
/// operation that failed.
pub fn collect_rejected_operations(
    results: impl IntoIterator<Item = std::result::Result<(), NetlinkError>>,
) -> Vec<KernelRejection> {
    let results = (0..).zip(results);
    let collect_rejected_operations = results.filter_map(|(index, result)| {
        let error = result.err()?;
        let errno = error.errno();
        let message = match error {
            NetlinkError::Refused { message, .. } => message,
            _ => None,
        };
        Some(KernelRejection {
            index,
            errno: errno.0,
            name: errno.name().to_owned(),
            message,
        })
    });
    collect_rejected_operations.collect()
}

/// Serializes a value. Passing a list as JSON is ten times faster than building N-API objects.
pub fn to_json(value: &(impl Serialize + ?Sized)) -> std::result::Result<String, AddonError> {
    serde_json::to_string(value).map_err(|error| AddonError::invalid(error.to_string()))
}

/// Parses a JSON argument. Fails with code `INVALID_ARGUMENT`.
pub fn parse_json_argument<T: DeserializeOwned>(text: &str) -> std::result::Result<T, AddonError> {
    serde_json::from_str(text).map_err(|error| AddonError::invalid(error.to_string()))
}

/// The reason for rejecting a promise. It becomes an `Error` with `code`, `errno` and `errnoName`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddonError {
    /// A stable error code, e.g. `NETLINK_REFUSED`.
    pub code: &'static str,
    /// The errno, if the error came from a system call or the kernel.
    pub errno: Option<Errno>,
    /// The human-readable error message. Callers must branch on `code`, not on this text.
    pub message: String,
}

impl AddonError {
    /// Builds the message from `error` and its chain of causes.
    pub fn new(code: &'static str, errno: Option<Errno>, error: &dyn std::error::Error) -> Self {
        let mut message = error.to_string();
        let mut cause = error.source();
        while let Some(inner) = cause {
            message = format!("{message}: {inner}");
            cause = inner.source();
        }
        Self {
            code,
            errno,
            message,
        }
    }

    /// Reports an invalid argument, which indicates a bug in the TypeScript caller.
    pub fn invalid(message: String) -> Self {
        Self {
            code: "INVALID_ARGUMENT",
            errno: None,
            message,
        }
    }

    fn from_panic(panic: &(dyn Any + Send)) -> Self {
        let text = panic
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| panic.downcast_ref::<String>().cloned());
        let message = format!("the native code panicked: {}", text.unwrap_or_default());
        Self {
            code: "NATIVE_PANIC",
            errno: None,
            message,
        }
    }

    /// Creates the JavaScript error. Must be called on Node's main thread.
    pub fn into_error(self, env: &Env) -> Error {
        let fallback = Error::new(Status::GenericFailure, self.message.clone());
        self.javascript_error(env).unwrap_or(fallback)
    }

    fn javascript_error(self, env: &Env) -> Result<Error> {
        let mut error = env.create_error(Error::new(Status::GenericFailure, self.message))?;
        error.set("code", self.code)?;
        if let Some(errno) = self.errno {
            error.set("errno", errno.0)?;
            error.set("errnoName", errno.name())?;
        }
        Ok(Error::from(error.to_unknown()))
    }
}

/// Returns the stable error code for a netlink error.
pub fn to_netlink_error_code(error: &NetlinkError) -> &'static str {
    match error {
        NetlinkError::NotSupported { .. } => "NETLINK_NOT_SUPPORTED",
        NetlinkError::System { .. } => "NETLINK_SYSTEM",
        NetlinkError::Refused { .. } => "NETLINK_REFUSED",
        NetlinkError::Overrun => "NETLINK_OVERRUN",
        NetlinkError::Truncated { .. } => "NETLINK_TRUNCATED",
        NetlinkError::Interrupted { .. } => "NETLINK_INTERRUPTED",
        NetlinkError::TimedOut => "NETLINK_TIMED_OUT",
        NetlinkError::Unreadable { .. } | NetlinkError::Malformed { .. } => "NETLINK_MALFORMED",
    }
}

impl From<NetlinkError> for AddonError {
    fn from(error: NetlinkError) -> Self {
        Self::new(to_netlink_error_code(&error), Some(error.errno()), &error)
    }
}

impl From<WatchError> for AddonError {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::Namespace(source) => source.into(),
            WatchError::System(source) => Self::new("WATCH_SYSTEM", Some(source), &error),
        }
    }
}

impl From<NamespaceError> for AddonError {
    fn from(error: NamespaceError) -> Self {
        let (code, errno) = match &error {
            NamespaceError::Enter { source, .. } => ("NAMESPACE_ENTER", Some(*source)),
            NamespaceError::Thread { source } => ("NAMESPACE_THREAD", Some(*source)),
            NamespaceError::Busy => ("NAMESPACE_BUSY", None),
            NamespaceError::Closed => ("NAMESPACE_CLOSED", None),
        };
        Self::new(code, errno, &error)
    }
}

type Resolver<T> = Box<dyn FnOnce(Env) -> Result<T>>;

/// A handle through which any thread can resolve or reject a JavaScript promise, once. A pending
/// promise keeps the Node process alive.
pub struct PromiseSettler<T: ToNapiValue + 'static>(JsDeferred<T, Resolver<T>>);

impl<T: ToNapiValue + Send + 'static> PromiseSettler<T> {
    /// Resolves or rejects the promise.
    pub fn settle(self, outcome: std::result::Result<T, AddonError>) {
        self.0.resolve(Box::new(move |env| {
            outcome.map_err(|failure| failure.into_error(&env))
        }));
    }

    /// Runs `work` and settles the promise with its result. A panic becomes a rejection. Returns
    /// true if `work` panicked.
    pub fn run(self, work: impl FnOnce() -> std::result::Result<T, AddonError>) -> bool {
        match catch_unwind(AssertUnwindSafe(work)) {
            Ok(outcome) => {
                self.settle(outcome);
                false
            }
            Err(panic) => {
                self.settle(Err(AddonError::from_panic(panic.as_ref())));
                true
            }
        }
    }
}

/// Creates a JavaScript promise and calls `start` with the handle that settles it, for use on a
/// native thread. If `start` fails, the promise is rejected with that error.
pub fn create_promise<'env, T: ToNapiValue + Send + 'static>(
    env: &'env Env,
    start: impl FnOnce(PromiseSettler<T>) -> std::result::Result<(), AddonError>,
) -> Result<PromiseRaw<'env, T>> {
    let (deferred, promise): (JsDeferred<T, Resolver<T>>, Object<'env>) = env.create_deferred()?;
    let on_error = PromiseSettler(deferred.clone());
    if let Err(failure) = start(PromiseSettler(deferred)) {
        on_error.settle(Err(failure));
    }
    Ok(PromiseRaw::new(env.raw(), promise.raw()))
}

/// Wraps a JavaScript `callback` so that any thread can schedule it. If a call is already waiting
/// for the event loop, further calls are dropped. The wrapper does not keep the process alive.
pub fn create_coalescing_callback(
    callback: &Function<'_, (), ()>,
) -> Result<impl Fn() + Send + Sync + use<>> {
    let callback = callback
        .build_threadsafe_function::<()>()
        .callee_handled::<false>()
        .weak::<true>()
        .max_queue_size::<1>()
        .build()?;
    Ok(move || {
        // A full call queue is harmless: it means that the same callback is already scheduled.
        callback.call((), ThreadsafeFunctionCallMode::NonBlocking);
    })
}
