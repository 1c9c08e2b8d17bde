//! Paths of the tree: `/`, or names that each follow a slash. They are bytes, because etcd does not require UTF-8.

/// Makes a path absolute and removes empty names, `.` and `..`, like Go's `path.Clean`.
pub fn clean(path: &[u8]) -> Vec<u8> {
    let mut clean = Vec::with_capacity(path.len() + 1);
    for name in path.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => clean.truncate(clean.iter().rposition(|byte| *byte == b'/').unwrap_or_default()),
            name => {
                clean.push(b'/');
                clean.extend_from_slice(name);
            }
        }
    }
    if clean.is_empty() {
        clean.push(b'/');
    }
    clean
}

/// Like [`clean`], but keeps a slash at the end.
pub fn clean_with_slash(path: &[u8]) -> Vec<u8> {
    let mut clean = clean(path);
    if path.ends_with(b"/") && clean != b"/" {
        clean.push(b'/');
    }
    clean
}

/// The names in a clean path, each with the part of the path that ends with it.
pub fn steps(path: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let names = path.split(|byte| *byte == b'/').skip(1).filter(|name| !name.is_empty());
    names.scan(0, move |end, name| {
        *end += 1 + name.len();
        Some((name, &path[..*end]))
    })
}

/// Splits a clean path into the directory and the name. The name of `/` is empty.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    let slash = path.iter().rposition(|byte| *byte == b'/').unwrap_or_default();
    (&path[..slash.max(1)], &path[slash + 1..])
}

/// Appends a name to a clean path.
pub fn push(path: &mut Vec<u8>, name: &[u8]) {
    if path.last() != Some(&b'/') {
        path.push(b'/');
    }
    path.extend_from_slice(name);
}

/// Whether `path` is `directory` or lies below it. Both are clean.
pub fn is_within(directory: &[u8], path: &[u8]) -> bool {
    let rest = path.strip_prefix(directory);
    rest.is_some_and(|rest| rest.is_empty() || rest[0] == b'/' || directory == b"/")
}

/// Whether a name is hidden: a response about a directory leaves it out.
pub fn is_hidden(name: &[u8]) -> bool {
    name.first() == Some(&b'_')
}

/// Whether the node at `key` is hidden from a watcher of `directory`. Nodes above the directory are not.
pub fn hides(directory: &[u8], key: &[u8]) -> bool {
    let below = key.get(directory.len()..).unwrap_or_default();
    below.split(|byte| *byte == b'/').any(is_hidden)
}
