//! Lists and removes the tc filters that navstar versions with NAT in BPF attached to interfaces.
//! It also lists the qdiscs, which show whether an interface shapes traffic.
//!
//! An interface has a single `clsact` qdisc, which navstar shared with other software. The filters
//! are recognized by name and priority. The qdisc stays when they are removed, because the kernel
//! drops an interface's outgoing packets while it adds or deletes any qdisc (`qdisc_graft`).
//!
//! **Source:** `include/uapi/linux/pkt_cls.h`, `net/sched/cls_bpf.c`

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{TcAttribute, TcFilterBpfOption, TcHandle, TcMessage, TcOption};
use serde::Serialize;

use super::codec::encode;
use super::read::dump;
use crate::netlink::{NetlinkError, NetlinkSocket, parse_attributes};

/// The tc priority of our filters. Filters with lower values run first.
const PRIORITY: u16 = 117;
/// `ETH_P_ALL` in network order.
const ALL_PROTOCOLS: u16 = 0x0003_u16.to_be();
const TCA_KIND: u16 = 1;

/// The tc hook of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TcDirection {
    /// Received packets, before they enter the network stack.
    Ingress,
    /// Transmitted packets, after they leave the network stack.
    Egress,
}

/// Both tc hooks of a link.
pub const TC_DIRECTIONS: [TcDirection; 2] = [TcDirection::Ingress, TcDirection::Egress];

/// One of navstar's tc filters on a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TcBpfFilter {
    /// The link's index.
    pub link_index: u32,
    /// The hook that the filter is attached to.
    pub direction: TcDirection,
    /// The filter's name, e.g. `navstar-enter`.
    pub name: String,
    /// The kernel's id of the BPF program.
    pub program_id: u32,
    #[serde(skip)]
    handle: TcHandle,
}

impl TcDirection {
    fn parent(self) -> TcHandle {
        let minor = match self {
            Self::Ingress => TcHandle::MIN_INGRESS,
            Self::Egress => TcHandle::MIN_EGRESS,
        };
        TcHandle {
            major: u16::MAX,
            minor,
        }
    }
}

/// Lists navstar's ingress and egress filters on these links. Deleted links are skipped.
///
/// # Errors
/// Returns [`NetlinkError`].
pub fn list_filters(
    socket: &mut NetlinkSocket,
    link_indexes: &[u32],
) -> Result<Vec<TcBpfFilter>, NetlinkError> {
    let mut found = Vec::new();
    for link_index in link_indexes {
        for direction in TC_DIRECTIONS {
            let all = read(socket, *link_index, direction)?;
            found.extend(
                all.iter()
                    .filter_map(|message| decode(message, *link_index, direction)),
            );
        }
    }
    Ok(found)
}

/// Removes navstar's filters from a link.
///
/// # Errors
/// Returns [`NetlinkError`]. A missing link or filter is not an error.
pub fn detach_tc_filters(socket: &mut NetlinkSocket, link_index: u32) -> Result<(), NetlinkError> {
    let present = list_filters(socket, &[link_index])?;
    for filter in &present {
        let message = filter_message(link_index, filter.direction, filter.handle.minor);
        let message = RouteNetlinkMessage::DelTrafficFilter(message);
        ignore_missing(request(socket, &message))?;
    }
    Ok(())
}

/// Lists the interface index and the kind of every qdisc, e.g. `(7, "tbf")`. The options of the
/// qdiscs are not decoded, because the decoder does not know every kind. A `clsact` qdisc
/// without filters is omitted, because it does not affect packets.
///
/// # Errors
/// Returns [`NetlinkError`].
pub fn list_qdiscs(socket: &mut NetlinkSocket) -> Result<Vec<(u32, String)>, NetlinkError> {
    let request = RouteNetlinkMessage::GetQueueDiscipline(TcMessage::default());
    let responses = socket.dump(&encode(&request, 0))?;
    let qdiscs = responses.iter().filter_map(|response| {
        let (&[_, _, _, _, a, b, c, d, ..], rest) = response.payload.split_first_chunk::<20>()?;
        let kind =
            parse_attributes(rest).find_map(|it| it.ok().filter(|it| it.kind == TCA_KIND))?;
        let kind = String::from_utf8_lossy(kind.payload).replace('\0', "");
        Some((u32::from_ne_bytes([a, b, c, d]), kind))
    });
    let mut effective = Vec::new();
    for (link_index, kind) in qdiscs {
        if kind != "clsact" || has_filters(socket, link_index)? {
            effective.push((link_index, kind));
        }
    }
    Ok(effective)
}

fn has_filters(socket: &mut NetlinkSocket, link_index: u32) -> Result<bool, NetlinkError> {
    for direction in TC_DIRECTIONS {
        let request = encode(&dump_request(link_index, direction), 0);
        if !socket.dump(&request)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn dump_request(link_index: u32, direction: TcDirection) -> RouteNetlinkMessage {
    let mut message = TcMessage::default();
    message.header.index = link_index.cast_signed();
    message.header.parent = direction.parent();
    RouteNetlinkMessage::GetTrafficFilter(message)
}

fn filter_message(link_index: u32, direction: TcDirection, minor: u16) -> TcMessage {
    let mut message = TcMessage::default();
    message.header.index = link_index.cast_signed();
    message.header.parent = direction.parent();
    message.header.handle = TcHandle { major: 0, minor };
    message.header.info = u32::from(PRIORITY) << 16 | u32::from(ALL_PROTOCOLS);
    message
}

fn request(socket: &mut NetlinkSocket, message: &RouteNetlinkMessage) -> Result<(), NetlinkError> {
    socket.request(&encode(message, 0)).map(drop)
}

/// Ignores the errors for a missing filter (`ENOENT`), link (`ENODEV`) or qdisc (`EINVAL`).
fn ignore_missing(outcome: Result<(), NetlinkError>) -> Result<(), NetlinkError> {
    match outcome {
        Err(error) if matches!(error.errno().0, libc::ENOENT | libc::ENODEV | libc::EINVAL) => {
            Ok(())
        }
        outcome => outcome,
    }
}

/// Dumps all filters on one hook of a link, including third-party ones.
fn read(
    socket: &mut NetlinkSocket,
    link_index: u32,
    direction: TcDirection,
) -> Result<Vec<TcMessage>, NetlinkError> {
    let request = dump_request(link_index, direction);
    dump(socket, "filter", &request, |message| match message {
        RouteNetlinkMessage::NewTrafficFilter(filter) => Some(filter),
        _ => None,
    })
}

/// Decodes one of navstar's tc filters. Returns `None` for third-party filters, and for the empty
/// entry that the kernel dumps before the filters of each priority.
fn decode(message: &TcMessage, link_index: u32, direction: TcDirection) -> Option<TcBpfFilter> {
    if message.header.info >> 16 != u32::from(PRIORITY) {
        return None;
    }
    let (mut name, mut program_id) = (None, None);
    for attribute in &message.attributes {
        let TcAttribute::Options(options) = attribute else {
            continue;
        };
        for option in options {
            match option {
                TcOption::Bpf(TcFilterBpfOption::ProgName(text)) => name = Some(text.clone()),
                TcOption::Bpf(TcFilterBpfOption::ProgId(id)) => program_id = Some(*id),
                _ => {}
            }
        }
    }
    Some(TcBpfFilter {
        link_index,
        direction,
        name: name.filter(|name| name.starts_with("navstar-"))?,
        program_id: program_id?,
        handle: message.header.handle,
    })
}
