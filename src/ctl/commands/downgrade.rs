//! `downgrade validate | enable | cancel`: returns a cluster to the previous release.

use lockstep_proto::etcdserverpb::DowngradeRequest;
use lockstep_proto::etcdserverpb::downgrade_request::DowngradeAction;

use crate::client::Client;
use crate::{Context, Failure, code};

pub(crate) fn validate(context: &mut Context) -> Result<(), Failure> {
    let version = version(context)?;
    send(context, DowngradeAction::Validate, version)
}

pub(crate) fn enable(context: &mut Context) -> Result<(), Failure> {
    let version = version(context)?;
    send(context, DowngradeAction::Enable, version)
}

pub(crate) fn cancel(context: &mut Context) -> Result<(), Failure> {
    send(context, DowngradeAction::Cancel, String::new())
}

fn version(context: &Context) -> Result<String, Failure> {
    let refuse = |text: &str| Err(Failure::new(code::BAD_ARGS, text));
    match context.flags.args.as_slice() {
        [] => refuse("TARGET_VERSION not provided"),
        [version] if version.is_empty() => refuse("target version not provided"),
        [version] => Ok(String::from_utf8_lossy(version).into_owned()),
        _ => refuse("too many arguments"),
    }
}

fn send(context: &mut Context, action: DowngradeAction, version: String) -> Result<(), Failure> {
    let response = Client::open(context)?.downgrade(DowngradeRequest { action: action.into(), version })?;
    let done = match action {
        DowngradeAction::Validate => "validate",
        DowngradeAction::Enable => "enable",
        DowngradeAction::Cancel => "cancel",
    };
    context.printer.downgrade(done, &response)
}
