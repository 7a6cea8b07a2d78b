//! The IPVS client, which reads and changes services and destinations over generic netlink.

use std::collections::HashSet;
use std::hash::Hash;

use super::codes::{FAMILY, command, top};
use super::service::{IpvsOperation, ObservedDestination, VirtualService, VirtualServiceKey};
use super::{decode, encode, explain};
use crate::netlink::{
    AttributeListBuilder, NetlinkError, NetlinkProtocol, NetlinkRequest, NetlinkSocket, generic,
};

/// The maximum number of attempts to get a consistent dump while the IPVS table keeps changing.
const MAX_DUMP_ATTEMPTS: u32 = 16;

/// An IPVS client for the network namespace of the thread that opened it. It should be the only
/// IPVS writer in that namespace.
#[derive(Debug)]
pub struct IpvsClient {
    socket: NetlinkSocket,
    family: u16,
}

impl IpvsClient {
    /// Opens a socket and resolves the IPVS family, which makes the kernel load `ip_vs` if it can.
    ///
    /// # Errors
    /// Returns [`NetlinkError::NotSupported`] without IPVS, and otherwise as
    /// [`NetlinkSocket::request`].
    pub fn open() -> Result<Self, NetlinkError> {
        let mut socket = NetlinkSocket::open(NetlinkProtocol::Generic)?;
        let family = generic::resolve_family_id(&mut socket, FAMILY)?;
        Ok(Self { socket, family })
    }

    /// Lists all IPVS services. `between` is called between the datagrams of the dump; tests use it
    /// to make concurrent changes.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Interrupted`] when they changed during every attempt.
    pub fn services(
        &mut self,
        between: &mut dyn FnMut(u32),
    ) -> Result<Vec<VirtualService>, NetlinkError> {
        let request = encode::request(
            self.family,
            command::GET_SERVICE,
            AttributeListBuilder::new(),
        )?;
        self.dump_consistent(&request, between, decode::service, |service| service.key)
    }

    /// Lists the destinations of a service. The list is also empty if the service does not exist,
    /// because the kernel reports no error in that case.
    ///
    /// # Errors
    /// Returns the same errors as [`IpvsClient::services`].
    pub fn destinations(
        &mut self,
        key: &VirtualServiceKey,
    ) -> Result<Vec<ObservedDestination>, NetlinkError> {
        let mut body = AttributeListBuilder::new();
        encode::put_service_key(&mut body, key);
        let request = encode::request(self.family, command::GET_DESTINATION, body)?;
        let decode = |payload: &[u8]| decode::destination(payload, key).map(Some);
        self.dump_consistent(&request, &mut |_| {}, decode, |observed| {
            observed.destination.endpoint()
        })
    }

    /// Applies operations in order and returns one result each. A failure gets an explanatory
    /// message and does not stop later operations.
    ///
    /// # Errors
    /// Returns the same errors as [`NetlinkSocket::request_all`].
    pub fn apply(
        &mut self,
        operations: &[IpvsOperation],
    ) -> Result<Vec<Result<(), NetlinkError>>, NetlinkError> {
        let family = self.family;
        let requests = operations.iter().map(|one| encode::operation(family, one));
        let results = self.socket.request_all(requests)?.into_iter();
        let explained = results.zip(operations).map(|(result, operation)| {
            result.map_err(|error| NetlinkError::Refused {
                errno: error.errno(),
                message: Some(explain::describe_errno(operation, error.errno())),
            })
        });
        Ok(explained.collect())
    }

    /// Returns the idle timeout of TCP connections, in seconds.
    ///
    /// # Errors
    /// Returns the same errors as [`IpvsClient::open`].
    pub fn tcp_timeout(&mut self) -> Result<u32, NetlinkError> {
        self.query(command::GET_CONFIG, decode::tcp_timeout)
    }

    /// Sets the idle timeout of TCP connections. The kernel ignores a value of 0.
    ///
    /// # Errors
    /// Returns `EINVAL` if the value exceeds the kernel's maximum.
    pub fn set_tcp_timeout(&mut self, seconds: u32) -> Result<(), NetlinkError> {
        let mut body = AttributeListBuilder::new();
        body.put_u32(top::TIMEOUT_TCP, seconds);
        let request = encode::request(self.family, command::SET_CONFIG, body)?;
        self.socket.request(&request).map(drop)
    }

    /// Returns the IPVS version, e.g. `1.2.1`.
    ///
    /// # Errors
    /// Returns the same errors as [`IpvsClient::open`].
    pub fn version(&mut self) -> Result<String, NetlinkError> {
        self.query(command::GET_INFO, decode::version)
    }

    fn query<T>(
        &mut self,
        command: u8,
        decode: fn(&[u8]) -> Result<T, NetlinkError>,
    ) -> Result<T, NetlinkError> {
        let request = encode::request(self.family, command, AttributeListBuilder::new())?;
        let responses = self.socket.request(&request)?;
        let response = responses.first().ok_or(NetlinkError::Malformed {
            what: "IPVS response",
        })?;
        decode(&response.payload)
    }

    /// Repeats a dump until it is consistent.
    ///
    /// IPVS never sets `NLM_F_DUMP_INTR` and resumes a dump by position, so a change between two
    /// datagrams can skip or repeat an object. A dump that fits one datagram is atomic. A longer
    /// one is accepted once two consecutive dumps list the same objects.
    fn dump_consistent<T, Name: Hash + Eq>(
        &mut self,
        request: &NetlinkRequest,
        between: &mut dyn FnMut(u32),
        decode: impl Fn(&[u8]) -> Result<Option<T>, NetlinkError>,
        name: impl Fn(&T) -> Name,
    ) -> Result<Vec<T>, NetlinkError> {
        let mut before: Option<HashSet<Name>> = None;
        for _ in 0..MAX_DUMP_ATTEMPTS {
            let mut datagrams = 0;
            let messages = self.socket.dump_observed(request, &mut || {
                datagrams += 1;
                between(datagrams);
            })?;
            let objects = messages
                .iter()
                .filter_map(|message| decode(&message.payload).transpose())
                .collect::<Result<Vec<T>, _>>()?;
            let names: HashSet<Name> = objects.iter().map(&name).collect();
            let is_distinct = names.len() == objects.len();
            // Accept the IPVS dump if it matches the previous dump, which shows that the table did
            // not change meanwhile. Also accept a dump that fits into one datagram, because the
            // kernel produces that atomically. The final `NLMSG_DONE` does not count as a datagram.
            if datagrams <= 1 || (is_distinct && before.as_ref() == Some(&names)) {
                return Ok(objects);
            }
            before = is_distinct.then_some(names);
        }
        Err(NetlinkError::Interrupted {
            attempts: MAX_DUMP_ATTEMPTS,
        })
    }
}
