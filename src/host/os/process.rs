//! What both programs do before anything else.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

static ARGUMENTS: OnceLock<Vec<OsString>> = OnceLock::new();

/// Hides the secrets of the command line from the process list, and returns that line as it was.
///
/// # Safety
///
/// No other thread may run yet, because this sets a variable.
pub unsafe fn begin() -> &'static [OsString] {
    // Otherwise glibc reads only a name's first line in `/etc/hosts`. Go reads all.
    if std::env::var_os("RESOLV_MULTI").is_none() {
        // SAFETY: the caller has promised that nothing reads the environment.
        unsafe { std::env::set_var("RESOLV_MULTI", "on") };
    }
    let words = Vec::from_iter(arguments().iter().map(|word| word.as_bytes()));
    let (line, shown) = (words.join(&0), without_secrets(&words).join(&0));
    if shown != line {
        // Without `/proc`, there is no way to do this.
        let _ = overwrite_arguments(&line, &shown);
    }
    // A guard's arguments have those of its command, so it hides their secrets first.
    super::family::serve_as_guard(arguments());
    arguments()
}

/// The command line, with the secrets that [`std::env::args_os`] has lost.
pub fn arguments() -> &'static [OsString] {
    ARGUMENTS.get_or_init(|| std::env::args_os().collect())
}

/// The value of a flag, with an `x` for each byte of a secret.
pub fn masked(flag: &[u8], value: &[u8]) -> Vec<u8> {
    let after = |byte, from: usize| Some(from + value[from..].iter().position(|it| *it == byte)? + 1);
    // A value may be a list of URLs.
    let mut starts = Vec::from_iter((0..value.len()).filter(|at| value[*at..].starts_with(b"://")).map(|at| at + 3));
    if starts.is_empty() && flag.ends_with(b"endpoints") {
        starts.push(0);
    }
    let in_url = |(nth, start): (usize, &usize)| {
        let end = starts.get(nth + 1).copied().unwrap_or(value.len());
        Some(after(b':', *start)?..value[..end].iter().rposition(|it| *it == b'@')?)
    };
    let secrets = match flag {
        _ if flag.ends_with(b"password") && !flag.ends_with(b"no-password") || flag.ends_with(b"jwt-token") => {
            Vec::from_iter(Some(0..value.len()))
        }
        _ if flag.ends_with(b"user") || flag.ends_with(b"username") || flag == b"-u" => {
            Vec::from_iter(after(b':', 0).map(|start| start..value.len()))
        }
        _ => starts.iter().enumerate().filter_map(in_url).collect(),
    };
    let mut shown = value.to_vec();
    secrets.into_iter().for_each(|secret| shown.get_mut(secret).unwrap_or_default().fill(b'x'));
    shown
}

/// A URL, without its password.
pub fn masked_url(url: &str) -> String {
    String::from_utf8_lossy(&masked(b"", url.as_bytes())).into_owned()
}

fn without_secrets(words: &[&[u8]]) -> Vec<Vec<u8>> {
    let adds_user = words.iter().position(|word| *word == b"user").filter(|at| words[*at..].contains(&&b"add"[..]));
    let shown = |(at, word): (usize, &&[u8])| {
        let before = words[at.saturating_sub(1)];
        let is_value = before.starts_with(b"-") && !before.contains(&b'=');
        match word.iter().position(|byte| *byte == b'=').filter(|_| word.starts_with(b"-")) {
            _ if is_value && masked(before, word) != *word => masked(before, word),
            Some(end) => [&word[..=end], &masked(&word[..end], &word[end + 1..])].concat(),
            None => masked(if adds_user.is_some_and(|command| command < at) { b"user" } else { b"" }, word),
        }
    };
    words.iter().enumerate().map(shown).collect()
}

/// Linux shows the command line from the memory of the process.
fn overwrite_arguments(line: &[u8], shown: &[u8]) -> Option<()> {
    const ARG_START_FIELD: usize = 48;
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The second field is the program's name, in parentheses.
    let start: u64 = stat.rsplit_once(')')?.1.split_whitespace().nth(ARG_START_FIELD - 3)?.parse().ok()?;
    let memory = fs::File::options().read(true).write(true).open("/proc/self/mem").ok()?;
    // A loader or an emulator has its own arguments first.
    let mut found = vec![0; line.len()];
    memory.read_exact_at(&mut found, start).ok().filter(|()| found == line)?;
    memory.write_all_at(shown, start).ok()
}

/// Where the kernel's setting is `always`, each touched byte of the heap would take 2 MiB. Children inherit this.
pub extern "C" fn refuse_huge_pages() {
    // SAFETY: the call has no pointers. If it fails, the process only takes more memory.
    #[cfg(target_os = "linux")]
    unsafe {
        libc::prctl(libc::PR_SET_THP_DISABLE, 1_usize, 0_usize, 0_usize, 0_usize);
    }
}
