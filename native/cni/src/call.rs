//! The input of a CNI invocation: `CNI_*` variables and a JSON configuration on standard input.
//!
//! **Source:** CNI specification 1.1.0, section 2 "Execution Protocol"

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::failure::{CNI_ERR_DECODING_FAILURE, CNI_ERR_INVALID_ENVIRONMENT, CniError};

/// The default path of the Unix socket on which the navstar daemon accepts this plugin's requests.
const DEFAULT_SOCKET: &str = "/run/navstar/cni.sock";
/// The default directory in which the plugin saves CNI DEL requests while the navstar daemon is
/// down. The daemon processes them when it starts again.
const DEFAULT_QUEUE: &str = "/var/lib/navstar/cni";

/// One invocation of the plugin by a container runtime.
#[derive(Debug, Clone)]
pub struct CniInvocation {
    /// The environment variables whose names begin with `CNI_`.
    pub environment: BTreeMap<String, String>,
    /// The network configuration, exactly as read from standard input.
    pub configuration: String,
    parsed: Value,
}

impl CniInvocation {
    /// Parses the network configuration in `stdin`.
    ///
    /// # Errors
    /// Returns `CNI_ERR_DECODING_FAILURE` if the configuration is not a JSON object.
    pub fn new(environment: BTreeMap<String, String>, stdin: &[u8]) -> Result<Self, CniError> {
        let invalid = |reason: String| {
            CniError::new(
                CNI_ERR_DECODING_FAILURE,
                "the configuration is not valid JSON",
                reason,
            )
        };
        let configuration =
            String::from_utf8(stdin.to_vec()).map_err(|e| invalid(e.to_string()))?;
        let parsed: Value =
            serde_json::from_str(&configuration).map_err(|error| invalid(error.to_string()))?;
        if !parsed.is_object() {
            return Err(invalid("it must be an object".to_owned()));
        }
        Ok(Self {
            environment,
            configuration,
            parsed,
        })
    }

    /// Returns the configuration's `cniVersion`.
    pub fn cni_version(&self) -> Option<String> {
        self.parsed.get("cniVersion")?.as_str().map(str::to_owned)
    }

    /// Returns the path of the daemon's CNI socket.
    pub fn socket(&self) -> PathBuf {
        self.setting("socket", DEFAULT_SOCKET)
    }

    /// Returns the directory in which CNI DEL requests are saved while the daemon is down.
    pub fn queue(&self) -> PathBuf {
        self.setting("queue", DEFAULT_QUEUE)
    }

    /// Reads the file system path `name` from the CNI network configuration. The `ipam` object is
    /// searched first, because navstar's settings are there when it is used only as an IPAM plugin.
    fn setting(&self, name: &str, default: &str) -> PathBuf {
        let from_ipam = self.parsed.get("ipam").and_then(|ipam| ipam.get(name));
        let value = from_ipam.or_else(|| self.parsed.get(name));
        PathBuf::from(value.and_then(Value::as_str).unwrap_or(default))
    }

    /// Returns an environment variable, treating an empty value as unset.
    pub fn variable(&self, name: &str) -> Option<&str> {
        let value = self.environment.get(name).map(String::as_str);
        value.filter(|value| !value.is_empty())
    }

    /// Returns the value of a mandatory `CNI_*` environment variable.
    ///
    /// # Errors
    /// Returns `CNI_ERR_INVALID_ENVIRONMENT` if the variable is unset or empty.
    pub fn required(&self, name: &str) -> Result<&str, CniError> {
        self.variable(name).ok_or_else(|| {
            CniError::new(
                CNI_ERR_INVALID_ENVIRONMENT,
                format!("{name} is missing"),
                "",
            )
        })
    }

    /// Returns the path of the container's network namespace.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::required`].
    pub fn namespace(&self) -> Result<&Path, CniError> {
        self.required("CNI_NETNS").map(Path::new)
    }

    /// Returns the name of the host side of the container's veth pair.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::required`].
    pub fn host_interface(&self) -> Result<String, CniError> {
        let container = self.required("CNI_CONTAINERID")?;
        Ok(derive_host_veth_name(
            container,
            self.required("CNI_IFNAME")?,
        ))
    }
}

/// Derives the interface name of a container's host-side veth: `nv` followed by a hash (FNV-1a, 52
/// bits) of the container ID and the container's interface name. Later CNI commands compute the
/// same name, so they find the veth without any saved state.
pub fn derive_host_veth_name(container_id: &str, interface: &str) -> String {
    let bytes = container_id.bytes().chain([b'/']).chain(interface.bytes());
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("nv{:013x}", (hash ^ (hash >> 52)) & ((1 << 52) - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(configuration: &str) -> CniInvocation {
        let variables = [
            ("CNI_CONTAINERID", "a.b"),
            ("CNI_IFNAME", "eth0"),
            ("CNI_NETNS", ""),
        ];
        let environment = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        CniInvocation::new(environment.into(), configuration.as_bytes()).expect("call")
    }

    #[test]
    fn derives_the_host_veth_name_from_container_and_interface() {
        let name = call("{}").host_interface().expect("name");
        assert_eq!(name, derive_host_veth_name("a.b", "eth0"));
        assert_eq!(name.len(), 15);
        assert_ne!(name, derive_host_veth_name("a.b", "eth1"));
        assert_ne!(name, derive_host_veth_name("a.c", "eth0"));
    }

    #[test]
    fn reads_settings_at_the_top_level_and_under_ipam() {
        assert_eq!(call("{}").socket(), Path::new(DEFAULT_SOCKET));
        assert_eq!(call(r#"{"socket":"/a"}"#).socket(), Path::new("/a"));
        let delegate = call(r#"{"type":"bridge","ipam":{"socket":"/b","queue":"/q"}}"#);
        assert_eq!(delegate.socket(), Path::new("/b"));
        assert_eq!(delegate.queue(), Path::new("/q"));
    }

    #[test]
    fn treats_an_empty_variable_as_unset() {
        assert_eq!(
            call("{}").namespace().expect_err("none").code,
            CNI_ERR_INVALID_ENVIRONMENT
        );
    }

    #[test]
    fn rejects_a_configuration_that_is_not_an_object() {
        for text in ["", "[]", "{", "\u{fffd}"] {
            let error = CniInvocation::new(BTreeMap::new(), text.as_bytes()).expect_err("refused");
            assert_eq!(error.code, CNI_ERR_DECODING_FAILURE, "{text}");
        }
    }
}
