//! The INI files of AWS's and Azure's tools, and Azure's connection strings.

use std::collections::BTreeMap;

/// Values by their keys in lower case. No value is empty.
pub type Settings = BTreeMap<String, String>;

/// The sections of an INI file. `[profile a]` is the section `a`. A key that is indented below `s3 =` is `s3.KEY`.
pub fn sections(text: &str) -> BTreeMap<String, Settings> {
    let (mut sections, mut section) = (BTreeMap::<String, Settings>::new(), None);
    let mut parent: Option<(String, usize)> = None;
    for line in text.lines() {
        let (indent, line) = (line.chars().take_while(|c| c.is_whitespace()).count(), line.trim());
        if line.starts_with(['#', ';']) {
            continue;
        }
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let name = match name.trim().split_once(char::is_whitespace) {
                Some(("profile", name)) => unquoted(name).to_owned(),
                Some(("services", name)) => format!("services {}", unquoted(name)),
                _ => name.trim().to_owned(),
            };
            (section, parent) = (Some(sections.entry(name).or_default()), None);
        } else if let Some(((key, value), settings)) = line.split_once(['=', ':']).zip(section.as_mut()) {
            parent.take_if(|(_, outer)| indent <= *outer);
            let (key, value) = (key.trim().to_ascii_lowercase(), unquoted(without_comment(value)));
            let key = parent.as_ref().map(|(parent, _)| format!("{parent}.{key}")).unwrap_or(key);
            if value.is_empty() {
                settings.remove(&key);
                parent.get_or_insert((key, indent));
            } else {
                settings.insert(key, value.to_owned());
            }
        }
    }
    sections
}

/// Reads `AccountName=…;AccountKey=…`.
pub fn connection_string(text: &str) -> Settings {
    let pairs = unquoted(text).split(';').filter_map(|pair| pair.split_once('='));
    let pairs = pairs.map(|(key, value)| (key.trim().to_ascii_lowercase(), value.trim().to_owned()));
    pairs.filter(|(_, value)| !value.is_empty()).collect()
}

/// A secret may begin with `#`, so a comment needs a value and a blank before it.
fn without_comment(value: &str) -> &str {
    let value = value.trim();
    value.split_once(" #").map_or(value, |(value, _)| value)
}

fn unquoted(text: &str) -> &str {
    text.trim().trim_matches(['"', '\''])
}
