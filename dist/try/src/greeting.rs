//! What `make run` prints for a person. Each command stands alone on an indented line, and works as printed.

use lockstep_server::config::Url;

use crate::member::Member;
use crate::program;

pub(crate) fn greet(members: &[Member]) {
    let list = |text: fn(&Member) -> Option<String>| Vec::from_iter(members.iter().filter_map(text));
    let endpoints = list(|member| client_url(member).map(reachable));
    let first = &members[0];
    say!("\nLockstep is running. Ctrl-C stops it.\n");
    say!("Address:      {}", endpoints.join(" "));
    if let Some(url) = client_url(first).filter(|url| first.config.enable_status_page && !url.is_unix()) {
        say!("Status page:  {}/status", reachable(url));
    }
    say!("Data:         {}", list(|member| Some(member.config.data_dir.display().to_string())).join(" "));
    if first.log_file.is_some() {
        say!("Log:          {}", list(|member| Some(member.log_file.as_ref()?.display().to_string())).join(" "));
    }
    say!("Build:        partly optimised, so not for measuring; `make build` gives the fully optimised one");

    let with = if client_url(first).is_some_and(Url::is_tls) { ", with the flags for your certificates" } else { "" };
    // A variable, because lockstepctl refuses the flag in a terminal that has the variable.
    let variable = format!("ETCDCTL_ENDPOINTS={}", word(&endpoints.join(",")));
    // The README's example needs a store without writes.
    let command = if members.len() == 1 { "member list -w table" } else { "put greeting hello" };
    let client = word(&program("lockstepctl").to_string_lossy());
    say!("\nTry this in a second terminal{with}:\n\n    {variable} {client} {command}\n");
}

pub(crate) fn show_wait(member: &Member) {
    let log = member.log_file.as_ref().map(|path| format!(" Its log is {}.", path.display())).unwrap_or_default();
    say!("The member {} does not serve yet: {}.{log}", member.config.name, member.status());
}

pub(crate) fn show_leader(leader: &Member, suggests_kill: bool) {
    let name = &leader.config.name;
    match leader.pid().filter(|_| suggests_kill) {
        Some(pid) => say!("{name} is the leader. Kill it, and repeat the put:\n\n    kill -9 {pid}\n"),
        None => say!("{name} is the leader."),
    }
}

fn client_url(member: &Member) -> Option<&Url> {
    member.config.listen_client_urls.first()
}

fn reachable(url: &Url) -> String {
    let own_hosts = if url.is_unix() || url.is_tls() { &[][..] } else { &["//localhost:", "//0.0.0.0:", "//:"] };
    own_hosts.iter().fold(url.to_string(), |text, host| text.replace(host, "//127.0.0.1:"))
}

/// A text as one word for a shell.
fn word(text: &str) -> String {
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || "/:.,_-".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
