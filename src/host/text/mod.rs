//! Text as people write it.
//!
//! ```text
//! amount   sizes and counts
//! lines    lines in the encodings and with the line ends that editors choose
//! time     moments in time
//! yaml     YAML as a tree with line numbers
//! ```

pub mod amount;
pub mod lines;
pub mod time;
pub mod yaml;

/// Whether a program's file has this name, with or without a version, as `etcd3` and `etcd-v3.7.5` have.
pub fn is_called(file_name: &str, name: &str) -> bool {
    let version = file_name.strip_prefix(name).map(|rest| rest.trim_start_matches(['-', '_', '.', 'v']));
    file_name == name || version.is_some_and(|version| version.starts_with(|c: char| c.is_ascii_digit()))
}
