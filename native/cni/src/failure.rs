//! CNI errors, which the plugin prints as JSON on standard output. Codes below 100 are defined by
//! the specification, and codes from 100 on are specific to navstar.
//!
//! **Source:** CNI specification 1.1.0, section 4 "Error"

use std::error::Error;

use serde::{Deserialize, Serialize};

/// A required environment variable is missing or invalid.
pub const CNI_ERR_INVALID_ENVIRONMENT: u32 = 4;
/// Reading the configuration or writing the result failed.
pub const CNI_ERR_IO_FAILURE: u32 = 5;
/// The configuration is not a JSON object.
pub const CNI_ERR_DECODING_FAILURE: u32 = 6;
/// The failure is transient, and the runtime should retry.
pub const CNI_ERR_TRY_AGAIN: u32 = 11;
/// The error of the CNI STATUS command when the plugin is not ready to attach containers.
pub const CNI_ERR_NOT_AVAILABLE: u32 = 50;
/// The container's interface could not be set up, usually because of a kernel error.
pub const CNI_ERR_SETUP_FAILED: u32 = 110;
/// The CNI CHECK command found that the container's interface is no longer configured as ADD left
/// it.
pub const CNI_ERR_CHECK_FAILED: u32 = 111;

/// A CNI error object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CniError {
    /// The `cniVersion` of the network configuration. Some container runtimes ignore an error that
    /// has a different version.
    #[serde(rename = "cniVersion", skip_serializing_if = "Option::is_none")]
    pub cni_version: Option<String>,
    /// The CNI error code: one of the `CNI_ERR_*` constants, or a code that the daemon returned.
    pub code: u32,
    /// A short description of the failure.
    #[serde(rename = "msg")]
    pub message: String,
    /// The cause and, where possible, a remedy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub details: String,
    /// True if the plugin's request reached the daemon but got no valid response. The daemon may
    /// then have allocated addresses, so a failed ADD must be rolled back.
    #[serde(skip)]
    pub may_have_executed: bool,
}

impl CniError {
    /// Creates a CNI error. Its `cniVersion` is left empty, and `main` fills it in before printing.
    pub fn new(code: u32, message: impl Into<String>, details: impl Into<String>) -> Self {
        Self {
            cni_version: None,
            code,
            message: message.into(),
            details: details.into(),
            may_have_executed: false,
        }
    }

    /// Wraps a kernel error and its causes as `CNI_ERR_SETUP_FAILED`.
    pub fn from_kernel(error: &dyn Error) -> Self {
        Self::new(
            CNI_ERR_SETUP_FAILED,
            "failed to set up the container network",
            format_error_chain(error),
        )
    }
}

/// Formats an error and its chain of causes, separated by colons.
pub fn format_error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
