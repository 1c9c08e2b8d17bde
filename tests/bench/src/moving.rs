//! Moves a cluster of three members from one server to the other, one member at a time, under a steady load of puts.
//! Measures what the clients notice: elections, and the latency of puts outside of them.
//!
//! `lockstepctl import --prepare` converts the data of each member while it runs. Then the member is stopped, the
//! import completes its data directory, and the other server continues as the same member. The leader comes last, and
//! transfers its leadership before. Clients do not use the member that is being exchanged.
//!
//! The cluster rests before each member, and what is usual is measured in these rests. A machine that is
//! shared with others can become several times slower within the quarter of an hour that a move takes.

use crate::args::Args;
use crate::client::{self, Calls};
use crate::compare::{Side, sides};
use crate::kubernetes::bulk;
use crate::kubernetes::objects::Objects;
use crate::load::{self, Load, find_leader};
use crate::servers::Cluster;
use crate::streams::on_this_thread;
use crate::usage::Processors;
use lockstep_proto::etcdserverpb::*;
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
/// The value of the member that clients avoid, if there is none.
const NOBODY: usize = usize::MAX;
const PUT_EVERY: Duration = Duration::from_millis(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);
const FLAGS: &[&str] = &["--quota-backend-bytes", "17179869184", "--snapshot-count", "10000"];
/// The fill leaves gigabytes of log files. An etcd deletes them after as many more entries as `--snapshot-count` says,
/// within half a minute. That delays all fsyncs of the disk for seconds, whether a member moves or not.
const SETTLING_PUTS: u64 = 12_000;
const SETTLING: Duration = Duration::from_secs(40);
/// The etcds also hold all entries of the fill in memory, and return it to the system over minutes. After that, the
/// disk of a virtual machine can stall for half a minute, also without a move: up to six minutes after a fill of 2 GB.
const SETTLING_FOR_MEGABYTE: Duration = Duration::from_millis(220);
/// How long the return of a member is still a part of its exchange.
const RETURN: Duration = Duration::from_secs(5);

/// What the clients have noticed.
#[derive(Default)]
struct Noticed {
    puts: Vec<Put>,
    /// The times without a leader. Each begins when the old leader was seen for the last time.
    elections: Vec<(Instant, Instant)>,
}

struct Put {
    /// Latency is measured from the time at which the put was due, so that a server cannot hide a pause.
    due: Instant,
    answered: Instant,
    is_good: bool,
}

pub fn main(mut args: Args) -> Result<bool, String> {
    let [from, to] = sides(&mut args)?;
    let megabytes: usize = args.value("--megabytes", 2_000)?;
    let rest = args.seconds("--seconds", 60.0)?;
    let dir = args.text("--dir")?.map_or_else(|| PathBuf::from("target/bench"), PathBuf::from);
    args.finish()?;
    std::fs::create_dir_all(&dir).map_err(|why| format!("create {}: {why}", dir.display()))?;
    let dir = dir.canonicalize().map_err(|why| format!("find {}: {why}", dir.display()))?;
    let mut cluster =
        Cluster::start(&from.program, &[0; MEMBERS], &dir.join(format!("move-{}", std::process::id())), FLAGS)?;
    let endpoints = cluster.endpoints();
    on_this_thread(fill(&endpoints[0], megabytes))?;
    settle(&endpoints, megabytes)?;
    println!("{MEMBERS} members with {megabytes} MB move from {} to {}.\n", from.name, to.name);

    let (avoided, is_over) = (Arc::new(AtomicUsize::new(NOBODY)), Arc::new(AtomicBool::new(false)));
    let clients = {
        let (endpoints, avoided, is_over) = (endpoints.clone(), avoided.clone(), is_over.clone());
        std::thread::spawn(move || on_this_thread(offer(endpoints, avoided, is_over)))
    };
    let moved = exchange_all(&mut cluster, &endpoints, &to, &avoided, rest);
    is_over.store(true, Ordering::Relaxed);
    let noticed = clients.join().map_err(|_| "the clients panicked".to_owned())??;
    let steps = moved?;
    cluster.check()?;
    Ok(report(&noticed, &steps))
}

/// The exchange of one member.
struct Step {
    member: usize,
    preparation: Instant,
    /// When the member was stopped.
    began: Instant,
    /// How long the conversion took, and when it was complete.
    conversion: (Duration, Instant),
    ended: Instant,
    /// The part of the processor time that the host withheld from this machine, during the exchange and in the rest
    /// before.
    stolen: [f64; 2],
}

/// What happens while a put waits.
#[derive(Clone, Copy, PartialEq)]
enum Phase {
    /// No member is exchanged.
    Rest,
    /// The member that is exchanged next still runs, and its data is converted.
    Preparation,
    Conversion,
    /// The exchanged member starts, and catches up.
    Start,
    /// The exchanged member is back.
    Return,
}

impl Phase {
    fn of(put: &Put, steps: &[Step]) -> Phase {
        let Some(step) = steps.iter().rev().find(|step| put.answered >= step.preparation) else { return Phase::Rest };
        match put.due {
            _ if put.answered < step.began => Phase::Preparation,
            due if due < step.conversion.1 => Phase::Conversion,
            due if due < step.ended => Phase::Start,
            due if due < step.ended + RETURN => Phase::Return,
            _ => Phase::Rest,
        }
    }
}

fn exchange_all(
    cluster: &mut Cluster,
    endpoints: &[String],
    to: &Side,
    avoided: &AtomicUsize,
    rest: Duration,
) -> Result<Vec<Step>, String> {
    let mut steps: Vec<Step> = Vec::new();
    for _ in 0..MEMBERS {
        let before_rest = Processors::now();
        std::thread::sleep(rest);
        let after_rest = Processors::now();
        let leader = find_leader(endpoints)?;
        let left = (0..MEMBERS).filter(|member| steps.iter().all(|step| step.member != *member));
        let member = left.min_by_key(|member| endpoints[*member] == leader).expect("there are members left");
        let preparation = Instant::now();
        if endpoints[member] == leader {
            let successor = (0..MEMBERS).find(|other| *other != member).expect("there are three");
            on_this_thread(move_leader(&leader, &endpoints[successor]))?;
        }
        let new = cluster.next_dir(member);
        import(&to.program, &["--endpoints", &endpoints[member], "import", "--prepare"], &new)?;
        avoided.store(member, Ordering::Relaxed);
        let began = Instant::now();
        let mut conversion = (Duration::ZERO, began);
        cluster.exchange(member, &to.program, |old, new| {
            let start = Instant::now();
            import(&to.program, &["import", "--from-etcd", &old.display().to_string()], new)?;
            conversion = (start.elapsed(), Instant::now());
            Ok(())
        })?;
        avoided.store(NOBODY, Ordering::Relaxed);
        let stolen = [Processors::now().stolen_since(after_rest), after_rest.stolen_since(before_rest)];
        steps.push(Step { member, preparation, began, conversion, ended: Instant::now(), stolen });
        std::thread::sleep(RETURN);
    }
    Ok(steps)
}

pub async fn move_leader(from: &str, to: &str) -> Result<(), String> {
    let status: StatusResponse = client::unary(to, client::STATUS, &StatusRequest {}).await?;
    let target_id = status.header.unwrap_or_default().member_id;
    client::unary::<MoveLeaderResponse>(from, client::MOVE_LEADER, &MoveLeaderRequest { target_id }).await.map(drop)
}

/// Runs `lockstepctl` with these words.
fn import(lockstepd: &Path, words: &[&str], data_dir: &Path) -> Result<(), String> {
    let program = lockstepd.with_file_name("lockstepctl");
    // Members have a machine each, and the conversion takes no processor from the others. Here they share one.
    let mut command = Command::new("nice");
    command.args(["-n", "19"]).arg(&program).args(words).arg("--data-dir").arg(data_dir).stdin(Stdio::null());
    let output = command.output().map_err(|why| format!("start {}: {why}", program.display()))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{}: {}", words.join(" "), String::from_utf8_lossy(&output.stderr))),
    }
}

async fn fill(endpoint: &str, megabytes: usize) -> Result<(), String> {
    let pods = Objects::pods();
    let txns = bulk::all_pods(&pods, megabytes * 1_000_000 / pods.mean_bytes());
    bulk::send_all(&Calls::open(endpoint).await?, 1, txns).await
}

/// Waits until the members have given up the log files and the memory that only the fill needed.
fn settle(endpoints: &[String], megabytes: usize) -> Result<(), String> {
    let puts = Load { keys: SETTLING_PUTS, ..Load::new(load::Op::Put, endpoints.to_vec(), 100) };
    load::run(&puts.fill(), || ())?;
    std::thread::sleep(SETTLING + SETTLING_FOR_MEGABYTE.mul_f64(megabytes as f64));
    Ok(())
}

/// Sends puts at a fixed rate, and looks for elections, until `is_over`.
async fn offer(endpoints: Vec<String>, avoided: Arc<AtomicUsize>, is_over: Arc<AtomicBool>) -> Result<Noticed, String> {
    let noticed = Rc::new(RefCell::new(Noticed::default()));
    let lines: Rc<Vec<RefCell<Option<Calls>>>> = Rc::new(endpoints.iter().map(|_| RefCell::new(None)).collect());
    let endpoints = Rc::new(endpoints);
    let looking = tokio::task::spawn_local(look(endpoints.clone(), avoided.clone(), is_over.clone(), noticed.clone()));
    let (mut due, mut waiting) = (Instant::now(), Vec::new());
    for nth in 0.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        tokio::time::sleep_until(due.into()).await;
        let not = avoided.load(Ordering::Relaxed);
        if let Some(line) = lines.get(not) {
            // This member ends its connections.
            line.take();
        }
        let usable: Vec<usize> = (0..endpoints.len()).filter(|member| *member != not).collect();
        let member = usable[nth % usable.len()];
        let (endpoints, lines, noticed) = (endpoints.clone(), lines.clone(), noticed.clone());
        waiting.push(tokio::task::spawn_local(async move {
            let done = put(&endpoints[member], &lines[member], nth).await;
            let put = Put { due, answered: Instant::now(), is_good: done.is_ok() };
            noticed.borrow_mut().puts.push(put);
        }));
        due += PUT_EVERY;
    }
    for one in waiting {
        one.await.map_err(|why| why.to_string())?;
    }
    looking.await.map_err(|why| why.to_string())?;
    Ok(std::mem::take(&mut *noticed.borrow_mut()))
}

/// Sends a put on the connection to a member, which is opened again after a failure.
async fn put(endpoint: &str, line: &RefCell<Option<Calls>>, nth: usize) -> Result<(), String> {
    let known = line.borrow().clone();
    let calls = match known {
        Some(calls) => calls,
        None => Calls::open(endpoint).await?,
    };
    let put =
        PutRequest { key: format!("k{:08}", nth % 10_000).into(), value: vec![7; 256].into(), ..Default::default() };
    let done = calls.unary::<PutResponse>(client::PUT, &put).await;
    *line.borrow_mut() = done.is_ok().then_some(calls);
    done.map(drop)
}

/// Notes the times between the last sight of a leader and the first sight of the next one.
async fn look(
    endpoints: Rc<Vec<String>>,
    avoided: Arc<AtomicUsize>,
    is_over: Arc<AtomicBool>,
    noticed: Rc<RefCell<Noticed>>,
) {
    let mut last: Option<(u64, Instant)> = None;
    while !is_over.load(Ordering::Relaxed) {
        let not = avoided.load(Ordering::Relaxed);
        let member = (0..endpoints.len()).find(|member| *member != not).expect("there are three");
        let status = client::unary::<StatusResponse>(&endpoints[member], client::STATUS, &StatusRequest {}).await;
        if let Some(status) = status.ok().filter(|status| status.leader != 0) {
            let now = Instant::now();
            if let Some((_, seen)) = last.filter(|(term, _)| *term != status.raft_term) {
                noticed.borrow_mut().elections.push((seen, now));
            }
            last = Some((status.raft_term, now));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Prints the figures, and returns whether they are good: for each member at most one election, and a p99 outside of
/// elections below twice that of the rest before.
fn report(noticed: &Noticed, steps: &[Step]) -> bool {
    let in_election =
        |put: &Put| noticed.elections.iter().any(|(start, end)| put.due <= *end && put.answered >= *start);
    let calm: Vec<&Put> = noticed.puts.iter().filter(|put| !in_election(put)).collect();
    let of =
        |phase: Phase| -> Vec<&Put> { calm.iter().copied().filter(|put| Phase::of(put, steps) == phase).collect() };
    println!("| member | preparation s | import s | away s | elections | p99 ms | p99 at rest before, ms | steal % |");
    println!("| --- | --- | --- | --- | --- | --- | --- | --- |");
    let (mut is_calm, mut slowdown) = (true, 0.0_f64);
    for (nth, step) in steps.iter().enumerate() {
        let until = steps.get(nth + 1).map(|next| next.preparation);
        let ended_here = |end: Instant| end >= step.preparation && until.is_none_or(|until| end < until);
        let count = noticed.elections.iter().filter(|(_, end)| ended_here(*end)).count();
        is_calm &= count <= 1;
        let took = [step.began - step.preparation, step.conversion.0, step.ended - step.began];
        let [preparation, import, away] = took.map(|took| took.as_secs_f64());
        // From the rest before this member until it is back.
        let former = nth.checked_sub(1).map(|former| steps[former].ended + RETURN);
        let is_own = |put: &&Put| put.due < step.ended + RETURN && former.is_none_or(|former| put.due >= former);
        let own = calm.iter().copied().filter(is_own);
        let (resting, moving): (Vec<_>, Vec<_>) = own.partition(|put| Phase::of(put, steps) == Phase::Rest);
        let [moving, resting] = [moving, resting].map(|puts| percentile_ms(&puts, 0.99));
        slowdown = slowdown.max(moving / resting);
        let member = step.member;
        let [stolen, at_rest] = step.stolen.map(|part| part * 100.0);
        print!("| {member} | {preparation:.1} | {import:.2} | {away:.2} | {count} | {moving:.1} | {resting:.1} ");
        println!("| {stolen:.1}, at rest {at_rest:.1} |");
    }
    let rest = of(Phase::Rest);
    let moving: Vec<&Put> = calm.iter().copied().filter(|put| Phase::of(put, steps) != Phase::Rest).collect();
    let all: Vec<&Put> = noticed.puts.iter().filter(|put| Phase::of(put, steps) != Phase::Rest).collect();
    println!("\n| puts | count | failed | p50 ms | p99 ms | longest ms |\n| --- | --- | --- | --- | --- | --- |");
    let rows = [
        ("at rest", &rest),
        ("while a member moves, outside of elections", &moving),
        ("… while it is prepared", &of(Phase::Preparation)),
        ("… while its directory is imported", &of(Phase::Conversion)),
        ("… while it starts and catches up", &of(Phase::Start)),
        ("… in the seconds after it is back", &of(Phase::Return)),
        ("while a member moves, all", &all),
    ];
    for (what, puts) in rows {
        let failed = puts.iter().filter(|put| !put.is_good).count();
        let [half, most, all] = [0.5, 0.99, 1.0].map(|part| percentile_ms(puts, part));
        println!("| {what} | {} | {failed} | {half:.1} | {most:.1} | {all:.1} |", puts.len());
    }
    // Of each member, because one noisy minute of the machine would decide over a p99 of all rests.
    let is_quick = slowdown <= 2.0;
    println!("\n{}: at most one election for each member", if is_calm { "held" } else { "MISSED" });
    let verdict = if is_quick { "held" } else { "MISSED" };
    println!("{verdict}: p99 of puts outside of elections at most twice that of the rest before, {slowdown:.2} times");
    is_calm && is_quick
}

fn percentile_ms(puts: &[&Put], part: f64) -> f64 {
    let mut all: Vec<Duration> = puts.iter().map(|put| put.answered - put.due).collect();
    all.sort_unstable();
    let at = ((all.len() as f64 * part) as usize).min(all.len().saturating_sub(1));
    all.get(at).map_or(0.0, |took| took.as_secs_f64() * 1e3)
}
