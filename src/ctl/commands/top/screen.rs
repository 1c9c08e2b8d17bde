//! A display that fills the terminal. When it is dropped, the terminal is as it was before.

use std::future::pending;

use rustix::stdio::stdin;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::io::AsyncReadExt;
use tokio::signal::unix::{SignalKind, signal};

use crate::emit;

/// Opens the alternate screen, which has no history, and hides the cursor.
const OPEN: &[u8] = b"\x1b[?1049h\x1b[?25l";
const CLOSE: &[u8] = b"\x1b[?25h\x1b[?1049l";
/// The keys that end the display. The last one is Ctrl-C.
const KEYS: &[u8] = b"qQ\x03";

pub(super) struct Screen {
    /// The settings of the terminal before. `None` if standard input is none.
    saved: Option<Termios>,
}

impl Screen {
    pub(super) fn open() -> Screen {
        let saved = tcgetattr(stdin()).ok();
        if let Some(mut terminal) = saved.clone() {
            // Keys arrive at once and are not shown. Ctrl-C and Ctrl-Z are keys, too: a stopped program could not
            // restore the terminal.
            terminal.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG);
            let _ = tcsetattr(stdin(), OptionalActions::Now, &terminal);
        }
        emit(OPEN);
        Screen { saved }
    }

    /// Replaces the display. `lines` receives the number of columns.
    pub(super) fn draw(&self, lines: impl FnOnce(usize) -> Vec<String>) {
        let (columns, rows) = terminal_size().unwrap_or((80, 24));
        let mut lines = lines(columns);
        lines.truncate(rows);
        // Each line erases the rest of the former one, and the last one everything below.
        let text = lines.join("\x1b[K\r\n");
        emit(format!("\x1b[H{text}\x1b[J").as_bytes());
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        emit(CLOSE);
        if let Some(saved) = &self.saved {
            let _ = tcsetattr(stdin(), OptionalActions::Now, saved);
        }
    }
}

/// Waits until the user leaves, or a signal asks the program to end.
pub(super) async fn left() {
    tokio::select! {
        _ = key() => {}
        _ = signalled(SignalKind::interrupt()) => {}
        _ = signalled(SignalKind::terminate()) => {}
        _ = signalled(SignalKind::hangup()) => {}
    }
}

async fn key() {
    let mut input = tokio::io::stdin();
    let mut typed = [0; 64];
    while let Ok(count @ 1..) = input.read(&mut typed).await {
        if typed[..count].iter().any(|key| KEYS.contains(key)) {
            return;
        }
    }
    // There is no input, so only a signal can end the display.
    pending().await
}

async fn signalled(kind: SignalKind) {
    match signal(kind) {
        Ok(mut signals) => {
            signals.recv().await;
        }
        Err(_) => pending().await,
    }
}

/// Columns and rows of standard output. `None` if it has no size.
pub(super) fn terminal_size() -> Option<(usize, usize)> {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok()?;
    (size.ws_col > 0 && size.ws_row > 0).then(|| (size.ws_col.into(), size.ws_row.into()))
}
