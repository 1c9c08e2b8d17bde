//! The thread that looks at all of a member's deadlines ten times a second, and wakes other threads only if they have
//! work. A timer of their own would wake each of them two or three times for a look, which is most of what an idle
//! member costs.

use std::convert::Infallible;
use std::time::{Duration, Instant as StdInstant};

use lockstep_host::os::queue::Receiver;

use crate::node::Node;
use crate::telemetry::load;

pub(crate) const TICK: Duration = Duration::from_millis(100);

/// Runs until the sender of `running` is dropped.
pub(super) fn run(node: &Node, running: Receiver<Infallible>) {
    node.telemetry.load.begin_period();
    let mut period_ends = StdInstant::now() + load::PERIOD;
    while running.wait(StdInstant::now() + TICK).is_ok() {
        node.tick();
        if StdInstant::now() >= period_ends {
            node.telemetry.load.begin_period();
            period_ends = StdInstant::now() + load::PERIOD;
        }
    }
}
