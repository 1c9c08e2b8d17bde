//! `lockstep-bench` measures servers that implement etcd's API, and compares them with a real etcd.
//!
//! `load` sends requests to a running server. `compare`, `streams` and `ops` start two servers in turn, and report
//! their results side by side. `echo` is a server that does almost nothing, as a reference. The load generator must
//! use little CPU, because client and server share the CPUs of the machine. The only code of Lockstep that this
//! program uses is the generated protobuf types.
//!
//! # Further comparisons
//!
//! * `make bench`: also 1,000 clients, slower disks, serializable reads, and echo servers, which show what the machine
//!   allows
//! * `make bench ARGS=--tls`: with certificates. etcd then serves gRPC through Go's slower HTTP server, unless
//!   `--listen-client-http-urls` is set
//! * `make bench ARGS="--slow-leader --leader"`: a slow disk on the leader alone, for which Lockstep does not wait
//! * `make bench ARGS=--users`: Lockstep with and without authentication
//! * `make bench-kubernetes ARGS="--only nodes-1,nodes-3"`: the most nodes that a store carries with a p99 below 100 ms
//! * `make bench-ageing`: memory and upkeep with ten million keys, and the plateau under churn
//! * `make bench-large`: 20 GB of pods on three members, with slow disks and memory limits
//! * `tests/bench/kine` says how to compare with kine
//! * `make bench-neighbours`: also with three members. `ARGS="--only costs"` shows what tenants and the audit log cost
//! * `make bench-streams`: the throughput and latency of watches and keep-alives
//! * `make bench-ops`: snapshots and defragmentation. Lockstep's can take longer than etcd's, but does not block
//!   requests
//! * `make bench-move`: a move from etcd under load
//! * `make bench-archive ARGS="--only week"`: a restore by time from a bucket with 1.2 million objects
//!
//! To draw the README's chart, run `make bench-control-plane ARGS="--plot docs/beside-etcd.svg"`.
//!
//! A single member of etcd 3.5.1 answers puts **before** its fsync, so its puts cannot be compared.

mod archive;
mod args;
mod breadth;
mod client;
mod compare;
mod echo;
mod failover;
mod go;
mod kubernetes;
mod load;
mod metrics;
mod moving;
mod ops;
mod report;
mod s3;
mod servers;
mod streams;
mod svg;
mod tls;
mod usage;
mod users;
mod wire;
mod worst;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const HELP: &str = "\
usage: lockstep-bench load    [--endpoints HOST:PORT,...] [--leader] [options]
       lockstep-bench breadth [--a ETCD] [--b LOCKSTEPD] [--only LIST] [--seed N]
       lockstep-bench compare [--a ETCD] [--b LOCKSTEPD] [options]
       lockstep-bench control-plane [--servers NAME=PATH,...] [--only LIST] [--cores LIST]
       lockstep-bench kubernetes [--a ETCD] [--b LOCKSTEPD] [--only LIST]
       lockstep-bench values  [--a ETCD] [--b LOCKSTEPD] [--only LIST] [--percent N] [--tenfold]
       lockstep-bench ageing  [--servers NAME=PATH,...] [--keys N] [--only LIST]
       lockstep-bench large   [--b LOCKSTEPD] [--gigabytes N] [--only LIST]
       lockstep-bench neighbours [--a ETCD] [--b LOCKSTEPD] [--only LIST]
       lockstep-bench replicas [--a ETCD] [--b LOCKSTEPD] [--only LIST] [--percent N]
       lockstep-bench sweep   [--a ETCD] [--b LOCKSTEPD] [--rates LIST] [--fsync LIST]
       lockstep-bench worst   [--b LOCKSTEPD] [--keys N] [--tries N]
       lockstep-bench streams [--a ETCD] [--b LOCKSTEPD] [--only LIST]
       lockstep-bench ops     [--a ETCD] [--b LOCKSTEPD] [--quick] [--only LIST]
       lockstep-bench move    [--a ETCD] [--b LOCKSTEPD] [--megabytes N]
       lockstep-bench archive [--b LOCKSTEPD] [--only LIST]
       lockstep-bench failover [--a ETCD] [--b LOCKSTEPD] [--only LIST] [--rounds N]
       lockstep-bench echo    [--listen HOST:PORT] [--log FILE [--lead | --follow HOST:PORT]]

breadth, control-plane, kubernetes, values, ageing, neighbours, streams and ops also measure further servers:
  --previous PATH      the previous release, between A and B (`make previous-release` builds it)
  --servers LIST       of NAME=PATH, in place of all these; the last is compared with the others

load: one run against servers that are up; prints JSON
  --endpoints LIST     client addresses (127.0.0.1:2379); connections go round robin over them
  --leader             send everything to the leader among the endpoints
  --op OP              put | linearizable | serializable (put)
  --clients N          closed loop: N clients with one request outstanding each (100)
  --rate R             open loop: R requests/s, latency from the intended send time; --clients caps the outstanding
  --conns N            connections (the smaller of 8 and clients)
  --threads N          client threads (half of the cores)
  --key-size B --value-size B --keys N --sequential     (8, 256, 10000, random)
  --warm-up S --seconds S (1, 5)   --total N: stop after N requests instead
  --seed N             for the random order of keys (1)
  --fill               write every key once before the run (reads need keys to find)

breadth: the CPU time of every feature through every interface, for a store and for ten times that; prints Markdown,
with the worst ratio first. etcdctl, etcdutl and lockstepctl are looked for beside the servers
  --a --b --dir        as below   --v2 PATH: etcd 3.4, for the v2 API (Debian's)
  --only LIST          the rows with one of these in their name, such as `gRPC: list,v2`
  --keys N             of the smaller store (20000)   --value-size B: (200)
  --seed N             for the keys, their values and their order (1)   --rounds N: of each row (3)

compare: starts A and B in turn on the same disk, round after round; prints Markdown, or writes it to --out
  --a PATH --b PATH    programs that take etcd's flags (etcd 3.7.5 of the oracles, target/dist/lockstepd)
  --a-name N --b-name N
  --rounds N           (5; the tables show medians)   --quick: one short round, fewer cells
  --ops LIST           put,linearizable,serializable
  --clients LIST       1,100,1000
  --members LIST       1,3
  --fsync LIST         milliseconds added to each fsync, by strace, both alike: 0,1,10
  --only OP,CLIENTS,MEMBERS[,FSYNC]   one cell
  --warm-up S --seconds S (1, 3)   --value-size B --keys N   (256, 10000)
  --leader             send everything to the leader (else all members, round robin; a lone client then uses the
                       leader of three members in every third round, so its median is that of a follower)
  --slow-leader        --fsync delays only the leader's fsyncs
  --tls                certificates for clients and members, verified by both sides
  --users              B against itself: without users, and with authentication enabled and clients that send a token
  --dir DIR            data directories (target/bench)
  --out FILE           Markdown to FILE, every single figure as JSON to FILE.json

control-plane: three members with mutual TLS, and 60 connections of etcd's Go client to each, all with a watch; the
servers in turn, on imitated cores; needs Go and cc; prints Markdown, and exits with 1 if an event is missing
  --a --b --a-name --b-name --dir   as above
  --only LIST          of idle, reads-500, writes-10,writes-100,writes-500 (a second; also other rates), page (lists in
                       pages of 500 pods), paged-lists,long-lists (four at once on one connection, in pages or 13 MB
                       at a time, and a light client on another)
  --cores LIST         that the servers see (2,64)
  --rounds N           (3)   --seconds S: of each row, and half of that for lists (5)
  --progress S         the servers' interval of progress notifications (5, as with kubeadm)
  --threads            also CPU and wake-ups by thread name, and the process ids when a row begins, for a profiler
  --plot FILE          draw writes-10 and writes-500 of the first and the last server, with the most cores, as SVG

kubernetes: the requests of Kubernetes; A and B in turn, a fresh cluster each time; prints Markdown
  --a --b --a-name --b-name --rounds --dir   as above (1 round)
  --only LIST          of costs-1,costs-3 (CPU, disk and start of one member or three), encrypted-1 (values that do not
                       shrink), large-1 (a light client beside puts of 1 MiB), replay-1 (memory of a start),
                       nodes-1,nodes-3 (the most nodes with a p99 below 100 ms). Only if named: requests-1,requests-3
                       (the CPU and disk of the costs)
  --go-client          send the requests of costs, requests and encrypted through etcd's Go client; needs Go
  --shapes VERSION     the requests of Kubernetes 1.37 or 1.38 (1.37)
  --keys N             pods, for the costs (100000)   --tenfold: B with these, and with ten times as many
  --nodes N            where the search begins (8000)   --pods N: for each node (1)   --seconds S: of each try (30)

values: the CPU time of reads, writes and upkeep with objects in real shapes, for one member; prints Markdown, and at
the end the ratios beside their goals. etcdctl, etcdutl and lockstepctl are looked for beside the servers
  --a --b --a-name --b-name --dir   as above
  --only LIST          of the shapes pods,nodes,custom,crds,helm,encrypted,routes, and of the rows create,file,get,
                       pages,stream,one-answer (lists), hash,save,restore,update,resume (a watch with previous values),
                       memory,join,defrag,defrag-offline. If it names no shape, or no row, all of those run
  --percent N          scales the objects, of which each shape has 30 to 45 MB, and routes 15 (100)
  --tenfold            B with these, and with ten times as many
  --rounds N           of each row but create and update (1)   --seed N: for the objects (1)
  --dump FILE          measures nothing, but writes the objects as lines of JSON, with key and value in base64

ageing: memory and the CPU of upkeep, for one member without fsync; the servers in turn; prints Markdown, with ratios to
the first program that is not named etcd
  --a --b --a-name --b-name --dir   as above
  --only LIST          of heap,start,count,reads,compaction,puts (these share one full store), deletion,churn, and
                       leases (the heap of keys with a lease each), which only runs if it is named
  --keys N             of the full store, with values of 32 B (10000000)   --etcd-keys N: at most, for etcd (1000000)
  --deleted-keys N     (300000)   --leases N: (200000)
  --rounds N           of churn, each with 20,000 updates of as many pods and a compaction; a multiple of 3 (15)

large: upkeep of three members with kubeadm's flags, under 200 writes/s and probes of /readyz; needs strace, and root
with cgroup v1 for the limits; prints a row for each phase, and exits with 1 if a write or a probe has failed
  --b --dir            as above; the data stays in DIR/large, and the next run continues with it
  --ctl PATH           lockstepctl (beside B)
  --gigabytes N        of pods, which one member loads without limits if there is no data yet (20); the disk
                       needs 2.7 times as much
  --only LIST          of join (two new members), steady (no upkeep), compact (after updates of 2 % of the keys), defrag
                       (the leader), snapshot (saved, restored and started), kill (a follower), hash; in the given order
  --disk-rate N        MB/s that each member may read, and write (125; 0: no limit)   --fsync MS: added to each (5)
  --memory-mib N       of each member, with its page cache (4096; 0: no limit)
  --seconds S          for which the counts continue after each phase (5)

neighbours: a light client beside heavy ones; A and B in turn, a fresh cluster each time; prints Markdown
  --a --b --a-name --b-name --rounds --keys --dir   as above   --seconds S: beside each neighbour (10)
  --only LIST          of light-1,light-3 (with one member or three), streams-1 (expiry, and events beside lists),
                       tenants-1,tenants-3 (100 tenants, of which one floods), and costs, which only runs if it is
                       named: the CPU of B with 1,000 tenants, and with an audit log

replicas: what the replicas of B take from three voters, and what they cost them; needs chrt; prints Markdown that says
whether the goals are held (the exit code says so, too)
  --a --b --a-name --b-name --dir   as above
  --only LIST          of watchers (10,000 with their lists, beside A's grpc-proxy), leader (its cost for each replica),
                       latency (with a distant or frozen replica), loss (lag, and lost writes), recover (with 1 GB)
  --rounds N           of watchers and leader (2), and of latency (5)   --seconds S: of each measurement (3)
  --percent N          scales the watchers, objects, rates and the narrow link, for a trial (100)
  --memory-dir DIR     a tmpfs with 2 GB for the replicas' data, which keeps their fsyncs off the disk (/dev/shm)

sweep: latency and CPU of three members at rising rates of Kubernetes' requests, in an open loop; prints Markdown, plots
it, and exits with 1 if B's p50 or p99.9 is above A's at any rate
  --a --b --a-name --b-name --dir   as above
  --rates LIST         requests/s (500,1000,2000,4000,8000,16000)   --seconds S: at each (6)
  --fsync LIST         milliseconds added to each fsync, by strace, both alike (0,2)
  --nodes N            each has a lease and a pod (2000)
  --plot FILE          the plot, as SVG (sweep.svg in --dir)

worst: searches for the requests of an ordinary user that hold up other clients for longest; prints the worst ten, and
exits with 1 if others waited for more than 250 ms
  --b --keys --dir     as above
  --tries N --seed N   variations of the worst requests, after the extremes of each operation (40, 1)

streams: many watchers, and keep-alives; A and B in turn, a fresh member each time; prints Markdown
  --a --b --a-name --b-name --rounds --seconds --dir   as above (5 rounds of 3 s)
  --only LIST          of watch-1x10000,watch-100x1000,watch-latency,keep-alive

ops: snapshots saved and restored, restarts, defragmentation under load, space; A and B in turn; prints Markdown, then
whether the floors are held (the exit code says so, too)
  --a --b --a-name --b-name --rounds --seconds --dir   as above (3 rounds; 5 s before the defragmentation)
  --keys N             (1000000; values of 256 B)   --quick: one round, 100,000 keys
  --only LIST          of snapshot,restart,restart-x10,defrag,overwrite
etcdctl and lockstepctl are looked for beside the servers.

move: exchanges three members of A for B under a load of 100 puts/s; prints elections and latencies, and whether the
floors are held
  --a --b --a-name --b-name --dir   as above
  --megabytes N        data in the store (2000)   --seconds S: the time before the move, to compare with (60)

archive: continuous backup to a SeaweedFS on this machine; prints each figure, and whether its goal is held
  --b --dir            as above
  --only LIST          of loss,restore,undo,throughput,week
  --objects N          week: older objects in a mock bucket with 30 ms a request, as synthetic names (1200000)
  --kills N            clusters that are lost under load (20)
  --megabytes N --revisions N   the snapshot and the log that are restored (2000, 1000000)
  --rounds N --seconds S        of the throughput (7, 3)

failover: what etcd's Go client notices when the leader or a link fails, at A, at B with its three mechanisms off, and
at B; needs Go; prints Markdown that says whether B is worse than either and holds its goals (the exit code says so,
too), and plots the times without a write
  --a --b --a-name --b-name --dir   as above
  --only LIST          of kill,stop,freeze (SIGKILL, SIGTERM or SIGSTOP to the leader), isolate,chained (it loses both
                       links, or one); these five also with -narrow (20 Mbit/s) or -far (150 ms), as in kill-far;
                       constrained,quorum-loss,catch-up-narrow,learner-far (further partial partitions); and
                       overloaded,slow-link (elections without a fault)
  --rounds N           of each row with a signal (1 to 20)   --cut-rounds N: of each other row (1)
  --seconds S          of each freeze and partition (15), and of each count of elections (30)
  --in-turns           one contender at a time in all rows, not only in kill and stop
  --busy N             overloaded: busy threads for each core (64)
  --plot FILE          the plot, as SVG (failover.svg in --dir)
";

fn main() -> ExitCode {
    let mut words = std::env::args().skip(1);
    let command = words.next().unwrap_or_default();
    let args = args::Args::new(words.collect());
    let done = match command.as_str() {
        "load" => load::main(args),
        "breadth" => breadth::main(args),
        "compare" => compare::main(args),
        "control-plane" => kubernetes::control_plane::main(args),
        "kubernetes" => kubernetes::main(args),
        "values" => kubernetes::values::main(args),
        "ageing" => kubernetes::ageing::main(args),
        "large" => kubernetes::large::main(args),
        "neighbours" => kubernetes::neighbours::main(args),
        "replicas" => kubernetes::replicas::main(args),
        "sweep" => kubernetes::sweep::main(args),
        "worst" => worst::main(args),
        "streams" => streams::main(args),
        "ops" => ops::main(args),
        "move" => moving::main(args),
        "archive" => archive::main(args),
        "failover" => failover::main(args),
        "echo" => echo::main(args),
        "help" | "--help" | "-h" => {
            print!("{HELP}");
            Ok(true)
        }
        other => Err(format!("unknown command {other:?}\n{HELP}")),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("lockstep-bench: {why}");
            ExitCode::from(2)
        }
    }
}
