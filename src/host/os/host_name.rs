//! The host name of an IP address.

use std::ffi::CStr;
use std::net::{IpAddr, SocketAddr};
use std::ptr;

use rustix::net::SocketAddrAny;

/// The maximum length of a host name, with the NUL that ends it.
const HOST_NAME_BYTES_MAX: usize = 1_025;

/// Asks the operating system, which looks into `/etc/hosts` and asks DNS. This can take seconds. `None`: the address
/// has no name.
pub(crate) fn host_name_of(address: IpAddr) -> Option<String> {
    let socket = SocketAddrAny::from(SocketAddr::new(address, 0));
    let mut name = [0u8; HOST_NAME_BYTES_MAX];
    // SAFETY: both pointers are valid for the length that follows them, and no service name is asked for.
    let code = unsafe {
        libc::getnameinfo(
            socket.as_ptr().cast(),
            socket.addr_len(),
            name.as_mut_ptr().cast(),
            name.len() as libc::socklen_t,
            ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    };
    if code != 0 {
        return None;
    }
    CStr::from_bytes_until_nul(&name).ok()?.to_str().ok().map(str::to_owned)
}
