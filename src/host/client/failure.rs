//! How a command fails: its exit code and its text.

/// etcdctl's exit codes.
pub mod code {
    pub const OK: u8 = 0;
    pub const ERROR: u8 = 1;
    pub const BAD_CONNECTION: u8 = 2;
    /// Input that cannot be used, such as a transaction that does not parse.
    pub const INVALID_INPUT: u8 = 3;
    /// A known flag with an unknown or unsupported value.
    pub const BAD_FEATURE: u8 = 4;
    /// A watch has ended early, or `snapshot save` has failed.
    pub const INTERRUPTED: u8 = 5;
    pub const BAD_ARGS: u8 = 128;
}

/// The failure of a command: the exit code, and the text that is printed after `Error: `.
#[derive(Debug)]
pub struct Failure {
    pub code: u8,
    pub message: Option<String>,
    /// A line of the log, which is printed instead.
    pub logged: Option<String>,
}

impl Failure {
    pub fn new(code: u8, message: impl Into<String>) -> Failure {
        Failure { code, message: Some(message.into()), logged: None }
    }

    /// A failure whose text has been printed already.
    pub fn silent(code: u8) -> Failure {
        Failure { code, message: None, logged: None }
    }

    /// An error that is printed as a log line.
    pub(crate) fn logged(line: String) -> Failure {
        Failure { code: code::ERROR, message: None, logged: Some(line) }
    }
}
