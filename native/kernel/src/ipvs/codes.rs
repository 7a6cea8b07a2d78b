//! The command and attribute numbers of the IPVS netlink protocol.
//!
//! **Source:** `include/uapi/linux/ip_vs.h`

/// The generic netlink family name of IPVS (`IPVS_GENL_NAME`).
pub const FAMILY: &str = "IPVS";
/// The version of the IPVS netlink protocol (`IPVS_GENL_VERSION`).
pub const VERSION: u8 = 1;
/// The IPv4 address family, `AF_INET`.
pub const IPV4: u16 = 2;
/// The IPv6 address family, `AF_INET6`.
pub const IPV6_ADDRESS_FAMILY: u16 = 10;

/// The IPVS netlink commands (`IPVS_CMD_…`).
pub mod command {
    pub const NEW_SERVICE: u8 = 1;
    pub const SET_SERVICE: u8 = 2;
    pub const DELETE_SERVICE: u8 = 3;
    pub const GET_SERVICE: u8 = 4;
    pub const NEW_DESTINATION: u8 = 5;
    pub const SET_DESTINATION: u8 = 6;
    pub const DELETE_DESTINATION: u8 = 7;
    pub const GET_DESTINATION: u8 = 8;
    pub const SET_CONFIG: u8 = 12;
    pub const GET_CONFIG: u8 = 13;
    pub const GET_INFO: u8 = 15;
}

/// The top-level attributes of an IPVS netlink message (`IPVS_CMD_ATTR_…`).
pub mod top {
    pub const SERVICE: u16 = 1;
    pub const DESTINATION: u16 = 2;
    pub const TIMEOUT_TCP: u16 = 4;
}

/// The netlink attributes of a virtual service (`IPVS_SVC_ATTR_…`).
pub mod service {
    pub const FAMILY: u16 = 1;
    pub const PROTOCOL: u16 = 2;
    pub const ADDRESS: u16 = 3;
    pub const PORT: u16 = 4;
    pub const MARK: u16 = 5;
    pub const SCHEDULER: u16 = 6;
    pub const FLAGS: u16 = 7;
    pub const TIMEOUT: u16 = 8;
    pub const NETMASK: u16 = 9;
}

/// The flags of a virtual service (`IP_VS_SVC_F_…`). The kernel also sets the internal flag 0x2 on
/// every service.
pub mod flag {
    pub const PERSISTENT: u32 = 0x1;
    pub const ONE_PACKET: u32 = 0x4;
    /// IPVS reserves three bits of a service's flags for scheduler-specific options. This is the
    /// position of the lowest one.
    pub const SCHEDULER_SHIFT: u32 = 3;
}

/// The netlink attributes of a destination, or real server (`IPVS_DEST_ATTR_…`).
pub mod destination {
    pub const ADDRESS: u16 = 1;
    pub const PORT: u16 = 2;
    pub const FORWARDING: u16 = 3;
    pub const WEIGHT: u16 = 4;
    pub const UPPER_THRESHOLD: u16 = 5;
    pub const LOWER_THRESHOLD: u16 = 6;
    pub const ACTIVE_CONNECTIONS: u16 = 7;
    pub const INACTIVE_CONNECTIONS: u16 = 8;
    pub const PERSISTENT_CONNECTIONS: u16 = 9;
    pub const STATISTICS: u16 = 10;
    pub const FAMILY: u16 = 11;
    pub const STATISTICS_64: u16 = 12;
}

/// The netlink attribute that holds the IPVS version (`IPVS_INFO_ATTR_VERSION`).
pub const INFO_ATTR_VERSION: u16 = 1;
