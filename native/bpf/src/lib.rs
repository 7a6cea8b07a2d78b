//! Embeds the BPF object files that `build.rs` compiles from the C sources in this directory.
#![forbid(unsafe_code)]

/// Aligns an embedded ELF file to 8 bytes, because the loader reads its headers in place.
#[repr(C, align(8))]
struct Aligned<T: ?Sized>(T);

static L4LB: &Aligned<[u8]> = &Aligned(*include_bytes!(concat!(env!("OUT_DIR"), "/l4lb.bpf.o")));
static OVERLAY: &Aligned<[u8]> =
    &Aligned(*include_bytes!(concat!(env!("OUT_DIR"), "/overlay.bpf.o")));

/// Returns the compiled BPF object file with this name, e.g. `l4lb`, aligned to 8 bytes.
#[must_use]
pub fn find_compiled_bpf_object(name: &str) -> Option<&'static [u8]> {
    match name {
        "l4lb" => Some(&L4LB.0),
        "overlay" => Some(&OVERLAY.0),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_an_aligned_bpf_elf_file() {
        let bytes = find_compiled_bpf_object("l4lb").unwrap();
        assert_eq!(bytes.as_ptr().align_offset(8), 0);
        // ELF, 64 bit, little-endian; machine 247 is EM_BPF.
        assert_eq!(&bytes[..6], b"\x7fELF\x02\x01");
        assert_eq!(&bytes[18..20], &247_u16.to_le_bytes());
    }

    #[test]
    fn returns_none_for_an_unknown_object() {
        assert_eq!(find_compiled_bpf_object("l7lb"), None);
    }
}
