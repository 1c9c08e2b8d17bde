//! The completion scripts for shells.

use std::process::Command;

use super::our_etcdctl;
use crate::util::oracle::tool;

/// Runs the bash completion script in bash. Each case has a command line and the expected candidates.
#[test]
fn bash_completes_commands_and_flags() {
    let Some(bash) = tool("bash") else { return };
    let links = tempfile::tempdir().unwrap();
    let program = our_etcdctl(links.path());
    let complete = |line: &str| {
        // Splits the line as bash does: consecutive word-break characters (`=`, `:`, `@`) form a word, and no empty
        // word follows them at the end of the line.
        let mut words: Vec<String> = Vec::new();
        for word in line.split(' ') {
            let runs = word.as_bytes().chunk_by(|a, b| b"=:@".contains(a) == b"=:@".contains(b));
            let before = words.len();
            words.extend(runs.map(|run| format!("'{}'", String::from_utf8_lossy(run))));
            if words.len() == before {
                words.push("''".to_owned());
            }
        }
        let script = format!(
            "source <(etcdctl completion bash); COMP_WORDS=({}); COMP_CWORD={}; COMP_LINE='{line}'; COMP_POINT={}; \
             _etcdctl; echo \"${{COMPREPLY[@]}}\"; complete -p etcdctl",
            words.join(" "),
            words.len() - 1,
            line.len()
        );
        let path = format!("{}:/usr/bin:/bin", links.path().display());
        let output = Command::new(&bash).args(["-c", &script]).env("PATH", path).output().unwrap();
        assert!(output.stderr.is_empty(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8(output.stdout).unwrap();
        let (choices, registered) = text.split_once('\n').unwrap();
        assert_eq!(registered, "complete -o default -F _etcdctl etcdctl\n");
        choices.to_string()
    };
    let cases = [
        ("etcdctl end", "endpoint"),
        ("etcdctl endpoint ", "health status hashkv"),
        ("etcdctl lease keep-alive --o", "--once"),
        ("etcdctl get --sort-by VE", "VERSION"),
        ("etcdctl -w = js", "json"),
        ("etcdctl put key ", ""),
        ("etcdctl --endpoints 127.0.0.1:2379 le", "lease"),
        ("etcdctl --endpoints=localhost le", "lease"),
        ("etcdctl --endpoints=http://a:1,http://[::1]:2  lease keep", "keep-alive"),
        ("etcdctl --endpoints= le", "lease"),
        ("etcdctl --endpoints a:1 --write-out=table endpoint he", "health"),
        ("etcdctl get --order=D", "DESCEND"),
        ("etcdctl get --order=", "ASCEND DESCEND"),
        ("etcdctl get a@b --ord", "--order"),
        ("etcdctl put a: --prev", "--prev-kv"),
        ("etcdctl member add x --le", "--learner"),
        ("etcdctl member p", "promote"),
        ("etcdctl make-mirror --no", "--no-dest-prefix"),
        ("etcdctl defrag --cl", "--cluster"),
        ("etcdctl mov", "move-leader"),
        ("etcdctl auth ", "enable disable status"),
        ("etcdctl user add x --n", "--new-user-password --no-password"),
        ("etcdctl role revoke-permission r k --from", "--from-key"),
    ];
    for (line, choices) in cases {
        assert_eq!(complete(line), choices, "{line}");
    }
    for (shell, registers) in
        [("zsh", "compdef _etcdctl etcdctl"), ("fish", "complete -c etcdctl"), ("powershell", "-CommandName 'etcdctl'")]
    {
        let output = Command::new(&program).args(["completion", shell]).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(registers), "{shell}");
    }
}
