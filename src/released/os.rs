//! The operating system, for the server and for the tools: files, limits and error texts. See also
//! [`lockstep_host::os`].

pub use lockstep_host::os::errno_text;

pub mod amount {
    pub use lockstep_host::text::amount::{leading, parse, show_bytes};
}

pub mod background {
    pub use lockstep_host::os::background::{Background, lower_priority};
}

pub mod backup_dir {
    pub use lockstep_host::os::backup_dir::{list, newest_of};
}

pub mod cached_reads {
    pub use lockstep_host::os::cached_reads::only;
}

pub mod disk {
    pub use lockstep_host::os::disk::{DirLock, LogLock, RealDisk, free_bytes};
}

pub mod disk_space {
    pub use lockstep_host::os::disk_space::{DiskSpace, Work, retried};
}

pub mod host_name {
    pub use lockstep_host::os::host_name::host_name_of;
}

pub mod memory_lock {
    pub use lockstep_host::os::memory_lock::lock;
}

pub mod open_files {
    pub use lockstep_host::os::open_files::{Connections, connections, limit, threads};
}

pub mod queue {
    pub use lockstep_host::os::queue::{Closed, Receiver, Sender, queue};
}

pub mod replace {
    pub use lockstep_host::os::replace::Replacement;
}

pub mod steps {
    pub use lockstep_host::os::steps::{Machine, Steps};
}

pub mod text {
    pub use lockstep_host::text::lines::{Error, Line, Lines, distance, look_alike, read_all, strip_space, trim};
}

pub mod time {
    pub use lockstep_host::text::time::{parse, parse_at, show, unix_ms};
}

pub mod yaml {
    pub use lockstep_host::text::yaml::{Document, Error, Node, Value, parse};
}
