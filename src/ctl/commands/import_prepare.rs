//! `import --prepare`: converts the data of a running etcd, so that the later import of its directory takes seconds.
//! The etcd keeps its clients meanwhile, so this command leaves processor and disk to it.

use std::path::Path;

use lockstep_core::interop::release::Release;
use lockstep_host::golang::human_bytes;
use lockstep_host::os::background::lower_priority;
use lockstep_proto::etcdserverpb::ResponseHeader;

use super::import_check::{SAFE_TO_KILL, explain_denial, free_for};
use super::snapshot::{Arriving, failed, path_of};
use crate::client::{Client, Settings, block_on, never, stream_error};
use crate::offline::prepared::{self, Origin, Preparation};
use crate::progress::Flow;
use crate::{Context, Failure, code, emit};

/// The flags of `import` that `--prepare` does not accept.
const OF_AN_IMPORT: [&str; 4] = ["from-etcd", "from-wal-dir", "wal-dir", "ignore-v2-keys"];

/// With a larger window, etcd would send a megabyte at once whenever this command has written one. Its clients would
/// have to wait meanwhile.
const WINDOW_BYTES: u32 = 65_535;

pub(super) fn run(context: &mut Context) -> Result<(), Failure> {
    let refused = |text: String| Failure::new(code::BAD_ARGS, text);
    if let Some(name) = OF_AN_IMPORT.iter().find(|name| context.flags.changed(name)) {
        return Err(refused(format!("--prepare reads from a running etcd: use --{name} for the import afterwards")));
    }
    let data_dir = path_of(context.flags.bytes("data-dir"));
    if data_dir.as_os_str().is_empty() {
        return Err(refused("import --prepare requires --data-dir".to_owned()));
    }
    prepared::check(&data_dir).map_err(failed)?;
    let mut settings = Settings::read(context)?;
    settings.dialing.window_bytes = Some(WINDOW_BYTES);
    let client = Client::open_with(&settings)?;
    let [endpoint] = client.settings.endpoints.as_slice() else {
        let all = client.settings.endpoints.join(" ");
        return Err(refused(format!("--prepare takes the data of one member: name only its endpoint, not [{all}]")));
    };
    let status = client.status(endpoint).map_err(explain_denial).map_err(failed)?;
    let release = Release::of(&status.version);
    // A snapshot of 3.5.0 to 3.5.2 can lack the last change. In the log of 3.4, new passwords are not hashed.
    if release < SAFE_TO_KILL {
        return Err(failed(format!(
            "the import of an etcd {release} cannot be prepared: upgrade it to {SAFE_TO_KILL} or newer, or import \
             without --prepare"
        )));
    }
    let preparation = Preparation::begin(&data_dir).map_err(failed)?;
    check_room(&data_dir, status.db_size)?;
    let limit = if context.flags.changed("command-timeout") { client.deadline() } else { never() };
    let downloaded = block_on(async {
        let limited = tokio::time::timeout_at(limit, download(&client, &preparation)).await;
        limited.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()))
    });
    downloaded.map_err(explain_denial).map_err(failed)?;
    let mut shown: Option<Flow> = None;
    let ResponseHeader { member_id, cluster_id, .. } = status.header.unwrap_or_default();
    let converting = &mut |bytes, of| shown.get_or_insert_with(|| Flow::new(of)).at(bytes);
    let converted = preparation.convert((member_id, cluster_id), converting);
    shown.into_iter().for_each(Flow::finish);
    let Origin { index, revision, .. } = converted.map_err(failed)?;
    emit(format!("Prepared cluster {cluster_id:x}\nrevision {revision}\nentry {index} applied\n").as_bytes());
    emit(b"next: stop this etcd, then import its directory with the same --data-dir\n");
    Ok(())
}

/// Refuses to fill a disk that etcd may need. The snapshot and the store exist at the same time.
fn check_room(data_dir: &Path, db_size: i64) -> Result<(), Failure> {
    let needed = db_size.max(0) as u64 / 2 * 5;
    let free_bytes = free_for(data_dir)?;
    if free_bytes >= needed {
        return Ok(());
    }
    Err(failed(format!(
        "{} has {} free, and a preparation takes up to {} meanwhile: free space, choose another --data-dir, or import \
         without --prepare",
        data_dir.display(),
        human_bytes(free_bytes),
        human_bytes(needed)
    )))
}

async fn download(client: &Client, preparation: &Preparation) -> Result<(), String> {
    let mut stream = client.snapshot_until(client.deadline()).await?;
    // Not earlier: on a busy machine, the connection and the login would miss their deadlines. Threads that start from
    // now on get the same priority.
    lower_priority();
    let file = preparation.snapshot().map_err(|error| error.to_string())?;
    let (mut arriving, mut shown) = (Arriving::default(), None::<Flow>);
    while let Some(chunk) = stream.message().await.map_err(|status| stream_error(&status))? {
        // This blocks the only thread on purpose: etcd sends no more than what the disk has taken.
        let written = file.write_at(arriving.bytes, &chunk.blob);
        written.map_err(|error| format!("writing the snapshot: {error}"))?;
        arriving.add(&chunk.blob);
        shown.get_or_insert_with(|| Flow::new(arriving.bytes + chunk.remaining_bytes)).at(arriving.bytes);
    }
    shown.into_iter().for_each(Flow::finish);
    arriving.verify().map(drop)
}
