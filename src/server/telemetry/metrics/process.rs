//! Metrics that are read from the operating system when a client requests `/metrics`.

use lockstep_host::os::open_files;
use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, Opts};

pub(crate) type Families = Vec<MetricFamily>;

pub(crate) fn gauge(name: &str, help: &str, value: f64, label: Option<(&str, &str)>) -> Families {
    let mut opts = Opts::new(name, help);
    if let Some((name, value)) = label {
        opts = opts.const_label(name, value);
    }
    let gauge = Gauge::with_opts(opts).expect("the name is well-formed");
    gauge.set(value);
    gauge.collect()
}

pub(crate) fn counter(name: &str, help: &str, value: f64) -> Families {
    let counter = Counter::new(name, help).expect("the name is well-formed");
    counter.inc_by(value);
    counter.collect()
}

/// Metrics that the operating system provides for this process. A metric whose value cannot be read is left out.
pub(super) fn process() -> Families {
    let mut all = Vec::new();
    let mut add = |name: &str, help: &str, value: Option<f64>| {
        all.extend(value.map(|value| gauge(name, help, value, None)).unwrap_or_default());
    };
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The second field is the process name in parentheses, which may itself contain spaces and parentheses. So the
    // line is split after its last `)`, where the third field begins.
    let fields: Vec<&str> = stat.rsplit_once(')').map_or(Vec::new(), |(_, rest)| rest.split_whitespace().collect());
    let field = |number: usize| fields.get(number - 3).and_then(|f| f.parse::<f64>().ok());
    let (ticks, page) = (rustix::param::clock_ticks_per_second() as f64, rustix::param::page_size() as f64);
    let resident = field(24).map(|pages| pages * page);
    add("process_resident_memory_bytes", "Resident memory size in bytes.", resident);
    add("process_virtual_memory_bytes", "Virtual memory size in bytes.", field(23));
    let boot = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let boot = boot.lines().find_map(|l| l.strip_prefix("btime ")?.trim().parse::<f64>().ok());
    let start = boot.zip(field(22)).map(|(boot, since)| boot + since / ticks);
    add("process_start_time_seconds", "Start time of the process since unix epoch in seconds.", start);
    let open = std::fs::read_dir("/proc/self/fd").ok().map(|dir| dir.count() as f64);
    add("process_open_fds", "Number of open file descriptors.", open);
    add("os_fd_used", "The number of used file descriptors.", open);
    let limit = |of| open_files::limit(of).ok().map(|limit| limit as f64);
    let (most, most_memory) = (limit(libc::RLIMIT_NOFILE), limit(libc::RLIMIT_AS));
    add("process_virtual_memory_max_bytes", "Maximum amount of virtual memory available in bytes.", most_memory);
    add("process_max_fds", "Maximum number of open file descriptors.", most);
    add("os_fd_limit", "The file descriptor limit.", most);
    let cpu = field(14).zip(field(15)).map(|(user, system)| (user + system) / ticks);
    if let Some(cpu) = cpu {
        all.extend(counter("process_cpu_seconds_total", "Total user and system CPU time spent in seconds.", cpu));
    }
    let traffic = [
        (
            "InOctets",
            "process_network_receive_bytes_total",
            "Number of bytes received by the process over the network.",
        ),
        ("OutOctets", "process_network_transmit_bytes_total", "Number of bytes sent by the process over the network."),
    ];
    for (field, name, help) in traffic {
        all.extend(network(field).map(|value| counter(name, help, value)).unwrap_or_default());
    }
    all
}

/// Reads the counter `field` of the process's network namespace from `/proc/self/net/netstat`. Two lines of that file
/// begin with `IpExt:`. The first one has the names of the counters, and the second one their values in the same
/// order.
fn network(field: &str) -> Option<f64> {
    let text = std::fs::read_to_string("/proc/self/net/netstat").ok()?;
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let at = lines.next()?.split(' ').position(|name| name == field)?;
    lines.next()?.split(' ').nth(at)?.parse().ok()
}
