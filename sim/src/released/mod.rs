//! The names of earlier releases, as aliases and wrappers. No code of the simulator itself uses them.

pub(crate) mod methods;
pub mod watching;

pub mod asks {
    pub use crate::ops::{
        KEYS, LeaseOp as LeaseAsk, LockOp as LockAsk, OpAnswer as Told, WatchOp as WatchAsk, WatchSpec, prefix_end,
    };

    pub mod lease {
        pub use crate::ops::LeaseOp as LeaseAsk;
    }

    pub mod lock {
        pub use crate::ops::lock::{Entries, LockOp as LockAsk, guard, key};
    }

    pub mod watch {
        pub use crate::ops::watch::{WatchOp as WatchAsk, WatchSpec, cancel, progress};
    }
}

pub mod calm {
    pub use crate::quiet_cluster::QuietCluster as Calm;
}

pub(crate) mod check {
    pub use crate::check::WatchEvent as Heard;

    pub mod mirror {
        pub use crate::check::expected_log::{Mirror, Misfit, Terms};
    }

    pub mod progress {
        pub use crate::check::liveness::Progress;
    }

    pub mod space {
        pub use crate::check::nospace::Space;
    }
}

pub(crate) mod fault {
    pub use crate::fault::{DrawContext as Sight, drawable_kinds as weather};

    pub mod loss {
        pub use crate::fault::message_loss::KIND;
    }

    pub mod out {
        pub use crate::fault::left_out::{KIND, LeftOut as Out};
    }

    pub mod rot {
        pub use crate::fault::bit_flip::{STORE, WAL};
    }
}

pub mod host {
    pub use crate::runner::{fresh, run, run_bare};
}

pub mod keeping {
    pub use crate::lease_driver::Keeping;
}

pub mod lab {
    pub use crate::scripted_cluster::{ScriptedCluster as Lab, compare_and_swap, put};
}

pub mod meter {
    pub use crate::profiler::{Inside, Part, inside, sample as look, watch_this_thread};
}

pub(crate) mod timeline {
    pub use crate::timeline::ProcessRun as Life;
}
