//! Lists the qdiscs, which show whether an interface shapes or filters traffic.
//!
//! **Source:** `include/uapi/linux/pkt_sched.h`

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{TcHandle, TcMessage};

use super::codec::encode;
use crate::netlink::{NetlinkError, NetlinkSocket, parse_attributes};

const TCA_KIND: u16 = 1;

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
    for minor in [TcHandle::MIN_INGRESS, TcHandle::MIN_EGRESS] {
        let mut message = TcMessage::default();
        message.header.index = link_index.cast_signed();
        message.header.parent = TcHandle {
            major: u16::MAX,
            minor,
        };
        let request = RouteNetlinkMessage::GetTrafficFilter(message);
        if !socket.dump(&encode(&request, 0))?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}
