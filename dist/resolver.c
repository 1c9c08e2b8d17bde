// Linked into the static programs: they look names up in /etc/hosts and DNS, whatever /etc/nsswitch.conf says.
//
// These two sources are part of glibc since 2.34. For any other, such as myhostname or sss, a static program would load
// a library of the host, and with it the host's C library, which may be of another version and crashes the program.

#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "a static program needs glibc 2.34 or newer to resolve names without libraries"
#endif

__attribute__((constructor)) static void use_built_in_sources(void) {
    __nss_configure_lookup("hosts", "files dns");
    // Rust's standard library looks the home directory up if HOME is unset.
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("services", "files");
}
