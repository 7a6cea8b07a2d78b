//! Reads and changes links, addresses, routes, rules and neighbours over rtnetlink.
//!
//! Each kind of object has a file with a plain struct and its conversion to and from the messages
//! of `netlink-packet-route`. Only `apply`, `read` and `qdisc` perform I/O.

pub mod address;
pub mod apply;
pub mod codec;
pub mod fib;
pub mod link;
pub mod mac;
pub mod neighbour;
pub mod prefix;
pub mod qdisc;
pub mod read;
pub mod rule;

pub use address::Address;
pub use apply::{RtnetlinkOperation, apply_rtnetlink_operations};
pub use fib::{Route, RoutePath};
pub use link::{Link, LinkChange, NewLink, Vxlan};
pub use mac::Mac;
pub use neighbour::Neighbour;
pub use prefix::Prefix;
pub use read::{
    list_addresses, list_default_route_links, list_links, list_neighbours, list_routes, list_rules,
    look_up_paths, read_veth_peer_mac,
};
pub use rule::PolicyRoutingRule;
