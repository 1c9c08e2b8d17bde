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
