//! The [`Fault`] that the kinds of this folder build from their parameters.

use std::fmt;

use super::change::Change;
use super::{Fault, World};
use crate::network::Impairment;

type Action<T> = Box<dyn Fn(&mut World) -> T>;
type Impairments = Box<dyn Fn(&[u64]) -> Vec<Impairment>>;

/// The fields are the answers to the methods of [`Fault`].
pub(super) struct BuiltIn {
    pub kind: &'static str,
    pub members: Vec<u64>,
    /// The scenario line after the name of the kind.
    pub words: String,
    pub inject: Action<Result<(), String>>,
    pub heal: Action<()>,
    pub lasts_us: Option<u64>,
    pub changes: Vec<Change>,
    pub loses: Option<u64>,
    pub impairments: Option<Impairments>,
}

impl BuiltIn {
    /// A fault that takes effect at one moment.
    pub(super) fn new(
        kind: &'static str,
        members: Vec<u64>,
        words: String,
        inject: impl Fn(&mut World) -> Result<(), String> + 'static,
    ) -> BuiltIn {
        let (inject, heal): (Action<_>, Action<_>) = (Box::new(inject), Box::new(|_| {}));
        BuiltIn { kind, members, words, inject, heal, lasts_us: None, changes: vec![], loses: None, impairments: None }
    }

    /// Makes the fault last until `heal` undoes it.
    pub(super) fn lasting(self, lasts_us: u64, heal: impl Fn(&mut World) + 'static) -> BuiltIn {
        BuiltIn { lasts_us: Some(lasts_us), heal: Box::new(heal), ..self }
    }

    pub(super) fn boxed(self) -> Box<dyn Fault> {
        Box::new(self)
    }
}

impl Fault for BuiltIn {
    fn kind(&self) -> &'static str {
        self.kind
    }

    fn members(&self) -> Vec<u64> {
        self.members.clone()
    }

    fn lasts_us(&self) -> Option<u64> {
        self.lasts_us
    }

    fn changes(&self) -> Vec<Change> {
        self.changes.clone()
    }

    fn loses(&self) -> Option<u64> {
        self.loses
    }

    fn impairments(&self, ids: &[u64]) -> Option<Vec<Impairment>> {
        self.impairments.as_ref().map(|of| of(ids))
    }

    fn strike(&self, world: &mut World) -> Result<(), String> {
        (self.inject)(world)
    }

    fn end(&self, world: &mut World) {
        (self.heal)(world);
    }
}

impl fmt::Display for BuiltIn {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.kind, self.words)
    }
}

impl fmt::Debug for BuiltIn {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}
