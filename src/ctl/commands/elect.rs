//! `elect`: campaigns in an election, and leads until a signal arrives. With `-l`, only watches the leader.

use lockstep_host::client::concurrency::{Contender, observe};
use lockstep_host::client::lease::{Session, TTL_DEFAULT_S};
use tokio::sync::mpsc;

use crate::client::{Client, block_on};
use crate::exec::Signals;
use crate::flags::{Flag, Kind, flag_short};
use crate::{Context, Failure, code, missing};

pub static FLAGS: &[Flag] = &[flag_short("listen", 'l', Kind::Bool, "false", "watch the election only")];

pub fn run(context: &mut Context) -> Result<(), Failure> {
    let refuse = |text: &str| Err(Failure::new(code::BAD_ARGS, text));
    let listen = context.flags.bool("listen");
    match (context.flags.args.len(), listen) {
        (1, true) | (2, false) => {}
        (1, false) => return refuse_open(context, "no proposal argument but -l not set"),
        (2, true) => return refuse_open(context, "proposal given but -l is set"),
        _ => return refuse("elect takes one election name argument and an optional proposal argument"),
    }
    let client = Client::open(context)?;
    missing::announce_wait();
    context.printer.live = true;
    if listen { block_on(watch(context, &client)) } else { block_on(campaign(context, &client)) }
}

/// Opens the client before it refuses the arguments: as in etcdctl, errors of the client are reported first.
fn refuse_open(context: &mut Context, text: &str) -> Result<(), Failure> {
    Client::open(context)?;
    Err(Failure::new(code::BAD_ARGS, text))
}

async fn watch(context: &Context, client: &Client) -> Result<(), Failure> {
    let _session = Session::open(client, TTL_DEFAULT_S).await.map_err(error)?;
    let mut signals = Signals::listen()?;
    let (sender, mut leaders) = mpsc::unbounded_channel();
    let (client, name) = (client.clone(), context.flags.args[0].clone());
    tokio::spawn(async move { observe(&client, &name, sender).await });
    loop {
        tokio::select! {
            leader = leaders.recv() => match leader {
                Some(leader) => context.printer.range(&leader)?,
                None => return Err(error("elect: observer lost")),
            },
            () = signals.next() => return Ok(()),
        }
    }
}

async fn campaign(context: &Context, client: &Client) -> Result<(), Failure> {
    let (name, value) = (&context.flags.args[0], &context.flags.args[1]);
    let mut session = Session::open(client, TTL_DEFAULT_S).await.map_err(error)?;
    let mut signals = Signals::listen()?;
    let mut contender = Contender::new(client, name, session.lease);
    let elected = tokio::select! {
        elected = contender.campaign(value) => elected,
        () = signals.next() => Err("context canceled".into()),
    };
    if let Err(why) = elected {
        let _ = contender.resign().await;
        return Err(error(why));
    }
    context.printer.range(&contender.read_own("elect: session expired").await.map_err(error)?)?;
    tokio::select! {
        () = signals.next() => contender.resign().await.map_err(error),
        () = session.expired() => Err(error("elect: session expired")),
    }
}

fn error(why: impl Into<String>) -> Failure {
    Failure::new(code::ERROR, why)
}
