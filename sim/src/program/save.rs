//! Saves a failure: the run as a scenario, its trace, its picture, and its printed report.

use std::fs;
use std::path::Path;

use super::options::write_file;
use super::output::{Keep, Row, Source, play_with};
use super::{CommandError, Console};
use crate::explain;
use crate::world::Options;

/// Creates the directory if it does not exist.
pub(crate) fn prepare(folder: &Path) -> Result<(), String> {
    fs::create_dir_all(folder).map_err(|error| format!("cannot make the folder {}: {error}", folder.display()))
}

/// Repeats a run, now with trace, picture and record, and writes `name.scenario`, `.trace`, `.html` and `.txt`. The
/// caller can compare the trace hash of the returned row with that of the first run: if they differ, the run is not
/// deterministic.
pub(crate) fn save(
    console: &Console,
    folder: &Path,
    name: &str,
    source: Source,
    options: Options,
    bare: bool,
    repro: &str,
) -> Result<Row, CommandError> {
    let keep = Keep { trace: true, timeline: true, record: Some(console.record_head(repro)), ..Keep::default() };
    let (row, page) = play_with(source, options, keep, bare, |run| explain::html(name, &run.report));
    let file = |extension: &str| folder.join(format!("{name}.{extension}"));
    write_file(&file("scenario"), "scenario", row.record.as_deref().unwrap_or_default())?;
    write_file(&file("trace"), "trace", row.trace.as_deref().unwrap_or_default())?;
    write_file(&file("html"), "page", &page)?;
    let mut text = format!("{}, {name}\n{}", console.version(), row.knobs).into_bytes();
    row.print(&mut text, repro)?;
    write_file(&file("txt"), "report", &String::from_utf8_lossy(&text))?;
    Ok(row)
}
