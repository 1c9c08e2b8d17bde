//! `options`: prints the global flags.

use crate::{Context, Failure, GLOBAL, emit, tree};

pub fn run(_: &mut Context) -> Result<(), Failure> {
    emit(format!("The following options can be passed to any command:\n\n{}", tree::options(GLOBAL)).as_bytes());
    Ok(())
}
