//! Writes services into the BPF maps, in the layout of `native/bpf/src/layout.h`.

use std::net::{IpAddr, SocketAddr};

use navstar_kernel::bpf::map::BpfMapHandle;
use navstar_kernel::bpf::object::LoadedBpfObject;

pub const TCP: u8 = 6;
pub const UDP: u8 = 17;

/// Encodes an IP address in 16 bytes, with IPv4 as `::ffff:a.b.c.d`.
pub fn encode_ip_as_16_bytes(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

pub fn encode_vip_key(vip: SocketAddr, protocol: u8) -> Vec<u8> {
    let mut key = encode_ip_as_16_bytes(vip.ip()).to_vec();
    key.extend(vip.port().to_be_bytes());
    key.extend([protocol, 0]);
    key
}

pub fn encode_endpoint(endpoint: SocketAddr) -> Vec<u8> {
    let mut bytes = encode_ip_as_16_bytes(endpoint.ip()).to_vec();
    bytes.extend(endpoint.port().to_be_bytes());
    bytes.extend([0, 0]);
    bytes
}

fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

/// Open handles to the maps that define services.
pub struct LoadBalancerBpfMaps {
    vips: BpfMapHandle,
    slots: BpfMapHandle,
    members: BpfMapHandle,
    ranges: BpfMapHandle,
}

fn assert_no_errors(errnos: Result<Vec<i32>, navstar_kernel::bpf::BpfError>) {
    assert_eq!(errnos.unwrap(), Vec::<i32>::new());
}

impl LoadBalancerBpfMaps {
    pub fn open(object: &LoadedBpfObject) -> Self {
        let open = |name| object.map(name).unwrap().try_clone().unwrap();
        Self {
            vips: open("vips"),
            slots: open("slots"),
            members: open("members"),
            ranges: open("ranges"),
        }
    }

    /// Writes a VIP with a single backend, or with none.
    pub fn write(&mut self, vip: SocketAddr, protocol: u8, backend: Option<SocketAddr>) {
        let key = encode_vip_key(vip, protocol);
        if let Some(backend) = backend.map(encode_endpoint) {
            let member = [key.clone(), backend.clone()].concat();
            assert_no_errors(self.members.update(&member, &words(&[1])));
            assert_no_errors(
                self.slots
                    .update(&[key.clone(), words(&[0])].concat(), &backend),
            );
        }
        let count = u32::from(backend.is_some());
        let value = words(&[count, 0, 0, count, 0, 0]);
        assert_no_errors(self.vips.update(&key, &value));
    }

    /// Adds the VIP range `base/bits` at this index.
    pub fn reserve(&mut self, index: u32, base: IpAddr, bits: u32) {
        let bits = if base.is_ipv4() { bits + 96 } else { bits };
        let mask = u128::MAX.checked_shl(128 - bits).unwrap_or(0).to_be_bytes();
        let value = [
            encode_ip_as_16_bytes(base).to_vec(),
            mask.to_vec(),
            words(&[1, 0]),
        ]
        .concat();
        assert_no_errors(self.ranges.update(&words(&[index]), &value));
    }
}

/// Returns a counter of the `stats` map, summed over all CPUs.
pub fn read_bpf_stats_counter(object: &LoadedBpfObject, index: usize) -> u64 {
    let mut map = object.map("stats").unwrap().try_clone().unwrap();
    let size = map.layout().value_size;
    let values = map.dump().unwrap().values;
    values[index * size..(index + 1) * size]
        .chunks_exact(8)
        .map(|value| u64::from_ne_bytes(value.try_into().unwrap()))
        .sum()
}
