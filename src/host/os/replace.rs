//! Replaces files so that they have either their old or their new content, even after a crash.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

/// The new content of a file, in a temporary file next to it. Dropping this value leaves the old content in place.
#[derive(Debug)]
pub struct Replacement {
    temporary: PathBuf,
    target: PathBuf,
}

impl Replacement {
    /// Writes the new content. An existing file keeps its owner and its permissions, so that the same processes can
    /// read it. A new file gets the permissions `mode`. If `path` is a symbolic link, the link stays.
    pub fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<Replacement> {
        let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let mut temporary = target.clone().into_os_string();
        temporary.push(".new");
        let temporary = PathBuf::from(temporary);
        // A file that a crash left behind could have other permissions.
        match fs::remove_file(&temporary) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        let replacement = Replacement { temporary, target };
        if let Ok(old) = fs::metadata(&replacement.target) {
            let new = file.metadata()?;
            if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
                fchown(&file, Some(old.uid()), Some(old.gid()))?;
            }
            file.set_permissions(old.permissions())?;
        }
        file.write_all(content)?;
        file.sync_all()?;
        Ok(replacement)
    }

    /// Gives the new content the name of the file.
    pub fn finish(self) -> io::Result<()> {
        Replacement::finish_all(&[self])
    }

    /// Replaces files that belong together, one immediately after the other.
    pub fn finish_all(all: &[Replacement]) -> io::Result<()> {
        all.iter().try_for_each(|one| fs::rename(&one.temporary, &one.target))?;
        all.iter().try_for_each(|one| {
            let above = one.target.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
            File::open(above)?.sync_all()
        })
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // After a successful `finish`, the temporary file does not exist any more.
        let _ = fs::remove_file(&self.temporary);
    }
}
