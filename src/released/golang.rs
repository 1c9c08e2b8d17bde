//! Go's text formats, as etcd and etcdctl print and read them: strings, base64, durations, numbers, sizes, times. See
//! also [`lockstep_host::golang`].

pub use lockstep_host::golang::{
    NumberError, base64, escape_path, escape_query, format_duration, hex16, human_bytes, int, json_string, log_string,
    now_iso8601, parse_bool, parse_duration, parse_id, parse_int, printable, quote, uint, unescape_url, unquote,
};

pub mod json_scan {
    pub use lockstep_host::golang::json_scan::{Scanner, Step, check};
}

pub mod v2 {
    pub use lockstep_host::golang::v2::{begin, end, time};
}
