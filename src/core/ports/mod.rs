//! The interfaces between a member and its environment: [`clock`], [`dice`], [`network`], [`disk`] and
//! [`bucket`].
//!
//! In production, the clock and the network are in `server/`, the disk is in `os/`, and the dice are in [`dice`]
//! itself. The simulator's implementations are in `sim/`. One contract test checks the real disk and the simulated
//! one. This module must not use a real clock, socket or file.

pub mod bucket;
pub mod clock;
pub mod dice;
pub mod disk;
pub mod network;
