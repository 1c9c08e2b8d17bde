//! Reads the repository's files, and finds the paths that Rust code names.

use std::path::Path;

/// The name of each crate, its folder, and the module that stands for its root.
const CRATES: &[(&str, &str, &[&str])] = &[
    ("lockstep_core", "src/core/", &[]),
    ("lockstep_host", "src/host/", &[]),
    ("lockstep_server", "src/server/", &["server"]),
    ("lockstep_proxy", "src/proxy/", &["proxy"]),
    ("lockstep_ctl", "src/ctl/", &["ctl"]),
    ("lockstep_sim", "sim/src/", &["sim"]),
    ("lockstep_lab", "sim/lab/src/", &["lab"]),
];

/// The files of the repository.
#[derive(Default)]
pub struct Tree {
    pub files: Vec<File>,
}

pub struct File {
    /// The path from the repository's root, with `/` as the separator.
    pub path: String,
    pub text: String,
    /// The text of a Rust file with comments and literals blanked. Line numbers stay the same.
    pub code: String,
    /// Every Rust path in the code, such as `std::fs::File`, with the number of its line. `use` trees are expanded.
    pub paths: Vec<(usize, Vec<String>)>,
}

impl Tree {
    pub fn read(root: &Path) -> Tree {
        let mut tree = Tree::default();
        let mut folders = vec![root.to_path_buf()];
        while let Some(folder) = folders.pop() {
            let mut entries: Vec<_> =
                std::fs::read_dir(&folder).expect("a folder").map(|e| e.expect("an entry").path()).collect();
            entries.sort();
            for path in entries {
                let name = path.file_name().expect("it has one").to_string_lossy().into_owned();
                if path.is_dir() {
                    // These directories hold no source, but the output of cargo and the fuzzer, or the data of
                    // running members.
                    if ![".git", "target", "corpus", "artifacts"].contains(&name.as_str()) && !name.ends_with(".etcd") {
                        folders.push(path);
                    }
                } else {
                    // A file that is no text, such as a picture, counts as empty.
                    let text = std::fs::read_to_string(&path).unwrap_or_default();
                    let path = path.strip_prefix(root).expect("below the root").to_string_lossy().replace('\\', "/");
                    if !path.ends_with(".log") && path != ".git" {
                        tree.add(&path, &text);
                    }
                }
            }
        }
        tree
    }

    pub fn add(&mut self, path: &str, text: &str) {
        let code = if path.ends_with(".rs") { blank(text) } else { String::new() };
        self.files.push(File { path: path.to_owned(), text: text.to_owned(), paths: paths(&code), code });
    }

    /// The text of the file at `path`. It is empty if the file does not exist.
    pub fn text(&self, path: &str) -> &str {
        self.files.iter().find(|file| file.path == path).map_or("", |file| file.text.as_str())
    }

    pub fn rust(&self) -> impl Iterator<Item = &File> {
        self.files.iter().filter(|file| file.path.ends_with(".rs"))
    }

    /// Whether `path` is a file or a directory with files.
    pub fn has(&self, path: &str) -> bool {
        self.files
            .iter()
            .any(|f| f.path.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
    }
}

impl File {
    pub fn code_with(&self, words: &[&str]) -> Vec<String> {
        let lines = (1..).zip(self.code.lines());
        let hits = lines.filter_map(|(line, code)| Some((line, words.iter().find(|word| code.contains(**word))?)));
        hits.map(|(line, word)| format!("{}:{line} has {word}", self.path)).collect()
    }

    /// The file's own module, in the form of [`File::resolve`].
    pub fn module(&self) -> Vec<String> {
        let (root, inside) = self.root().unwrap_or_default();
        let parts = inside.trim_end_matches(".rs").split('/').filter(|part| !["mod", "lib"].contains(part));
        root.iter().copied().chain(parts).map(str::to_owned).collect()
    }

    /// Converts a Rust path to one that begins with a module as the rules name them: `server`, `proxy`, `ctl`, `sim`,
    /// or a module of the crates core and host. Returns `None` for a path that is not of this workspace.
    pub fn resolve(&self, path: &[String]) -> Option<Vec<String>> {
        let owned = |root: &[&str]| root.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let (mut module, mut rest) = match path[0].as_str() {
            "lockstep" => (Vec::new(), &path[1..]),
            "crate" => (owned(self.root()?.0), &path[1..]),
            "super" | "self" => (self.module(), path),
            name => (owned(CRATES.iter().find(|(known, ..)| *known == name)?.2), &path[1..]),
        };
        while let Some("super" | "self") = rest.first().map(String::as_str) {
            if rest[0] == "super" {
                module.pop();
            }
            rest = &rest[1..];
        }
        module.extend_from_slice(rest);
        Some(module)
    }

    /// The root module of the file's crate, and the file's path inside the crate.
    fn root(&self) -> Option<(&'static [&'static str], &str)> {
        CRATES.iter().find_map(|(_, folder, root)| Some((*root, self.path.strip_prefix(folder)?)))
    }
}

fn paths(code: &str) -> Vec<(usize, Vec<String>)> {
    let tokens = tokens(code);
    let mut paths = Vec::new();
    let mut at = 0;
    while at < tokens.len() {
        let (line, token) = &tokens[at];
        if token == "use" {
            at = use_tree(&tokens, at + 1, &[], &mut paths);
        } else if tokens[at..].iter().map(|(_, token)| token).take(3).eq(["pub", "(", "crate"]) {
            at += 3;
        } else if is_name(token) {
            let mut path = vec![token.clone()];
            let line = *line;
            at += 1;
            while at + 1 < tokens.len() && tokens[at].1 == "::" && is_name(&tokens[at + 1].1) {
                path.push(tokens[at + 1].1.clone());
                at += 2;
            }
            paths.push((line, path));
        } else {
            at += 1;
        }
    }
    paths
}

/// Reads the `use` tree that begins at the token `at`, and adds its paths to `paths`. Returns the index of the
/// token after the tree.
fn use_tree(
    tokens: &[(usize, String)],
    mut at: usize,
    base: &[String],
    paths: &mut Vec<(usize, Vec<String>)>,
) -> usize {
    let mut path = base.to_vec();
    while let Some((line, token)) = tokens.get(at) {
        match token.as_str() {
            "::" => at += 1,
            "{" => {
                at += 1;
                while tokens.get(at).is_some_and(|(_, t)| t != "}") {
                    at = use_tree(tokens, at, &path, paths);
                    at += usize::from(tokens.get(at).is_some_and(|(_, t)| t == ","));
                }
                return at + 1;
            }
            "as" => at += 2,
            name if is_name(name) || name == "*" => {
                if name != "self" || path.is_empty() {
                    path.push(name.to_owned());
                }
                at += 1;
                if tokens.get(at).is_none_or(|(_, t)| t != "::") {
                    paths.push((*line, path.clone()));
                }
            }
            _ => return at,
        }
    }
    at
}

/// Splits code into tokens: identifiers, `::` and single characters, each with the number of its line.
fn tokens(code: &str) -> Vec<(usize, String)> {
    let mut tokens = Vec::new();
    for (line, text) in (1..).zip(code.lines()) {
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next() {
            let mut token = c.to_string();
            if is_name(&token) {
                while let Some(more) = chars.next_if(|c| c.is_alphanumeric() || *c == '_') {
                    token.push(more);
                }
            } else if c == ':' && chars.next_if_eq(&':').is_some() {
                token.push(':');
            }
            if c != ' ' {
                tokens.push((line, token));
            }
        }
    }
    tokens
}

fn is_name(token: &str) -> bool {
    token.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

/// Replaces comments, string literals and character literals with spaces. Every line keeps its number.
fn blank(text: &str) -> String {
    let chars: Vec<char> = text.chars().collect();
    let mut out = String::with_capacity(text.len());
    let mut at = 0;
    // Writes a space for each character from `from` to `end`, but keeps line ends. Returns where to continue.
    let hide = |out: &mut String, from: usize, end: usize| {
        out.extend(chars[from..end.min(chars.len())].iter().map(|c| if *c == '\n' { '\n' } else { ' ' }));
        end.min(chars.len())
    };
    let find = |from: usize, what: &str| {
        let what: Vec<char> = what.chars().collect();
        (from..chars.len()).find(|i| chars[*i..].starts_with(&what)).map_or(chars.len(), |i| i + what.len())
    };
    while at < chars.len() {
        let rest = &chars[at..];
        if !matches!(rest[0], '/' | 'r' | '"' | '\'') {
            out.push(rest[0]);
            at += 1;
            continue;
        }
        let is_word = at > 0 && (chars[at - 1].is_alphanumeric() || chars[at - 1] == '_');
        let hashes = rest.iter().skip(1).take_while(|c| **c == '#').count();
        if rest.starts_with(&['/', '/']) {
            let end = rest.iter().position(|c| *c == '\n').map_or(chars.len(), |n| at + n);
            at = hide(&mut out, at, end);
        } else if rest.starts_with(&['/', '*']) {
            at = hide(&mut out, at, find(at + 2, "*/"));
        } else if rest[0] == 'r' && rest.get(1 + hashes) == Some(&'"') && (!is_word || chars[at - 1] == 'b') {
            at = hide(&mut out, at, find(at + hashes + 2, &format!("\"{}", "#".repeat(hashes))));
        } else if rest[0] == '"' {
            let mut end = at + 1;
            while end < chars.len() && chars[end] != '"' {
                end += if chars[end] == '\\' { 2 } else { 1 };
            }
            at = hide(&mut out, at, end + 1);
        } else if rest.starts_with(&['\'', '\\']) {
            at = hide(&mut out, at, find(at + 3, "'"));
        } else if rest[0] == '\'' && rest.get(2) == Some(&'\'') {
            at = hide(&mut out, at, at + 3);
        } else {
            out.push(rest[0]);
            at += 1;
        }
    }
    out
}
