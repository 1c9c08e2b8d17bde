//! Returns free memory to the system. mimalloc does that only after a second, and only while the program allocates.

use mimalloc as _;

unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// For the end of work that has freed much memory. It does nothing in a program with another allocator.
pub(super) fn release() {
    mi_collect(true);
}
