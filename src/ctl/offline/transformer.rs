//! Runs the program of `migrate --transformer`, which converts nodes of the v2 API to keys of the v3 API. The format is
//! that of etcd 3.4.
//!
//! ```text
//! standard input    each node as a JSON object, as the v2 API shows it
//! standard output   for each key, the length of the next field as a little-endian i64, and a marshalled `KeyValue`
//! ```

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use lockstep_core::member::v2::Image;
use lockstep_host::golang::v2::{begin, end};
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;

use super::file::reason;
use super::migrate::Item;

/// Converts nodes with the program.
pub(crate) fn run(program: &Path, items: &[Item<'_>]) -> Result<Vec<KeyValue>, String> {
    let shown = program.display();
    let started = Command::new(program).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = started.map_err(|error| format!("{shown}: {}", reason(&error)))?;
    let (input, output) = (child.stdin.take().expect("a pipe"), child.stdout.take().expect("a pipe"));
    let kvs = thread::scope(|scope| {
        // The program may end without reading everything. Then its exit code says whether that is an error.
        scope.spawn(move || write_items(BufWriter::new(input), items));
        read_keys(BufReader::new(output))
    });
    let status = child.wait().map_err(|error| format!("{shown}: {}", reason(&error)))?;
    if !status.success() {
        return Err(format!("{shown}: {status}"));
    }
    kvs.map_err(|why| format!("{shown}: {why}"))
}

fn write_items(mut out: impl Write, items: &[Item<'_>]) -> io::Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i64);
    for item in items {
        let (mut json, image) = (Vec::new(), Image::of(item.node, now));
        begin(&mut json, item.key, &image);
        end(&mut json, image.modified, image.created);
        out.write_all(&json)?;
    }
    out.flush()
}

fn read_keys(mut output: impl Read) -> Result<Vec<KeyValue>, String> {
    let mut kvs = Vec::new();
    loop {
        let mut length = Vec::new();
        output.by_ref().take(8).read_to_end(&mut length).map_err(|error| reason(&error))?;
        if length.is_empty() {
            return Ok(kvs);
        }
        let cut = || format!("its output ends within key {}", kvs.len() + 1);
        let length = i64::from_le_bytes(length.try_into().map_err(|_| cut())?);
        let length = u64::try_from(length).map_err(|_| format!("the length of key {} is negative", kvs.len() + 1))?;
        let mut kv = Vec::new();
        output.by_ref().take(length).read_to_end(&mut kv).map_err(|error| reason(&error))?;
        if (kv.len() as u64) < length {
            return Err(cut());
        }
        let kv = KeyValue::decode(&*kv).map_err(|e| format!("key {} is not a KeyValue: {e}", kvs.len() + 1))?;
        kvs.push(kv);
    }
}
