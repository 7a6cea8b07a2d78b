//! Drops the capabilities of the calling thread.
//!
//! **Source:** capabilities(7), capget(2), `include/uapi/linux/capability.h`

use nix::sys::prctl::set_no_new_privs;

use crate::errno::Errno;

/// The capability to bind ports below 1024.
pub const CAP_NET_BIND_SERVICE: u8 = 10;

/// `_LINUX_CAPABILITY_VERSION_3`, which splits each set into two 32-bit words.
const VERSION: u32 = 0x2008_0522;

/// Permanently drops all capabilities except `kept`, which must be below 32. Threads and programs
/// that are started afterwards inherit the restriction, even if they run as root.
///
/// # Errors
/// Returns the errno of the failed call.
pub fn drop_capabilities_except(kept: u8) -> Result<(), Errno> {
    // Shrinking the bounding set fails without CAP_SETPCAP. That is harmless, because
    // `no_new_privs` already stops `execve` from granting capabilities.
    for capability in (0..64).filter(|each| *each != kept) {
        let (capability, unused): (libc::c_ulong, libc::c_ulong) = (capability.into(), 0);
        // SAFETY: this option takes only integers, so no memory is accessed.
        unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, unused, unused, unused) };
    }
    set_no_new_privs()?;
    let mut header = [VERSION, 0];
    let mut words = [[0_u32; 3]; 2];
    // SAFETY: `header` has the layout of `__user_cap_header_struct`, and `words` that of the two
    // `__user_cap_data_struct` that version 3 writes. Both outlive the call.
    if unsafe { libc::syscall(libc::SYS_capget, header.as_mut_ptr(), words.as_mut_ptr()) } < 0 {
        return Err(Errno::last());
    }
    let [low, _] = words;
    let words = [low.map(|set| set & (1 << kept)), [0; 3]];
    // SAFETY: the layouts are the same as above, and the kernel only reads `words`.
    if unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), words.as_ptr()) } < 0 {
        return Err(Errno::last());
    }
    Ok(())
}
