//! Spells out a replacement, a recovery, a salvage or a restore.
//!
//! No command deletes a file. Old files go to `aside-TIME`, and new ones are built in `new-TIME`. Both are inside the
//! member's directories, which may be mount points. A command that is repeated fails, because `aside-TIME` exists.

use std::path::{Path, PathBuf};

use lockstep_core::member::boot::{SNAP_DIR, STORE_PATH, WAL_DIR};
use lockstep_core::member::repair::Obstacle;
use lockstep_host::golang::human_bytes;
use lockstep_host::report::Listed;

use super::directory::wanted_bytes;
use super::facts::{Member, utc};
use super::finding::{Kind, Loss, Next, Shell, Step, When, quoted};
use super::view::View;
use crate::offline::directory::MEMBER;

pub(super) const ASIDE: &str = "aside";
/// A server refuses changes of the membership until it has been connected to its peers for so long.
const HEALTHY_AFTER_MS: u64 = 5_000;
/// Stands for the data directory of a member that does not tell it.
const UNKNOWN_DIR: &str = "DIR";
const SALVAGE: &str = "Salvage them. If the exit code is 10, read what is lost, and go on";

pub(super) struct Steps<'a> {
    pub view: &'a View<'a>,
    pub shell: &'a Shell,
    pub now_s: u64,
}

/// The directories of a member.
pub(super) struct Dirs<'a> {
    member: &'a Member,
    data: &'a Path,
    wal: Option<&'a Path>,
    now_s: u64,
}

impl Steps<'_> {
    pub(super) fn ctl(&self, command: &str) -> String {
        self.shell.at(&self.helper().endpoint, command)
    }

    /// Unlike `member promote`, this command waits until the learner has caught up.
    pub(super) fn promote(&self, name: &str) -> Step {
        Step::run("Promote it once it has caught up", self.ctl(&format!("member replace --yes {}", argument(name))))
    }

    pub(super) fn remove(&self, listed: &Listed) -> Step {
        Step::run("Remove it from the cluster", self.ctl(&format!("member remove {}", argument(&listed.id))))
    }

    /// The cluster agrees before any file is moved.
    pub(super) fn replace(&self, faulty: &Member) -> Vec<Step> {
        let (view, entry) = (self.view, self.view.entry_of(faulty));
        let name = entry.map(|entry| &*entry.name).filter(|name| !name.is_empty()).unwrap_or(faulty.name());
        let urls = entry.map_or(faulty.peer_urls(), |entry| &entry.peer_urls);
        let others = Vec::from_iter(view.listed().iter().filter(|it| entry.is_none_or(|entry| entry.id != it.id)));
        let peers = others.iter().filter(|other| !other.is_replica || view.takes_learner_place(other)).count();
        let are_others_sound = view.sound_voters().count() == peers && peers >= view.needed();
        // An entry without a name may have been added without its role.
        let is_replica = entry.is_some_and(|it| view.is_replica(&it.id))
            || entry.is_none_or(|it| it.name.is_empty()) && (faulty.is_replica() || view.is_of_former_site(faulty));
        let mut steps = Vec::from_iter(self.keep_open_files(faulty));
        let wanted = wanted_bytes(self.helper().store_bytes());
        if let Some(free) = faulty.status.facts.disk_free_bytes.filter(|free| *free < wanted) {
            let advice = format!("Free {} on its disk, for new files beside the old ones", human_bytes(wanted - free));
            steps.push(Step::new(Kind::Manual, &advice).on(name));
        }
        if let Some(other) = view.sound_voters().next().filter(|_| faulty.leads() && view.rival_of(faulty).is_none()) {
            let command = format!("move-leader {}", argument(&other.status.member_id));
            steps.push(Step::run("Transfer the leadership", self.shell.at(&faulty.endpoint, &command)));
        }
        match entry {
            // An interrupted replacement has added this learner.
            Some(entry) if entry.name.is_empty() && entry.id != faulty.status.member_id => steps.extend(stop(faulty)),
            Some(entry) if are_others_sound && !entry.name.is_empty() => {
                steps.extend(stop(faulty));
                let command = self.ctl(&format!("member replace --yes --wait=0 {}", argument(&entry.id)));
                steps.push(Step::run("Put a learner in its place", command));
            }
            // `member replace` would refuse. A running member is removed first, because the quorum may need it.
            _ => {
                steps.extend(self.settle());
                steps.extend(entry.map(|entry| self.remove(entry)));
                steps.extend(stop(faulty));
                let role = if self.has_place_for_learner(&others) { "--learner " } else { "" };
                let role = if is_replica { "--replica " } else { role };
                let list = if urls.is_empty() { "URL".to_owned() } else { quoted(urls.join(",")) };
                let add = self.ctl(&format!("member add {role}--peer-urls={list} {}", argument(name)));
                let kind = if urls.is_empty() { Kind::Manual } else { Kind::Run };
                steps.push(Step { kind, ..Step::run("Add it as a new member", add) });
            }
        }
        steps.extend(Dirs::of(faulty, self.now_s).put_aside());
        let members = others.iter().map(|other| pairs(other.name(), &other.peer_urls)).chain([pairs(name, urls)]);
        let mut flags = vec![
            "--initial-cluster-state=existing".to_owned(),
            format!("--initial-cluster={}", Vec::from_iter(members).join(",")),
        ];
        flags.extend((is_replica || faulty.settings().replica).then(|| format!("--replica={is_replica}")));
        steps.push(match urls.is_empty() || others.iter().any(|other| other.peer_urls.is_empty()) {
            true => Step::start(name, Vec::new()).noting("It needs the settings that were printed"),
            false => Step::start(name, flags),
        });
        // Another run of `doctor` decides about the vote of a former learner.
        if !is_replica && entry.is_none_or(Listed::votes) && self.has_place_for_learner(&others) {
            steps.push(self.promote(name));
        }
        steps
    }

    /// Makes a cluster of a sound member that runs.
    pub(super) fn recover(&self, source: &Member) -> Vec<Step> {
        let (name, mut steps) = (source.name(), self.stop_others(source));
        // `cluster recover` needs root, who cannot log in with a password now, and a member without a leader.
        if source.page.archive.is_none() || source.status.leader_id.is_some() {
            let flags = vec!["--force-new-cluster".to_owned()];
            steps.extend(stop(source));
            steps.push(Step::start(name, flags).noting("Do not leave it in its configuration"));
            return steps;
        }
        let recover = self.shell.at(&source.endpoint, "cluster recover --yes");
        let Some(url) = source.archive_url() else {
            steps.push(Step::run("Recover the cluster", recover));
            return steps;
        };
        let dirs = Dirs::of(source, self.now_s);
        let command = format!("{recover} --archive-url={} {}", quoted(url), dirs.restore_flags());
        steps.push(dirs.step("Recover, with the archive's credentials, and --identity if it is encrypted", command));
        steps.extend(stop(source));
        let swap = dirs.swap_command();
        let command = format!("if [ -d {} ]; then {swap}; fi", quoted(dirs.new_data()));
        steps.extend([dirs.step("If the archive was newer, use its data", command), Step::start(name, Vec::new())]);
        steps
    }

    /// `sound` is a member with older data, which fills gaps.
    pub(super) fn salvage(&self, source: &Member, sound: Option<&Member>, allows_auth_off: bool) -> Vec<Step> {
        let (dirs, mut steps) = (Dirs::of(source, self.now_s), Vec::new());
        let mut backup = source.backup.as_ref().map(|(file, _)| file.clone());
        if let Some(sound) = sound.filter(|sound| sound.page.archive.is_some() && !sound.refuses_calls) {
            steps.push(self.save(sound, &dirs));
            backup = Some(dirs.snapshot());
        }
        steps.extend(self.stop_others(source).into_iter().chain(stop(source)));
        // The files stay in place until the result exists: an empty directory would start as an empty cluster. Salvage
        // writes nothing inside of its --data-dir, so it gets one with a link.
        let link = dirs.stamped(dirs.data, "link");
        let (data, wal) = match &source.aside {
            Some(name) => (dirs.data.join(name), dirs.wal.map(|wal| wal.join(name))),
            None => {
                let command = format!("mkdir -p {0} && ln -sf ../{MEMBER} {0}", quoted(&link));
                steps.push(dirs.step("Link to its files", command));
                (link.clone(), dirs.wal.map(Path::to_owned))
            }
        };
        let mut command = format!("lockstepctl salvage --data-dir {}", quoted(data));
        command.extend(wal.map(|wal| format!(" --wal-dir {}", quoted(wal))));
        command += &format!(" --output {}{}", quoted(dirs.new_data()), dirs.identity_flags());
        command.extend(backup.map(|file| format!(" --backup {}", quoted(file))));
        let archive = [source].into_iter().chain(sound).find_map(Member::archive_url);
        command.extend(archive.map(|url| format!(" --archive-url={}", quoted(url))));
        command.extend(allows_auth_off.then_some(" --allow-auth-off"));
        steps.push(dirs.step(SALVAGE, command));
        let unlink = format!("unlink {} && rmdir {}", quoted(link.join(MEMBER)), quoted(&link));
        steps.extend(source.aside.is_none().then(|| dirs.step("Remove the link", unlink)));
        steps.extend(dirs.install());
        steps
    }

    pub(super) fn restart(&self, members: &[&Member], saved: Option<&Member>) -> Vec<Step> {
        let save = saved.map(|member| self.save(member, &Dirs::of(member, self.now_s)));
        let starts = members.iter().map(|member| Step::start(member.name(), Vec::new()));
        save.into_iter().chain(members.iter().copied().filter_map(stop)).chain(starts).collect()
    }

    pub(super) fn rewrite(&self, member: &Member) -> Vec<Step> {
        let is_last_copy = self.view.sound_voters().next().is_none();
        let save = is_last_copy.then(|| self.save(member, &Dirs::of(member, self.now_s)));
        save.into_iter().chain([Step::run("Defragment it", self.shell.at(&member.endpoint, "defrag"))]).collect()
    }

    /// For a member whose open files are the last copy.
    pub(super) fn rescue(&self, source: &Member) -> Vec<Step> {
        let dirs = Dirs::of(source, self.now_s);
        let mut steps = Vec::from(match pid_to_copy_from(source) {
            Some(pid) => [dirs.copy_open_files(pid), dirs.salvage_copy()],
            None => [self.save(source, &dirs), dirs.restore(&restore_of(&dirs.snapshot()))],
        });
        steps.extend(self.keep_rivals(source));
        steps.extend(self.view.all().filter_map(stop).chain(dirs.install()));
        steps
    }

    /// For a cluster of which no member has data.
    pub(super) fn restore(&self, first: &Member) -> Next {
        let dirs = Dirs::of(first, self.now_s);
        let next = |restore: Step, lost: &str, after_revision| {
            let stops = self.stop_others(first).into_iter().chain(stop(first));
            let summary = "Restore a backup, unless a disk is only not mounted, or a member with data was not asked";
            let loss = Loss { text: format!("Writes after {lost}."), after_revision, ..Loss::default() };
            Next::new(summary.to_owned(), stops.chain([restore]).chain(dirs.install()).collect()).losing(loss)
        };
        let of_file = match &first.backup {
            Some((file, revision)) => {
                let lost = format!("revision {revision}, which the newest intact copy has");
                next(dirs.restore(&restore_of(file)), &lost, Some(*revision))
            }
            None => {
                let restore = Step { kind: Kind::Manual, ..dirs.restore(&restore_of(Path::new("FILE"))) };
                let advice = "With its --data-dir, --name, and --backup-dir or --archive-url, doctor finds a source";
                next(restore.noting(advice), "your newest snapshot, which is FILE", None)
            }
        };
        let Some(url) = first.archive_url() else { return of_file };
        let restore = dirs.restore(&format!("archive restore {}", argument(url)));
        let restore = restore.noting("If an object is damaged, add the --to-revision that the error names");
        next(restore, "the archive's last intact upload", None).or(When::Lasts, "If the archive is unusable", of_file)
    }

    fn save(&self, member: &Member, to: &Dirs) -> Step {
        let save =
            self.shell.at(&member.endpoint, &format!("snapshot save {} --skip-member-check", quoted(to.snapshot())));
        to.step(&format!("Save the data of {}", member.name()), format!("mkdir -p {} && {save}", quoted(to.data)))
    }

    /// A stop closes deleted files for good. If the others run on old copies, these have writes that they lack.
    fn keep_open_files(&self, member: &Member) -> Option<Step> {
        member.status.facts.files_lost.as_ref()?;
        let dirs = Dirs::of(member, self.now_s);
        let step = pid_to_copy_from(member).map_or_else(|| self.save(member, &dirs), |pid| dirs.copy_open_files(pid));
        Some(step.noting("Skip this if it has exited"))
    }

    fn keep_rivals(&self, source: &Member) -> impl Iterator<Item = Step> {
        let is_rival = move |it: &&Member| !std::ptr::eq(*it, source) && self.view.rival_of(it).is_some();
        self.view.all().filter(is_rival).filter_map(|rival| self.keep_open_files(rival))
    }

    /// The member that changes the membership.
    fn helper(&self) -> &Member {
        self.view.sound_voters().max_by_key(|member| member.leads()).unwrap_or(self.view.best)
    }

    fn has_place_for_learner(&self, others: &[&Listed]) -> bool {
        (others.iter().filter(|other| self.view.takes_learner_place(other)).count() as u64)
            < self.helper().settings().max_learners.unwrap_or(1)
    }

    fn settle(&self) -> Option<Step> {
        let status = &self.helper().status;
        let peers = status.members.iter().filter(|peer| peer.id != status.member_id && peer.votes());
        let left_ms = HEALTHY_AFTER_MS.checked_sub(peers.filter_map(|peer| peer.reachable_ms).min()?)?;
        Some(Step::run("Let the members' new connections settle", format!("sleep {}", left_ms.div_ceil(1_000))))
    }

    fn stop_others(&self, source: &Member) -> Vec<Step> {
        let others = self.view.all().filter(|member| !std::ptr::eq(*member, source));
        self.keep_rivals(source).chain(others.filter_map(stop)).collect()
    }
}

impl<'a> Dirs<'a> {
    pub(super) fn of(member: &'a Member, now_s: u64) -> Dirs<'a> {
        let absolute = |dir: &'a Option<PathBuf>| dir.as_deref().filter(|dir| dir.is_absolute());
        let data = absolute(&member.settings().data_dir).unwrap_or(Path::new(UNKNOWN_DIR));
        let wal = absolute(&member.settings().wal_dir).filter(|wal| *wal != data.join(WAL_DIR));
        Dirs { member, data, wal, now_s }
    }

    /// Replaces the files in `--wal-dir` with the log that a restore has left in the data directory.
    pub(super) fn use_inner_log(&self) -> Vec<Step> {
        let commands = self.log_aside_command().into_iter().chain(self.log_install_command());
        let swap = self.step("Move the old log aside, and the restored one in", Vec::from_iter(commands).join(" && "));
        stop(self.member).into_iter().chain([swap, Step::start(self.member.name(), Vec::new())]).collect()
    }

    fn step(&self, advice: &str, command: String) -> Step {
        let step = Step::run(advice, command).on(self.member.name());
        match self.data.is_absolute() {
            true => step,
            false => Step { kind: Kind::Manual, ..step }.noting("DIR is its --data-dir; move a --wal-dir's files, too"),
        }
    }

    fn restore(&self, command: &str) -> Step {
        self.step("Restore. Go on only if that succeeds", format!("lockstepctl {command} {}", self.restore_flags()))
    }

    /// Deleted files can be read through the process that has them open.
    fn copy_open_files(&self, pid: u32) -> Step {
        let copy = quoted(self.stamped(self.data, "copy"));
        let command = format!(
            "(umask 077 && mkdir -p {copy} && cd {copy} && mkdir -p {SNAP_DIR} {WAL_DIR} && \
             for fd in /proc/{pid}/fd/*; do name=$(readlink $fd); name=${{name%' (deleted)'}}; \
             case $name in */snap/db) cp $fd {STORE_PATH};; *.seg) cp $fd {WAL_DIR}/${{name##*/}};; esac || exit; \
             done && test -s {STORE_PATH})"
        );
        self.step("Copy its open files, as its user and in its PID namespace", command)
    }

    fn salvage_copy(&self) -> Step {
        let (copy, new) = (quoted(self.stamped(self.data, "copy")), quoted(self.new_data()));
        self.step(SALVAGE, format!("lockstepctl salvage --data-dir {copy} --output {new}{}", self.identity_flags()))
    }

    fn put_aside(&self) -> Option<Step> {
        self.aside_command().map(|command| self.step("Move its files aside", command))
    }

    fn install(&self) -> [Step; 2] {
        let start = Step::start(self.member.name(), Vec::new());
        let start =
            if self.member.waits_as(Obstacle::Etcd) { start.noting("The new files need lockstepd") } else { start };
        [self.step("Move the old files aside, and the new ones in", self.swap_command()), start]
    }

    fn swap_command(&self) -> String {
        Vec::from_iter(self.aside_command().into_iter().chain([self.install_command()])).join(" && ")
    }

    /// A separate log may have outlived the data directory.
    fn aside_command(&self) -> Option<String> {
        if self.member.has_no_files {
            return self.log_aside_command();
        }
        let (aside, member) = (quoted(self.stamped(self.data, ASIDE)), quoted(self.data.join(MEMBER)));
        let command = format!("mkdir -m 700 {aside} && mv {member} {aside}");
        let is_there = self.member.status.facts.files_lost.is_none();
        let command = if is_there { command } else { format!("if [ -e {member} ]; then {command}; fi") };
        Some(Vec::from_iter([command].into_iter().chain(self.log_aside_command())).join(" && "))
    }

    fn install_command(&self) -> String {
        let new = self.new_data();
        let command = format!("mv {} {} && rmdir {}", quoted(new.join(MEMBER)), quoted(self.data), quoted(&new));
        Vec::from_iter([command].into_iter().chain(self.log_install_command())).join(" && ")
    }

    fn log_aside_command(&self) -> Option<String> {
        self.wal.map(|wal| move_files(wal, &self.stamped(wal, ASIDE)))
    }

    fn log_install_command(&self) -> Option<String> {
        self.wal.map(|wal| move_files(&self.data.join(WAL_DIR), wal))
    }

    /// Empty if the member's URLs are not known.
    fn identity_flags(&self) -> String {
        let (name, urls) = (self.member.name(), self.member.peer_urls());
        let flags = format!(" --name={} --initial-advertise-peer-urls={}", quoted(name), quoted(urls.join(",")));
        if urls.is_empty() { String::new() } else { flags }
    }

    fn restore_flags(&self) -> String {
        let mut flags = format!("--data-dir {}{}", quoted(self.new_data()), self.identity_flags());
        let alone = pairs(self.member.name(), self.member.peer_urls());
        flags.extend((!alone.is_empty()).then(|| format!(" --initial-cluster={}", quoted(alone))));
        flags
    }

    fn snapshot(&self) -> PathBuf {
        self.stamped(self.data, "copy").with_extension("db")
    }

    fn new_data(&self) -> PathBuf {
        self.stamped(self.data, "new")
    }

    fn stamped(&self, dir: &Path, prefix: &str) -> PathBuf {
        dir.join(format!("{prefix}-{}", utc(self.now_s).replace(['-', ':'], "")))
    }
}

/// The process of a member whose lost files no snapshot can save. A snapshot needs a login, and a login with a password
/// needs a quorum whose members have their files.
fn pid_to_copy_from(member: &Member) -> Option<u32> {
    let is_locked_out = member.page.archive.is_none() || member.refuses_calls;
    member.settings().pid.filter(|_| is_locked_out && member.status.facts.files_lost.is_some())
}

fn restore_of(file: &Path) -> String {
    // etcd's own database has no digest, and is chosen only if its log is of no use.
    let skip = if file.ends_with(STORE_PATH) { " --skip-hash-check --skip-log" } else { "" };
    format!("snapshot restore {}{skip}", quoted(file))
}

/// `None` for a member whose machine is lost.
fn stop(member: &Member) -> Option<Step> {
    let advice = if member.is_stopped { "Stop its service, so that nothing restarts it" } else { "Stop the member" };
    (!member.is_stopped || member.settings().data_dir.is_some())
        .then(|| Step::new(Kind::Stop, advice).on(member.name()))
}

/// Leaves subdirectories where they are, such as `lost+found` and earlier files that were put aside.
fn move_files(from: &Path, to: &Path) -> String {
    let (from, to) = (quoted(from), quoted(to));
    format!("(umask 077 && mkdir -p {to}) && find {from}/ -maxdepth 1 -type f -exec mv {{}} {to} ';'")
}

/// A member's part of `--initial-cluster`.
fn pairs(name: &str, urls: &[String]) -> String {
    Vec::from_iter(urls.iter().map(|url| format!("{name}={url}"))).join(",")
}

/// A word that is not taken for a flag.
fn argument(text: &str) -> String {
    format!("{}{}", if text.starts_with('-') { "-- " } else { "" }, quoted(text))
}
