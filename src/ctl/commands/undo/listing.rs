//! Prints a long list while it is made. Only a table waits for its last row.

use std::io::IsTerminal;

use serde_json::Value;

use crate::printer::{Format, Printer, Rows};
use crate::{Failure, emit_live, say_error_bytes};

const OUTPUT_BYTES: usize = 64 << 10;

pub(super) struct Listing<'a> {
    printer: &'a Printer,
    pub count: u64,
    text: String,
    rows: Rows,
}

impl Listing<'_> {
    /// Fails for a format that has no lists.
    pub(super) fn new(printer: &Printer) -> Result<Listing<'_>, Failure> {
        if matches!(printer.format, Format::Fields | Format::Protobuf) {
            printer.listing(&[], Vec::new(), &Value::Null)?;
        }
        Ok(Listing { printer, count: 0, text: String::new(), rows: Vec::new() })
    }

    pub(super) fn add(&mut self, row: impl FnOnce() -> Vec<String>, json: impl FnOnce() -> Value) {
        match self.printer.format {
            Format::Json => self.text += &format!("{}{}", if self.count == 0 { '[' } else { ',' }, json()),
            Format::Table => self.rows.push(row()),
            _ => self.text += &(row().join(", ") + "\n"),
        }
        self.count += 1;
        if self.text.len() >= OUTPUT_BYTES {
            self.flush();
        }
    }

    pub(super) fn flush(&mut self) {
        // The line may have a progress bar.
        if !self.text.is_empty() && std::io::stdout().is_terminal() && std::io::stderr().is_terminal() {
            say_error_bytes(b"\r\x1b[K");
        }
        emit_live(std::mem::take(&mut self.text).as_bytes());
    }

    /// Rows may lack the last columns. A table omits those that no row has.
    pub(super) fn finish(mut self, head: &[&str]) -> Result<(), Failure> {
        self.flush();
        match self.printer.format {
            Format::Table => {
                let width = self.rows.iter().map(Vec::len).max().unwrap_or(head.len());
                self.rows.iter_mut().for_each(|row| row.resize(width, String::new()));
                return self.printer.listing(&head[..width], self.rows, &Value::Null);
            }
            Format::Json => emit_live(if self.count == 0 { b"[]\n" } else { b"]\n" }),
            _ => {}
        }
        Ok(())
    }
}
