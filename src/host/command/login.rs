//! The login flags of a command: `--user`, `--password` and `--auth-jwt-token`.
//!
//! A cluster without authentication needs no token and ignores a configured user and password.

use std::io::{IsTerminal, Write};
use std::sync::OnceLock;

use rustix::stdio::stdin;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use super::{Failure, code, say_error};
use crate::client::credentials::Identity;
use crate::pflag::Flags;
use crate::text::lines::Lines;

/// The names of the login flags: [`OWN`] for the cluster of the command, [`DESTINATION`] for the destination of
/// `make-mirror`.
#[derive(Clone, Copy, Debug)]
pub struct Names {
    pub user: &'static str,
    pub password: &'static str,
    pub token: Option<&'static str>,
    pub prompt: &'static str,
}

pub const OWN: Names =
    Names { user: "user", password: "password", token: Some("auth-jwt-token"), prompt: "Password: " };
pub(crate) const DESTINATION: Names =
    Names { user: "dest-user", password: "dest-password", token: None, prompt: "Destination Password: " };

impl Identity {
    /// Reads the login flags, and prompts for a missing password.
    pub fn read(flags: &Flags, names: Names) -> Result<Identity, Failure> {
        if let Some(token) = names.token.map(|name| flags.text(name)).filter(|token| !token.is_empty()) {
            let identity = Identity::default();
            identity.take(&token).map_err(|why| Failure::new(code::BAD_ARGS, why))?;
            return Ok(identity);
        }
        let (user, password) = (flags.text(names.user), flags.text(names.password));
        let user = match user.split_once(':') {
            _ if user.is_empty() => None,
            _ if !password.is_empty() => Some((user, password)),
            Some((name, password)) => Some((name.to_owned(), password.to_owned())),
            None => {
                let password = ask(names.prompt).map_err(|why| Failure::new(code::ERROR, why))?;
                Some((user, password))
            }
        };
        // As in etcdctl, a user with an empty password does not log in.
        Ok(Identity::new(user.filter(|(name, password)| !name.is_empty() && !password.is_empty())))
    }
}

/// Prompts for the password of a login. If standard input has no line at all, as in a service, there is no password,
/// and the result is empty. So it is after a blank line, with a warning.
pub fn ask(prompt: &str) -> Result<String, String> {
    match prompt_for_line(&mut Lines::new(std::io::stdin().lock()), prompt)? {
        None => Ok(String::new()),
        line => Ok(not_empty(line).inspect_err(|why| say_error(&format!("Warning: {why}"))).unwrap_or_default()),
    }
}

/// Prompts for a line. On a terminal, the input is hidden.
pub fn prompt_for_line(input: &mut Lines<'_>, prompt: &str) -> Result<Option<String>, String> {
    let mut out = std::io::stdout().lock();
    let _ = write!(out, "{prompt}").and_then(|()| out.flush());
    let hidden = std::io::stdin().is_terminal().then(Hidden::begin);
    let line = read_line(input);
    drop(hidden);
    let _ = writeln!(out);
    line
}

/// Reads a line, without its line end. Spaces are a part of a password.
pub fn read_line(input: &mut Lines<'_>) -> Result<Option<String>, String> {
    let failed = |why: &dyn std::fmt::Display| format!("failed during password entry: {why}");
    let line = input.next_line().map_err(|why| failed(&why))?;
    line.map(|line| String::from_utf8(line.text)).transpose().map_err(|_| failed(&"the password is not valid UTF-8"))
}

/// The password in a line. A blank line is most likely an unset variable of a script. The error has etcdctl's text.
pub fn not_empty(line: Option<String>) -> Result<String, String> {
    line.filter(|line| !line.trim().is_empty()).ok_or_else(|| "empty password".to_owned())
}

/// The settings of the terminal before its echo was disabled.
static SAVED_TERMINAL: OnceLock<Termios> = OnceLock::new();

/// Disables the terminal's echo until this value is dropped, or until a signal ends the program.
struct Hidden;

impl Hidden {
    fn begin() -> Hidden {
        if let Ok(mut terminal) = tcgetattr(stdin()) {
            let _ = SAVED_TERMINAL.set(terminal.clone());
            for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGQUIT] {
                // SAFETY: the handler calls only functions that are safe in a signal handler.
                unsafe { libc::signal(signal, show_and_end as *const () as libc::sighandler_t) };
            }
            terminal.local_modes.remove(LocalModes::ECHO);
            let _ = tcsetattr(stdin(), OptionalActions::Now, &terminal);
        }
        Hidden
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        show();
        for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGQUIT] {
            // SAFETY: `signal` may be called at any time.
            unsafe { libc::signal(signal, libc::SIG_DFL) };
        }
    }
}

/// Restores the echo. A signal handler calls this function, so it must neither allocate nor lock.
fn show() {
    if let Some(terminal) = SAVED_TERMINAL.get() {
        let _ = tcsetattr(stdin(), OptionalActions::Now, terminal);
    }
}

extern "C" fn show_and_end(signal: libc::c_int) {
    show();
    // SAFETY: both calls are safe in a signal handler. The process ends when this handler returns.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}
