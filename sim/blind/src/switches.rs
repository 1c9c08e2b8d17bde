//! The switches of the mutants. This file becomes the module `blind` in the copy of the core.
//!
//! `LOCKSTEP_BLIND` has a character for each mutant, and `1` switches it on. Whether on or off, a mutant reports on
//! standard error when it is first reached, and when its value first differs from the correct one.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Default)]
struct Switch {
    is_on: bool,
    was_reached: AtomicBool,
    has_differed: AtomicBool,
}

static SWITCHES: LazyLock<Vec<Switch>> = LazyLock::new(|| {
    let states = std::env::var("LOCKSTEP_BLIND").expect("LOCKSTEP_BLIND has a 0 or a 1 for each mutant");
    states.chars().map(|state| Switch { is_on: state == '1', ..Switch::default() }).collect()
});

pub(crate) fn keeps(id: usize) -> bool {
    choose(id, true, false)
}

pub(crate) fn unary<T: Copy + PartialEq>(id: usize, value: T, wrong: fn(T) -> T) -> T {
    choose(id, value, wrong(value))
}

pub(crate) fn binary<A: Copy, B: Copy, T: PartialEq>(
    id: usize,
    a: A,
    b: B,
    right: fn(A, B) -> T,
    wrong: fn(A, B) -> T,
) -> T {
    choose(id, right(a, b), wrong(a, b))
}

fn choose<T: PartialEq>(id: usize, right: T, wrong: T) -> T {
    let switch = &SWITCHES[id];
    let (flag, word) =
        if right == wrong { (&switch.was_reached, "reached") } else { (&switch.has_differed, "differs") };
    if !flag.load(Ordering::Relaxed) {
        flag.store(true, Ordering::Relaxed);
        eprintln!("blind {word} {id}");
    }
    if switch.is_on { wrong } else { right }
}
