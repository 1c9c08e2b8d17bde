//! Helpers that several test modules share.
//!
//! * `Cluster` starts members of Lockstep or etcd. It is built on `Process`, which starts any command line.
//! * `Client` sends requests, and `Ctl` runs `lockstepctl`.
//! * `eventually` waits for a condition.
//!
//! `Client` sends each request once. `Cluster::set` and `Cluster::value` repeat a request, and are for a test's set-up.
//! `Leadership::check` repeats a request only if the leader has changed. A test that an election would disturb adds the
//! flag `STEADY`, which sets an election timeout of 5 s. A test that is not about the disk may switch fsync off.

pub mod azurite;
pub mod certificates;
pub mod client;
pub mod cluster;
pub mod collector;
pub mod ctl;
pub mod differences;
pub mod disks;
pub mod generator;
pub mod http;
pub mod http2;
pub mod leadership;
pub mod load;
pub mod metrics;
pub mod model;
pub mod objects;
pub mod oracle;
pub mod parallel;
pub mod preload;
pub mod process;
pub mod release;
pub mod request;
pub mod s3;
pub mod search;
pub mod steady;
pub mod target;
pub mod thread_time;
pub mod volume;
pub mod watch;
pub mod yaml;

use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
pub use lockstep_testing::{port, skip, small_disk, soak, wait};

/// Flags for several members whose test is about neither elections nor durability: a slow disk or a pause of a few
/// seconds causes no election.
pub const STEADY_WITHOUT_FSYNC: [&str; 2] = [cluster::STEADY, "--unsafe-no-fsync"];

/// A value that the store cannot compress, also not with the help of other such values.
pub fn noise(bytes: usize) -> Vec<u8> {
    static SEED: AtomicU64 = AtomicU64::new(0);
    let mut value = vec![0; bytes];
    // The cipher is written in assembler. A generator in unoptimised Rust takes longer than the server that stores it.
    let seed = u128::from(SEED.fetch_add(1, Ordering::Relaxed)).to_le_bytes();
    let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &seed).expect("a key of 16 bytes"));
    let nonce = Nonce::assume_unique_for_key([0; 12]);
    let _tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut value).expect("a value below 64 GiB");
    value
}
