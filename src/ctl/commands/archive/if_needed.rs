//! `archive restore --if-needed`, for an init container. A member that has lost its volume must rejoin its cluster,
//! whose other members may have writes that the archive lacks.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lockstep_core::member::boot;

use crate::client::{Settings, block_on};
use crate::commands::recover::probe::{self, Answer, PAUSE};
use crate::commands::snapshot::failed;
use crate::flags::Flags;
use crate::offline::Request;
use crate::offline::directory::Unfinished;
use crate::offline::swap::Place;
use crate::progress::Stages;
use crate::{Failure, code, missing};

/// `None` if the restore is needed.
pub(super) fn why_needless(flags: &Flags, settings: &Settings, request: &Request) -> Result<Option<String>, Failure> {
    if !flags.changed("endpoints") {
        return Err(Failure::new(code::BAD_ARGS, "--if-needed requires the client URLs of all members as --endpoints"));
    }
    let Request { data_dir, wal_dir, .. } = request;
    let has_files = Place { data_dir: data_dir.clone(), wal_dir: wal_dir.clone() }.has_files().map_err(failed)?;
    // A member that is being repaired has put its files aside.
    if has_files || data_dir.join("damaged").exists() {
        return Ok(Some(format!("{} has a member", data_dir.display())));
    }
    missing::disable();
    let survivor = find_survivor(settings, Duration::from_nanos(flags.duration("wait").max(0) as u64))?;
    // No server starts beside what an interrupted restore has left.
    if survivor.is_some() && data_dir.join(boot::RESTORING_DIR).exists() {
        drop(Unfinished::begin(data_dir, wal_dir.as_deref()).map_err(failed)?);
    }
    Ok(survivor.map(|url| format!("a member of a cluster answers at {url}")))
}

/// Asks until a member answers that has had a leader, or for `limit`: all pods may be starting at once.
fn find_survivor(settings: &Settings, limit: Duration) -> Result<Option<&String>, Failure> {
    let (began, mut stages) = (Instant::now(), Stages::default());
    loop {
        let answers = block_on(join_all(settings.endpoints.iter().map(|url| probe::ask(settings, url))));
        let mut doubt = None;
        for (url, answer) in settings.endpoints.iter().zip(answers) {
            match answer {
                // This member has just been restored, too. A member with a leader tells its term only to its users.
                Answer::Page(page) if !page.has_leader && page.last_term <= boot::restored_at(0).term => {}
                Answer::Page(_) | Answer::Status { .. } => return Ok(Some(url)),
                Answer::Unclear(why) => doubt = Some(format!("cannot tell whether a member runs at {url}: {why}")),
                Answer::Silent(_) => {}
            }
        }
        if began.elapsed() >= limit {
            return doubt.map_or(Ok(None), |doubt| Err(failed(doubt)));
        }
        stages.count("s: waiting for members that are starting", began.elapsed().as_secs());
        std::thread::sleep(4 * PAUSE);
    }
}
