//! `backup`: writes the data of one member to a new data directory, from which a server starts a new cluster.
//!
//! A running server keeps its store locked, so the command asks it for a snapshot. etcdctl copies only the log and the
//! snapshots of the v2 API then, and waits for the end of the server with `--with-v3`.

use std::fs;
use std::path::{Path, PathBuf};

use super::{Call, Exit, code, settings};
use crate::client::{Client, Log, Settings, block_on};
use crate::commands::snapshot::{download, path_of};
use crate::flags::Flags;
use crate::offline::inspect::{is_in_use, member_of};
use crate::offline::{Event, Request, restore};
use crate::printer::Printer;
use crate::progress::Flow;
use crate::{Context, GLOBAL, say_error};

pub(super) fn run(call: &Call) -> Result<(), Exit> {
    let path = |name: &str| Some(call.flags.bytes(name)).filter(|path| !path.is_empty()).map(path_of);
    let (Some(data_dir), Some(backup_dir)) = (path("data-dir"), path("backup-dir")) else {
        return Err(failed("backup requires --data-dir and --backup-dir"));
    };
    let mut request = Request {
        snapshot: data_dir,
        snapshot_wal_dir: path("wal-dir"),
        name: "default".to_owned(),
        initial_cluster: "default=http://localhost:2380".to_owned(),
        initial_cluster_token: "etcd-cluster".to_owned(),
        initial_advertise_peer_urls: "http://localhost:2380".to_owned(),
        data_dir: backup_dir,
        wal_dir: path("backup-wal-dir"),
        skip_hash_check: false,
        bump_revision: 0,
        keep_revision: false,
    };
    let mut _downloaded = None;
    if is_in_use(&request.snapshot) {
        let mut file = request.data_dir.as_os_str().to_owned();
        file.push(".snapshot");
        let file = Downloaded(file.into());
        // If this fails, the download names the reason.
        let _ = file.0.parent().map(fs::create_dir_all);
        save(call, &request, &file.0)?;
        (request.snapshot, request.snapshot_wal_dir) = (file.0.clone(), None);
        _downloaded = Some(file);
    }
    let mut loading: Option<Flow> = None;
    let done = restore(&request, &mut |event| match event {
        Event::Loading { bytes, of } => loading.get_or_insert_with(|| Flow::new(of)).at(bytes),
        Event::Note(note) => say_error(note),
        _ => {}
    });
    loading.into_iter().for_each(Flow::finish);
    done.map_err(failed)
}

/// A file that is removed at the end of the command.
struct Downloaded(PathBuf);

impl Drop for Downloaded {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Saves a snapshot of the member that uses the data directory.
fn save(call: &Call, request: &Request, file: &Path) -> Result<(), Exit> {
    let data_dir = &request.snapshot;
    let member = member_of(data_dir, request.snapshot_wal_dir.as_deref()).map_err(failed)?;
    let settings = v3_settings(call)?;
    let client = Client::with(&settings, settings.endpoints.clone(), Log::Health).map_err(of_v3)?;
    block_on(client.log_in()).map_err(failed)?;
    let mut seen = Vec::new();
    for endpoint in &settings.endpoints {
        let found = match client.status(endpoint).map(|status| status.header.unwrap_or_default()) {
            Ok(header) if (header.member_id, header.cluster_id) == (member.member_id, member.cluster_id) => {
                return download(&client.at(endpoint), file).map_err(failed);
            }
            Ok(header) => format!("is member {:x}", header.member_id),
            Err(why) => why,
        };
        seen.push(format!("{endpoint}: {found}"));
    }
    Err(failed(format!(
        "member {:x} is running with {}, and none of the endpoints is this member: stop it, or pass its client URL \
         with --endpoints ({})",
        member.member_id,
        data_dir.display(),
        seen.join("; ")
    )))
}

/// The settings of a client of the v3 API, from the flags and variables of the v2 commands.
fn v3_settings(call: &Call) -> Result<Settings, Exit> {
    let endpoints: Vec<String> = settings::endpoints(&call.global)?.iter().map(ToString::to_string).collect();
    let mut words = vec![format!("--endpoints={}", endpoints.join(","))];
    for (theirs, name) in [("cert-file", "cert"), ("key-file", "key"), ("ca-file", "cacert"), ("username", "user")] {
        let value = settings::setting(&call.global, theirs);
        words.extend((!value.is_empty()).then(|| format!("--{name}={value}")));
    }
    let mut flags = Flags::new(&[GLOBAL]);
    let words: Vec<Vec<u8>> = words.into_iter().map(String::into_bytes).collect();
    flags.parse(&words).map_err(failed)?;
    // Without `inherited`, the variables of the v3 commands have no effect.
    let (program, inherited, printer) = (call.program.clone(), Vec::new(), Printer::default());
    Settings::read(&mut Context { program, flags, inherited, printer }).map_err(of_v3)
}

fn of_v3(failure: crate::Failure) -> Exit {
    failed(failure.message.unwrap_or_default())
}

fn failed(error: impl std::fmt::Display) -> Exit {
    Exit::error(code::ERROR, error)
}
