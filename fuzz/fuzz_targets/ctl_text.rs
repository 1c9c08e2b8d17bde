//! Parses arbitrary text as the transaction that `lockstepctl txn` reads. The result may be an error. The same text
//! with a byte order mark, with CRLF line ends or in UTF-16 must give the same result.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lockstep_ctl::commands::txn;
use lockstep_fuzz::encodings;
use lockstep_proto::etcdserverpb::TxnRequest;

fuzz_target!(|data: &[u8]| encodings::check(data, read));

fn read(text: &[u8]) -> Result<TxnRequest, Option<String>> {
    txn::read(text, true, |_| ()).map_err(|failure| failure.message)
}
