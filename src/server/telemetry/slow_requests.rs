//! The last slow requests, which [`slow`](super::slow) also writes to the log. They have keys and no values.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use super::Who;
use super::stages::Stage;

#[derive(Clone, Debug)]
pub(crate) struct SlowRequest {
    pub ended: SystemTime,
    pub took: Duration,
    pub stage: Stage,
    pub user: String,
    pub address: String,
    /// Such as `Put`. Empty for a log entry of which only the type is known.
    pub method: String,
    pub request: String,
    pub error: Option<String>,
}

/// The newest is the last.
#[derive(Default)]
pub(super) struct SlowRequests(Mutex<VecDeque<SlowRequest>>);

const KEPT: usize = 20;
const MOST_CHARS: usize = 300;

impl SlowRequests {
    pub(super) fn last(&self) -> Vec<SlowRequest> {
        self.0.lock().iter().cloned().collect()
    }

    /// Remembers a log entry that took long to apply, or a read. `prefix` and `text` are what the log says about it.
    /// The prefix is empty for a log entry.
    pub(super) fn applied(
        &self,
        took: Duration,
        stage: Stage,
        who: Who<'_>,
        prefix: &str,
        text: &str,
        error: Option<&str>,
    ) {
        let (method, request) = match prefix.trim_end().rsplit(' ').next() {
            None | Some("") => split(text),
            Some(read) => (title(read), cut(text)),
        };
        let (user, address) = (cut(who.user), who.remote.to_owned());
        self.add(SlowRequest {
            ended: SystemTime::now(),
            took,
            stage,
            user,
            address,
            method,
            request,
            error: error.map(str::to_owned),
        });
    }

    /// Remembers a request whose client has waited long. `path` is that of its method. If a stage of the same request
    /// has been remembered already, this replaces it.
    pub(super) fn answered(
        &self,
        took: Duration,
        stage: Stage,
        who: Who<'_>,
        path: &str,
        text: &str,
        error: Option<&str>,
    ) {
        let (ended, request) = (SystemTime::now(), cut(text));
        let began = ended - took;
        let method = path.rsplit('/').next().unwrap_or_default().to_owned();
        let mut error = error.map(str::to_owned);
        if !request.is_empty() {
            let mut last = self.0.lock();
            let part = last.iter().rposition(|one| one.request == request && one.ended >= began && one.took <= took);
            error = error.or(part.and_then(|at| last.remove(at)).and_then(|part| part.error));
        }
        let (user, address) = (cut(who.user), who.remote.to_owned());
        self.add(SlowRequest { ended, took, stage, user, address, method, request, error });
    }

    fn add(&self, request: SlowRequest) {
        let mut last = self.0.lock();
        if last.len() == KEPT {
            last.pop_front();
        }
        last.push_back(request);
    }
}

fn title(word: &str) -> String {
    let (first, rest) = word.split_at_checked(1).unwrap_or_default();
    first.to_ascii_uppercase() + rest
}

/// Splits `header:<…> put:<key:"a">` into `Put` and `key:"a"`.
fn split(text: &str) -> (String, String) {
    let body = match text.strip_prefix("header:<") {
        Some(header) => after_message(header).trim_start(),
        None => text,
    };
    match body.split_once(":<") {
        Some((name, request)) if name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') => {
            (name.split('_').map(title).collect(), cut(request.strip_suffix('>').unwrap_or(request)))
        }
        _ => (String::new(), cut(body)),
    }
}

/// What follows the end of a message, which is a `>` outside of quotes.
fn after_message(text: &str) -> &str {
    let (mut is_quoted, mut is_escaped) = (false, false);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_quoted = !is_quoted,
            b'>' if !is_quoted => return &text[at + 1..],
            _ => {}
        }
    }
    ""
}

fn cut(text: &str) -> String {
    match text.char_indices().nth(MOST_CHARS) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text.to_owned(),
    }
}
