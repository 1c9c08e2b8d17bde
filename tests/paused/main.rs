//! Limits, deadlines and retries, on a paused clock. Servers and clients run on the test's thread, so each test asserts
//! exact times, in milliseconds since its start, and waits for none of them. `tests/it` checks the same features with
//! processes, and compares them with etcd.

mod beats;
mod bodies;
mod budgets;
mod client;
mod connections;
mod deadlines;
mod health;
mod logins;
mod pings;
mod shutdown;
mod stalled_readers;
mod util;
