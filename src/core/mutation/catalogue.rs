//! The table of all deliberate bugs.

#[cfg(feature = "simulation")]
use std::cell::Cell;

use super::COMPILED_IN;
use super::groups::*;

/// The description of a mutation, in addition to its doc comment. The methods of [`Mutation`] explain the fields.
struct Row {
    name: &'static str,
    about: &'static str,
    source: &'static str,
    checkers: &'static [&'static str],
    trigger: &'static [&'static str],
    members: u64,
    knobs: &'static [(&'static str, u64)],
    faults: &'static [&'static str],
}

const MEMBERS: u64 = 5;

macro_rules! mutations {
    ($($(#[doc = $doc:literal])+ $variant:ident $name:literal {
        about: $about:expr,
        source: $source:expr,
        checkers: $checkers:expr,
        trigger: $trigger:expr,
        $(members: $members:expr,)?
        knobs: $knobs:expr,
        $(faults: [$($fault:literal),*],)?
    })+) => {
        /// One deliberate bug. The doc comment of each variant says what happens, and how the bug shows.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mutation {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl Mutation {
            /// All mutations, in the order of the table that `lockstep-sim mutants` prints.
            pub const ALL: &[Mutation] = &[$(Mutation::$variant,)+];

            fn row(self) -> &'static Row {
                match self {
                    $(Mutation::$variant => &Row {
                        name: $name,
                        about: $about,
                        source: $source,
                        checkers: $checkers,
                        trigger: $trigger,
                        members: [$($members,)? MEMBERS][0],
                        knobs: &$knobs,
                        faults: &[$($($fault),*)?],
                    },)+
                }
            }
        }
    };
}

/// Gathers the rows of the listed files, in order, and declares [`Mutation`] with them.
macro_rules! collect {
    ([$file:ident $($files:ident)*] [$($rows:tt)*] $($new:tt)*) => {
        super::$file::append_rows! { [$($files)*] [$($rows)* $($new)*] }
    };
    ([] [$($rows:tt)*] $($new:tt)*) => {
        mutations! { $($rows)* $($new)* }
    };
}

collect! {
    [
        durability restarts consensus requests watches users v2 leases stalls archive upkeep fairness failover repair
        operators
    ] []
}

impl Mutation {
    /// The id of the mutation on the command line and in scenarios, such as `ack-before-fsync`.
    pub fn name(self) -> &'static str {
        self.row().name
    }

    pub fn parse(name: &str) -> Option<Mutation> {
        Mutation::ALL.iter().copied().find(|mutation| mutation.name() == name)
    }

    /// A description of the bug in one line.
    pub fn about(self) -> &'static str {
        self.row().about
    }

    /// Where the bug is described, or how etcd prevents it. The text begins with the number of an etcd issue or CVE
    /// only if the mutation has the cause of that bug. A similar symptom is not enough.
    pub fn source(self) -> &'static str {
        self.row().source
    }

    /// The checkers whose failures count as a kill.
    pub fn checkers(self) -> &'static [&'static str] {
        self.row().checkers
    }

    /// The kinds of fault that trigger the bug. With all of them switched off, the mutation must survive. Empty if the
    /// bug needs no fault; the doc comment of the mutation then says why.
    pub fn trigger(self) -> &'static [&'static str] {
        self.row().trigger
    }

    #[cfg(feature = "simulation")]
    pub fn is_on(self) -> bool {
        ON.get() == Some(self)
    }

    /// The size of the cluster in which the bug shows.
    pub fn members(self) -> u64 {
        self.row().members
    }

    /// Knobs that make the bug likely to show. They override the values that a seed draws.
    pub fn knobs(self) -> &'static [(&'static str, u64)] {
        self.row().knobs
    }

    /// The kinds of fault that occur in the runs of this mutation. If the list is empty, each seed draws its own kinds.
    /// A list is given where drawn kinds would rarely combine in the right way.
    pub fn faults(self) -> &'static [&'static str] {
        self.row().faults
    }

    /// Switches this mutant, if any, on for this thread, and all others off. Panics if mutants are not [`COMPILED_IN`]:
    /// a run without the requested bug must not count as a run in which the bug survived.
    pub fn set(mutant: Option<Mutation>) {
        assert!(COMPILED_IN || mutant.is_none(), "this build contains no mutations: build with --features simulation");
        #[cfg(feature = "simulation")]
        ON.set(mutant);
    }
}

#[cfg(feature = "simulation")]
thread_local! {
    static ON: Cell<Option<Mutation>> = const { Cell::new(None) };
}
