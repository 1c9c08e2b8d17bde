//! `lockstep-sim real`: hands over to the program `lockstep-lab`, which has the sockets, TLS and gRPC that the
//! simulator does without.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::{Console, Outcome};

const PROGRAM: &str = "lockstep-lab";

#[derive(clap::Args, Debug)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    /// `lockstep-sim real --help` lists them
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    options: Vec<OsString>,
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    let own = console.program.as_ref().ok_or_else(|| format!("inside another program, run {PROGRAM} instead"))?;
    let lab = own.with_file_name(PROGRAM);
    let error = Command::new(&lab).args(args.options).exec();
    Err(format!("cannot run {}: {error}; `make lab` builds it", lab.display()).into())
}
