//! The names of certificate files and their keys, and how they are written.

use std::ffi::OsStr;
use std::path::Path;
use std::{fs, io};

use lockstep_host::net::tls::Details;
use lockstep_host::os::errno_text;
use lockstep_host::os::replace::Replacement;
use rcgen::KeyPair;

use super::x509::to_pem;

/// The names that a CA has in a folder: by cfssl's habits, and by those of kubeadm.
const CA_NAMES: [&str; 2] = ["ca.pem", "ca.crt"];
const CERTIFICATE_EXTENSIONS: [&str; 4] = ["pem", "crt", "cert", "cer"];

/// The file of the CA in a folder. `None`: there is none.
pub(crate) fn ca_in(dir: &str) -> Option<String> {
    CA_NAMES.iter().map(|name| join(dir, name)).find(|path| Path::new(path).exists())
}

/// The folder of a file.
pub(crate) fn folder_of(path: &str) -> String {
    let above = Path::new(path).parent().filter(|above| !above.as_os_str().is_empty());
    above.unwrap_or(Path::new(".")).to_string_lossy().into_owned()
}

pub fn join(dir: &str, name: &str) -> String {
    Path::new(dir).join(name).to_string_lossy().into_owned()
}

/// The usual names for the key of a certificate: `server-key.pem` for `server.pem`, as cfssl has it, `server.key` for
/// `server.crt`, and `key.pem` for `cert.pem`.
pub(crate) fn key_names(cert_file: &str) -> Vec<String> {
    let part = |part: Option<&OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
    let path = Path::new(cert_file);
    let (stem, extension) = (part(path.file_stem()), part(path.extension()));
    let mut names = vec![format!("{stem}-key.{extension}"), format!("{stem}.key")];
    if stem.contains("cert") {
        names.push(format!("{}.{extension}", stem.replace("cert", "key")));
    }
    names.into_iter().map(|name| path.with_file_name(name).to_string_lossy().into_owned()).collect()
}

/// Replaces folders by the certificate files in them. Leaves out files that have the name of a key, because
/// `pki/*.pem` names these, too. But a single file is always kept.
pub(crate) fn certificates_among(paths: Vec<String>) -> Result<Vec<String>, String> {
    if let [path] = paths.as_slice()
        && !Path::new(path).is_dir()
    {
        return Ok(paths);
    }
    let is_key = |path: &String| {
        let path = Path::new(path);
        let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        stem.ends_with("key") || path.extension().is_some_and(|extension| extension == "key")
    };
    let mut found = Vec::new();
    for path in paths {
        if !Path::new(&path).is_dir() {
            found.push(path);
            continue;
        }
        let failed = |error: io::Error| format!("open {path}: {}", errno_text(&error));
        let mut names = Vec::new();
        for entry in fs::read_dir(&path).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
            let extension = Path::new(&name).extension().unwrap_or_default().to_string_lossy().into_owned();
            if CERTIFICATE_EXTENSIONS.contains(&extension.as_str()) {
                names.push(join(&path, &name));
            }
        }
        if names.is_empty() {
            return Err(format!("{path} has no certificates: make some with `lockstepctl pki ca` and `pki issue`"));
        }
        names.sort();
        found.extend(names);
    }
    found.retain(|path| !is_key(path));
    Ok(found)
}

/// Refuses to replace files unless the user wants it.
pub(crate) fn refuse_existing(paths: &[&String], is_forced: bool, advice: &str) -> Result<(), String> {
    // `Path::exists` returns false for a dangling symbolic link, although its name is in use.
    let existing = paths.iter().find(|path| fs::symlink_metadata(path).is_ok());
    match existing.filter(|_| !is_forced) {
        Some(path) => Err(format!("{path} exists: {advice}")),
        None => Ok(()),
    }
}

/// Writes certificates and, if it is new, their key. Both files change at almost the same time, because a member that
/// uses them can only work with a pair.
pub fn save(cert_file: &str, all: &[Details], new_key: Option<(&str, &KeyPair)>) -> Result<(), String> {
    let failed = |path: &str, error: io::Error| {
        let way_out = match error.kind() {
            io::ErrorKind::PermissionDenied => ": run the command as the owner of the file, or as root",
            _ => "",
        };
        format!("cannot write {path}: {}{way_out}", errno_text(&error))
    };
    let write = |path: &str, content: &str, mode: u32| {
        Replacement::write(Path::new(path), content.as_bytes(), mode).map_err(|error| failed(path, error))
    };
    let mut replacements = Vec::new();
    if let Some((path, key)) = new_key {
        replacements.push(write(path, &key.serialize_pem(), 0o600)?);
    }
    let certificates = to_pem("CERTIFICATE", all.iter().map(|details| details.der.as_slice()));
    replacements.push(write(cert_file, &certificates, 0o644)?);
    Replacement::finish_all(&replacements).map_err(|error| failed(cert_file, error))
}

pub(crate) fn create_folder(dir: &str) -> Result<(), String> {
    fs::create_dir_all(dir).map_err(|error| format!("cannot create {dir}: {}", errno_text(&error)))
}
