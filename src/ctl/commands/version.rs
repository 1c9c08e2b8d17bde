//! `version`: prints the versions of this program and of the API. It contacts no server.

use crate::{API_VERSION, Context, Failure, emit, version};

pub fn run(context: &mut Context) -> Result<(), Failure> {
    let program = &context.program;
    emit(format!("{program} version: {}\nAPI version: {API_VERSION}\n", version(program)).as_bytes());
    Ok(())
}
