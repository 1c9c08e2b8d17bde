//! The clock, a client port, and a client that records frames.

pub(crate) mod clock;
#[allow(dead_code, unreachable_pub)]
#[path = "../../it/util/http2.rs"]
pub(crate) mod http2;
pub(crate) mod recorder;
pub(crate) mod server;

use lockstep_testing::wait;
