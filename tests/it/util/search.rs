//! Searches large files. A loop over their bytes takes seconds in an unoptimised build.

/// The offsets of all occurrences of `needle`.
pub fn positions(bytes: &[u8], needle: &[u8]) -> Vec<usize> {
    let find_from = |start: usize| {
        let rest = bytes.get(start..)?;
        // SAFETY: memmem(3) reads only within the two slices.
        let found = unsafe { libc::memmem(rest.as_ptr().cast(), rest.len(), needle.as_ptr().cast(), needle.len()) };
        (!found.is_null()).then(|| found.addr() - bytes.as_ptr().addr())
    };
    std::iter::successors(find_from(0), |last| find_from(last + 1)).collect()
}
