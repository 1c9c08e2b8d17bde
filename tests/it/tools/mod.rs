//! The project's own tools: the simulator's program, the launcher of these tests, and the check of licences.

pub mod dependencies;
pub mod launcher;
pub mod sim_program;
