//! Requests of the v2 API.

use crate::util::http::{Connection, Response};
use crate::util::wait::eventually;

/// One request on a connection of its own. The body is a form.
pub fn ask(url: &str, method: &str, target: &str, form: &str) -> Response {
    Connection::open(url).ask(method, target, "application/x-www-form-urlencoded", form.as_bytes())
}

/// Repeats a request until the response is the wanted one.
#[track_caller]
pub fn ask_until(
    url: &str,
    (method, target, form): (&str, &str, &str),
    is_wanted: impl Fn(&Response) -> bool,
) -> Response {
    eventually(&format!("{method} {url}{target}"), || {
        let answer = ask(url, method, target, form);
        if is_wanted(&answer) { Ok(answer) } else { Err(answer) }
    })
}
