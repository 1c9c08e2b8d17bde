//! A part of a block that two indexes may have in common.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// A change copies the value first, if another index has it, too.
#[derive(Clone, Debug, Default)]
pub(super) struct Shared<T>(Arc<T>);

impl<T: PartialEq> Shared<T> {
    /// Takes the memory of `other`, if that has the same value.
    pub(super) fn share(&mut self, other: &Shared<T>) {
        if self.0 == other.0 {
            self.0 = other.0.clone();
        }
    }
}

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Shared<T> {
        Shared(Arc::new(value))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}
