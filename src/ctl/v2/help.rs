//! The help of the v2 commands, in the layout that etcdctl's has.

use super::Command;
use super::flags::{Flag, Kind};
use crate::version;

/// Returns the help of the last command in `path`.
pub(super) fn text(program: &str, path: &[&'static Command]) -> String {
    let command = path[path.len() - 1];
    let names: Vec<&str> = path.iter().skip(1).map(|command| command.name).collect();
    let title = [&[program], names.as_slice()].concat().join(" ");
    let options = if command.run.is_some() { " [command options]" } else { "" };
    let usage = format!("{title}{options} {}", command.usage);
    let mut text = format!("NAME:\n   {title} - {}\n\nUSAGE:\n   {}\n", command.short, usage.trim_end());
    if path.len() == 1 {
        text.push_str(&format!("\nVERSION:\n   {}\n\nAPI VERSION:\n   2\n", version(program)));
    }
    if !command.children.is_empty() {
        let mut rows: Vec<_> = command.children.iter().map(|child| (child.name.to_owned(), child.short)).collect();
        rows.push(("help, h".to_owned(), "shows the help of a command"));
        table(&mut text, "COMMANDS", &rows);
    }
    let title = if path.len() == 1 { "GLOBAL OPTIONS" } else { "OPTIONS" };
    let rows: Vec<_> = command.flags.iter().map(|flag| (option(flag), flag.help)).collect();
    table(&mut text, title, &rows);
    text
}

fn option(flag: &Flag) -> String {
    let value = match (flag.kind, flag.default) {
        (Kind::Switch, _) => String::new(),
        (_, "") => " value".to_owned(),
        (_, default) => format!(" {default}"),
    };
    let names = flag.names.iter().map(|name| format!("{}{name}{value}", if name.len() == 1 { "-" } else { "--" }));
    names.collect::<Vec<_>>().join(", ")
}

fn table(text: &mut String, title: &str, rows: &[(String, &str)]) {
    text.push_str(&format!("\n{title}:\n"));
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    for (name, help) in rows {
        text.push_str(&format!("   {name:width$}  {help}\n"));
    }
}
