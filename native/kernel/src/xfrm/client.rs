//! Dumps and changes security associations (SAs, "states" in XFRM) and security policies.

use netlink_packet_xfrm::XfrmMessage;
use netlink_packet_xfrm::constants::{XFRM_MSG_GETPOLICY, XFRM_MSG_GETSA};
use serde::Deserialize;

use super::codec::{decode, encode};
use super::policy::{self, SecurityPolicy};
use super::state::{self, ObservedSecurityAssociation, SecurityAssociation};
use crate::netlink::{NetlinkError, NetlinkRequest, NetlinkSocket};

/// A change to an SA or a policy.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
#[allow(missing_docs, reason = "the variant's documentation covers its fields")]
pub enum XfrmOperation {
    /// Adds an SA. Fails with `EEXIST` if its destination and SPI are in use. Fails with
    /// `EPROTONOSUPPORT` if the kernel lacks ESP, or `ENOSYS` if it lacks AES-GCM.
    AddState { state: SecurityAssociation },
    /// Deletes a security association. Fails with `ESRCH` if it is missing.
    DeleteState { state: SecurityAssociation },
    /// Adds a security policy. Fails with `EEXIST` if a policy with the same selector and direction
    /// exists, even one of other software.
    AddPolicy { policy: SecurityPolicy },
    /// Adds the policy, or atomically replaces the one with the same selector and direction.
    ReplacePolicy { policy: SecurityPolicy },
    /// Deletes a security policy. Fails with `ENOENT` if it is missing.
    DeletePolicy { policy: SecurityPolicy },
}

/// Lists the SAs with this request id.
///
/// # Errors
/// Returns [`NetlinkError`].
pub fn list_security_associations(
    socket: &mut NetlinkSocket,
    request_id: u32,
) -> Result<Vec<ObservedSecurityAssociation>, NetlinkError> {
    read(socket, XFRM_MSG_GETSA, |message| match message {
        XfrmMessage::AddSa(message) if message.user_sa_info.reqid == request_id => {
            state::read(message)
        }
        _ => None,
    })
}

/// Lists the policies that select UDP packets to this port.
///
/// # Errors
/// Returns [`NetlinkError`].
pub fn list_policies(
    socket: &mut NetlinkSocket,
    port: u16,
) -> Result<Vec<SecurityPolicy>, NetlinkError> {
    read(socket, XFRM_MSG_GETPOLICY, |message| match message {
        XfrmMessage::AddPolicy(message) => {
            policy::read(message).filter(|policy| policy.port == port)
        }
        _ => None,
    })
}

/// Applies operations in order and returns one result each. An error's message names the operation.
/// A failure does not stop later operations.
///
/// # Errors
/// Returns the same errors as [`NetlinkSocket::request_all`].
pub fn apply_xfrm_operations(
    socket: &mut NetlinkSocket,
    operations: &[XfrmOperation],
) -> Result<Vec<Result<(), NetlinkError>>, NetlinkError> {
    let results = socket.request_all(operations.iter().map(|one| Ok(one.request())))?;
    let explained = results.into_iter().zip(operations).map(|(result, one)| {
        result.map_err(|error| NetlinkError::Refused {
            errno: error.errno(),
            message: Some(format!("{}: {error}", one.describe())),
        })
    });
    Ok(explained.collect())
}

fn read<T>(
    socket: &mut NetlinkSocket,
    kind: u16,
    select: impl Fn(&XfrmMessage) -> Option<T>,
) -> Result<Vec<T>, NetlinkError> {
    let request = NetlinkRequest {
        kind,
        flags: 0,
        payload: Vec::new(),
    };
    let mut found = Vec::new();
    for message in socket.dump(&request)? {
        found.extend(select(&decode(&message)?));
    }
    Ok(found)
}

impl XfrmOperation {
    pub(super) fn request(&self) -> NetlinkRequest {
        let message = match self {
            Self::AddState { state } => XfrmMessage::AddSa(state::new_message(state)),
            Self::DeleteState { state } => XfrmMessage::DeleteSa(state::delete_message(state)),
            Self::AddPolicy { policy } => XfrmMessage::AddPolicy(policy::new_message(policy)),
            Self::ReplacePolicy { policy } => {
                XfrmMessage::UpdatePolicy(policy::new_message(policy))
            }
            Self::DeletePolicy { policy } => {
                XfrmMessage::DeletePolicy(policy::delete_message(policy))
            }
        };
        encode(&message, 0)
    }

    fn describe(&self) -> String {
        match self {
            Self::AddState { state } => format!("add {state}"),
            Self::DeleteState { state } => format!("delete {state}"),
            Self::AddPolicy { policy } => format!("add {policy}"),
            Self::ReplacePolicy { policy } => format!("replace {policy}"),
            Self::DeletePolicy { policy } => format!("delete {policy}"),
        }
    }
}
