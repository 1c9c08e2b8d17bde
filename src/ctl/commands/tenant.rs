//! `tenant add | set | get | list | delete`: limits for prefixes and users.

use lockstep_host::golang::{human_bytes, printable, quote};
use lockstep_host::text::amount;
use lockstep_proto::locksteppb::tenant_change::Action as Change;
use lockstep_proto::locksteppb::{Tenant, TenantChange, TenantListRequest, TenantStatus};
use serde_json::{Value, json};

use super::{text, texts};
use crate::client::Client;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::printer::{Format, columns};
use crate::tree::Command;
use crate::{Action, Context, Failure, code, emit, group, leaf};

pub(crate) const COMMAND: Command = group(
    "tenant",
    "Limits for prefixes and users",
    &[
        Command { flags: FLAGS, long: LONG, ..leaf("add", "<name> [options]", "Adds a tenant", Action::Run(add)) },
        Command {
            flags: FLAGS,
            long: LONG,
            ..leaf("set", "<name> [options]", "Changes settings of a tenant", Action::Run(set))
        },
        leaf("get", "<name>", "Shows the limits of a tenant, and what it uses", Action::Run(get)),
        leaf("list", "", "Lists all tenants", Action::Run(list)),
        leaf("delete", "<name>", "Deletes a tenant, but not its keys or users", Action::Run(delete)),
    ],
);

const FLAGS: &[Flag] = &[
    flag("prefix", Kind::List, "", "prefixes of the tenant's keys"),
    flag("users", Kind::List, "", "the tenant's users, also root and those with a colon in their name"),
    flag("max-bytes", Kind::Text, "", "most bytes of keys and values, such as 2GiB or 500MB (0: no limit)"),
    flag("max-keys", Kind::Text, "", "most keys (0: no limit)"),
    flag("write-rate", Kind::Text, "", "writes per second at each member (0: no limit)"),
    flag("read-rate", Kind::Text, "", "reads per second at each member (0: no limit)"),
    flag("max-watches", Kind::Text, "", "most watches at each member (0: no limit)"),
    flag("weight", Kind::Text, "", "share of a busy member, from 1 to 1000; every other caller has 1"),
];
const LONG: &str =
    "A request belongs to the tenant of its user, or else to that of its keys. 'set' changes only what is
given; prefixes and users replace the former ones, and --prefix '' or --users '' removes them.

Here, --user NAME names a user of the tenant, and may be repeated. To log in, use --user root, --user NAME:PASSWORD,
a first --user with --password, or ETCDCTL_USER.
";

const HEAD: [&str; 10] =
    ["name", "prefixes", "users", "keys", "bytes", "watches", "writes/s", "reads/s", "weight", "refused"];

fn add(context: &mut Context) -> Result<(), Failure> {
    let (tenant, _) = settings(context)?;
    change(context, Change::Add, tenant, Vec::new())
}

fn set(context: &mut Context) -> Result<(), Failure> {
    match settings(context)? {
        (_, fields) if fields.is_empty() => {
            Err(Failure::new(code::BAD_ARGS, "tenant set needs a setting, such as --max-bytes 2GiB"))
        }
        (tenant, fields) => change(context, Change::Set, tenant, fields),
    }
}

fn delete(context: &mut Context) -> Result<(), Failure> {
    change(context, Change::Delete, Tenant { name: name(context)?, ..Tenant::default() }, Vec::new())
}

fn get(context: &mut Context) -> Result<(), Failure> {
    let request = TenantListRequest { name: name(context)? };
    let status = Client::open(context)?.tenant_list(request)?.tenants.pop().unwrap_or_default();
    if context.printer.format != Format::Simple {
        return context.printer.listing(&HEAD, vec![row(&status)], &json_of(&status));
    }
    HEAD.iter().zip(row(&status)).for_each(|(title, cell)| emit(format!("{title:9} {cell}\n").as_bytes()));
    Ok(())
}

fn list(context: &mut Context) -> Result<(), Failure> {
    let [] = texts(context, "tenant list accepts no arguments")?;
    let all = Client::open(context)?.tenant_list(TenantListRequest::default())?.tenants;
    let mut rows: Vec<_> = all.iter().map(row).collect();
    if context.printer.format != Format::Simple || rows.is_empty() {
        return context.printer.listing(&HEAD, rows, &all.iter().map(json_of).collect());
    }
    rows.insert(0, HEAD.map(str::to_uppercase).into());
    let widths: Vec<usize> =
        (0..HEAD.len()).map(|at| rows.iter().map(|row| columns(&row[at])).max().unwrap_or(0)).collect();
    for row in rows {
        let line: String = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| cell.clone() + &" ".repeat(width + 2 - columns(cell)))
            .collect();
        emit(format!("{}\n", line.trim_end()).as_bytes());
    }
    Ok(())
}

fn change(context: &mut Context, action: Change, tenant: Tenant, fields: Vec<String>) -> Result<(), Failure> {
    let (name, client) = (tenant.name.clone(), Client::open(context)?);
    let after = client.tenant_change(TenantChange { action: action.into(), tenant: Some(tenant), fields })?.tenants;
    if matches!(context.printer.format, Format::Json | Format::Table) {
        let json = after.first().map_or(json!({ "name": name }), json_of);
        return context.printer.listing(&HEAD, after.iter().map(row).collect(), &json);
    }
    emit(format!("Tenant {name} {}\n", ["created", "updated", "deleted"][action as usize]).as_bytes());
    Ok(())
}

fn name(context: &Context) -> Result<String, Failure> {
    const REFUSAL: &str = "this command needs the name of one tenant";
    let [name] = texts(context, REFUSAL)?;
    if name.is_empty() { Err(Failure::new(code::BAD_ARGS, REFUSAL)) } else { Ok(name) }
}

/// The settings on the command line, and the names of their fields.
fn settings(context: &mut Context) -> Result<(Tenant, Vec<String>), Failure> {
    let (mut tenant, mut fields) = (Tenant { name: name(context)?, ..Tenant::default() }, Vec::new());
    let (users, flags) = (users(&mut context.flags)?, &context.flags);
    if !users.is_empty() || flags.changed("users") {
        tenant.users = users.into_iter().chain(flags.list("users")).filter(|user| !user.is_empty()).collect();
        fields.push("users".to_owned());
    }
    if flags.changed("prefix") {
        flags.texts("prefix").iter().try_for_each(|prefix| text(prefix).map(drop))?;
        tenant.prefixes = flags.list("prefix").into_iter().filter(|prefix| !prefix.is_empty()).map(Vec::from).collect();
        fields.push("prefixes".to_owned());
    }
    let numbers = [
        ("max-bytes", "B", "a size, such as 2GiB or 500MB", &mut tenant.max_bytes),
        ("max-keys", "", "a whole number, such as 50000 or 50k", &mut tenant.max_keys),
        ("write-rate", "/s", "a whole number of requests per second", &mut tenant.write_rate),
        ("read-rate", "/s", "a whole number of requests per second", &mut tenant.read_rate),
        ("max-watches", "", "a whole number, such as 500", &mut tenant.max_watches),
        ("weight", "", "a number from 1 to 1000", &mut tenant.weight),
    ];
    for (name, unit, wanted, field) in numbers.into_iter().filter(|(name, ..)| flags.changed(name)) {
        let invalid =
            || Failure::new(code::BAD_ARGS, format!("--{name} {}: expected {wanted}", quote(flags.bytes(name))));
        *field = amount::parse(&flags.text(name), unit)
            .filter(|number| *number > 0 || name != "weight")
            .ok_or_else(invalid)?;
        fields.push(name.replace('-', "_"));
    }
    Ok((tenant, fields))
}

/// Takes the values of `--user` that are no login. A password must never become the name of a user.
fn users(flags: &mut Flags) -> Result<Vec<String>, Failure> {
    let is_set = |variable| std::env::var_os(variable).is_some_and(|value| !value.is_empty());
    let mut needs_name = (flags.changed("password") || is_set("ETCDCTL_PASSWORD")) && !is_set("ETCDCTL_USER");
    let users =
        flags.take_back("user", |user| !std::mem::take(&mut needs_name) && !user.contains(&b':') && user != b"root");
    if flags.texts("user").len() > 1 {
        return Err(Failure::new(
            code::BAD_ARGS,
            "two values of --user look like a login; name the tenant's users with --users",
        ));
    }
    users.iter().flat_map(|users| users.split(|byte| *byte == b',')).map(text).collect()
}

fn row(status: &TenantStatus) -> Vec<String> {
    let tenant = status.tenant.clone().unwrap_or_default();
    let or_none = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let limit = |most: u64, text: String| if most == 0 { String::new() } else { text };
    let of = |used: u64, most: u64| used.to_string() + &limit(most, format!(" of {most}"));
    vec![
        printable(tenant.name.as_bytes()),
        or_none(printable(&tenant.prefixes.join(&b','))),
        or_none(printable(tenant.users.join(",").as_bytes())),
        of(status.keys, tenant.max_keys),
        human_bytes(status.bytes) + &limit(tenant.max_bytes, format!(" of {}", amount::show_bytes(tenant.max_bytes))),
        of(status.watches, tenant.max_watches),
        or_none(limit(tenant.write_rate, tenant.write_rate.to_string())),
        or_none(limit(tenant.read_rate, tenant.read_rate.to_string())),
        tenant.weight.max(1).to_string(),
        status.refused.to_string(),
    ]
}

fn json_of(status: &TenantStatus) -> Value {
    let tenant = status.tenant.clone().unwrap_or_default();
    let prefixes: Vec<String> = tenant.prefixes.iter().map(|prefix| printable(prefix)).collect();
    json!({
        "name": tenant.name, "prefixes": prefixes, "users": tenant.users, "weight": tenant.weight.max(1),
        "max_bytes": tenant.max_bytes, "max_keys": tenant.max_keys, "max_watches": tenant.max_watches,
        "write_rate": tenant.write_rate, "read_rate": tenant.read_rate,
        "bytes": status.bytes, "keys": status.keys, "watches": status.watches, "refused": status.refused,
    })
}
