//! The v2 API with arbitrary input: the fields of HTTP requests, log entries, and rows of a received snapshot. After
//! any log entries, the rows that they have written can be loaded again, and give the same tree.
#![no_main]

use std::collections::BTreeMap;

use libfuzzer_sys::fuzz_target;
use lockstep_core::member::v2::{Rows, State};
use lockstep_host::golang::unescape_url as unescape;
use lockstep_proto::etcdserverpb::V2Request;
use lockstep_server::v2::form::{Form, is_form};
use prost::Message;

#[derive(Default)]
struct Memory(BTreeMap<Vec<u8>, Vec<u8>>);

impl Rows for Memory {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.0.insert(key.to_vec(), value.to_vec());
    }

    fn delete(&mut self, key: &[u8]) {
        self.0.remove(key);
    }
}

fuzz_target!(|data: &[u8]| {
    let _ = (Form::default().add(data), is_form(data), unescape(data, false));
    let chunks: Vec<&[u8]> = data.split(|byte| *byte == b'\n').collect();
    let _ = State::load(chunks.chunks_exact(2).map(|row| (row[0].to_vec(), row[1].to_vec())).collect());

    let (mut state, mut rows) = (State::default(), Memory::default());
    for (at, chunk) in chunks.iter().enumerate() {
        // Plain chunks reach the tree more often than those that must decode as a message.
        let plain = || {
            let methods = ["PUT", "POST", "DELETE", "QGET", "SYNC"];
            let (method, path) = (methods[at % methods.len()].to_owned(), [b"/1/", *chunk].concat());
            V2Request { method, path, val: chunk.to_vec(), recursive: at % 3 == 0, time: 1, ..V2Request::default() }
        };
        let _ = state.apply(&V2Request::decode(*chunk).unwrap_or_else(|_| plain()), &mut rows);
    }
    let mut loaded = State::load(rows.0.into_iter().collect()).expect("the rows of a tree");
    assert_eq!(loaded.index(), state.index());
    assert!(loaded.get(b"/").expect("the root").node == state.get(b"/").expect("the root").node);
});
