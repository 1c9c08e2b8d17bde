//! The primitives of [`super::queue`]. `tests/core/hand_offs/` compiles the queue with those of shuttle instead.

pub(super) use std::sync::atomic::AtomicUsize;
pub(super) use std::sync::{Condvar, Mutex, MutexGuard};
