//! Small volumes with real file systems: a tmpfs, or an ext4 in an image file. A volume is unmounted when it is
//! dropped.
//!
//! Mounting needs root. Without root, a tmpfs is mounted in a new user and mount namespace, which a helper process
//! (`keeper`) keeps alive. The server is started inside this namespace, and the test reaches the files through
//! `/proc`. If neither way works, the test is skipped.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use lockstep_host::os::disk::free_bytes;

use super::cluster::Member;
use super::skip::skip;

pub struct Volume {
    /// The mount point, as a path that the server can use.
    pub dir: PathBuf,
    /// The mount point, as a path that the test can use. It differs from `dir` if the volume has its own mount
    /// namespace.
    seen: PathBuf,
    keeper: Option<Child>,
}

impl Volume {
    pub fn tmpfs(dir: &Path, megabytes: u64) -> Option<Volume> {
        make(dir);
        let size = format!("size={megabytes}m,mode=0700");
        if run(&["mount", "-t", "tmpfs", "-o", &size, "tmpfs", &text(dir)]) {
            return Some(Volume { dir: dir.to_owned(), seen: dir.to_owned(), keeper: None });
        }
        let script = "mount -t tmpfs -o \"$2\" tmpfs \"$1\" && echo mounted && exec sleep 3600";
        let mut command = Command::new("unshare");
        command.args(["--user", "--map-root-user", "--mount", "sh", "-c", script, "sh", &text(dir), &size]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        // SAFETY: prctl is safe between fork and exec.
        unsafe {
            command.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) {
                0 => Ok(()),
                _ => Err(std::io::Error::last_os_error()),
            });
        }
        let mut keeper = command.spawn().inspect_err(|_| skip("without root, a tmpfs needs `unshare`")).ok()?;
        let mut said = [0; 7];
        let is_there = keeper.stdout.take().expect("a pipe").read_exact(&mut said).is_ok();
        let seen = PathBuf::from(format!("/proc/{}/root{}", keeper.id(), dir.display()));
        let volume = Volume { dir: dir.to_owned(), seen, keeper: Some(keeper) };
        if !is_there {
            skip("neither root nor a user namespace may mount a tmpfs here");
            return None;
        }
        Some(volume)
    }

    /// Creates and mounts an ext4 in the sparse file `image`. The volume may be larger than the file system that
    /// holds `image`.
    pub fn ext4(dir: &Path, image: &Path, megabytes: u64) -> Option<Volume> {
        make(dir);
        let made = File::create(image).and_then(|file| file.set_len(megabytes << 20)).is_ok();
        let made = made && run(&["mkfs.ext4", "-q", "-F", "-m", "0", &text(image)]);
        if !made || !run(&["mount", "-o", "loop", &text(image), &text(dir)]) {
            skip("no ext4 can be made and mounted here");
            return None;
        }
        Some(Volume { dir: dir.to_owned(), seen: dir.to_owned(), keeper: None })
    }

    /// Takes over a volume that the caller has mounted: it is unmounted when the result is dropped.
    pub fn mounted(dir: &Path) -> Volume {
        Volume { dir: dir.to_owned(), seen: dir.to_owned(), keeper: None }
    }

    /// The beginning of a command line that starts a server inside the volume's namespace. It is empty if the
    /// volume has no namespace of its own.
    pub fn prefix(&self) -> Vec<String> {
        let Some(keeper) = &self.keeper else { return Vec::new() };
        let id = keeper.id().to_string();
        ["nsenter", "-t", &id, "--user", "--mount", "--preserve-credentials"].map(str::to_owned).to_vec()
    }

    /// Makes the member see this volume, from the next start on.
    pub fn share_with(&self, member: &mut Member) {
        member.run_under(&Vec::from_iter(self.prefix().iter().map(String::as_str)));
    }

    /// The path under which the test can open a file of the volume.
    pub fn path(&self, name: &str) -> PathBuf {
        self.seen.join(name)
    }

    /// Fills the volume until `left_bytes` are free, with a file that [`Volume::remove_ballast`] removes.
    pub fn fill(&self, left_bytes: u64) {
        let mut file = File::options().append(true).create(true).open(self.path("ballast")).expect("a ballast file");
        let zeros = vec![0; 1 << 16];
        while self.free_bytes() > left_bytes {
            let count = (self.free_bytes() - left_bytes).min(zeros.len() as u64) as usize;
            if file.write_all(&zeros[..count]).is_err() {
                break;
            }
        }
    }

    pub fn remove_ballast(&self) {
        // Emptied first: a child that another test is just starting may have the file open, and would keep its space.
        File::create(self.path("ballast")).expect("empty the ballast file");
        std::fs::remove_file(self.path("ballast")).expect("remove the ballast file");
    }

    fn free_bytes(&self) -> u64 {
        free_bytes(&self.seen).expect("the volume's space")
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        match &mut self.keeper {
            Some(keeper) => {
                let _ = keeper.kill();
                let _ = keeper.wait();
            }
            None => _ = run(&["umount", "-l", &text(&self.dir)]),
        }
    }
}

fn make(dir: &Path) {
    std::fs::create_dir_all(dir).unwrap_or_else(|why| panic!("make {}: {why}", dir.display()));
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

pub fn run(command: &[&str]) -> bool {
    let output = Command::new(command[0]).args(&command[1..]).stdin(Stdio::null()).output();
    output.is_ok_and(|output| output.status.success())
}
