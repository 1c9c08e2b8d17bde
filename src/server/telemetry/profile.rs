//! A profile of this process's CPU time, in pprof's format, which `go tool pprof` reads.
//!
//! While a profile is taken, the kernel interrupts the running threads a hundred times for each second of CPU time.
//! A signal handler then records the thread's stack in memory that was allocated when the profile was started. The
//! handler takes no lock, allocates nothing and makes one system call; the names of functions are looked up at the
//! end. While no profile is taken, no timer runs, and no memory is used for samples or symbols.

use std::collections::HashMap;
use std::hash::Hash;
use std::io::Write;
use std::mem::MaybeUninit;
use std::ptr;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

/// The sampling rate, which is the same as in Go.
const SAMPLES_PER_SECOND: i64 = 100;
const PERIOD_NANOS: i64 = 1_000_000_000 / SAMPLES_PER_SECOND;
/// The maximum number of recorded frames of a stack. The outermost frames of a deeper stack are left out.
const MAX_FRAMES: usize = 125;
/// A sample is an array of words: the number of its frames, the name of its thread, and the frames.
const NAME_WORDS: usize = 2;
const SAMPLE_WORDS: usize = 1 + NAME_WORDS + MAX_FRAMES;
/// The maximum number of samples; later ones are left out. The samples take up to 32 MiB, of which only the part
/// that is written occupies memory.
const MAX_SAMPLES: usize = 32 << 10;

/// A profile that is being taken. Dropping it ends the profile.
pub(crate) struct Sampling {
    recording: *mut Recording,
    began: Instant,
    began_at: SystemTime,
}

// SAFETY: the `Recording` behind the pointer is changed only through atomics, and is freed only when this value is
// dropped.
unsafe impl Send for Sampling {}

/// The recorded stacks.
struct Recording {
    next: AtomicUsize,
    words: Box<[AtomicUsize]>,
}

/// The recording that the signal handler writes to; null while no profile is taken.
/// Static, because a signal handler belongs to the process and takes no context.
static RECORDING: AtomicPtr<Recording> = AtomicPtr::new(ptr::null_mut());
/// The number of signal handlers that are running and may use `RECORDING`.
static IN_HANDLER: AtomicUsize = AtomicUsize::new(0);

impl Sampling {
    /// Starts a profile of about this length. The error says why none can be taken now.
    pub(crate) fn start(length: Duration) -> Result<Sampling, String> {
        // The unwinder loads its data when it is first used, which must not happen in a signal handler.
        backtrace::trace(|_| true);
        let cores = std::thread::available_parallelism().map_or(1, |n| n.get());
        let samples = (length.as_secs() as usize + 1).saturating_mul(cores + 1) * SAMPLES_PER_SECOND as usize;
        let recording = Box::into_raw(Box::new(Recording::new(samples.min(MAX_SAMPLES))));
        if RECORDING.compare_exchange(ptr::null_mut(), recording, Ordering::SeqCst, Ordering::SeqCst).is_err() {
            // SAFETY: `recording` was created above, and no other thread has seen it.
            drop(unsafe { Box::from_raw(recording) });
            return Err("cpu profiling already in use".to_owned());
        }
        let sampling = Sampling { recording, began: Instant::now(), began_at: SystemTime::now() };
        install_handler().and_then(|()| set_timer(PERIOD_NANOS / 1000)).map_err(|error| error.to_string())?;
        Ok(sampling)
    }

    /// Ends the profile, and returns it as compressed protobuf. Looking up the names of functions may take seconds,
    /// so do not call this on a thread that serves clients.
    pub(crate) fn finish(self) -> std::io::Result<Vec<u8>> {
        self.halt();
        // SAFETY: the recording is freed in `drop`, not before.
        let samples = unsafe { &*self.recording }.samples();
        let profile = Builder::default().build(samples, self.began_at, self.began.elapsed());
        backtrace::clear_symbol_cache();
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        gzip.write_all(&profile.encode_to_vec())?;
        gzip.finish()
    }

    /// Stops recording. When this function returns, no signal handler writes to the recording any more.
    fn halt(&self) {
        if RECORDING.load(Ordering::SeqCst) != self.recording {
            // This profile has already been halted. The timer may belong to another profile by now, and must not be
            // turned off.
            return;
        }
        // A period of zero turns the timer off, which cannot fail.
        let _ = set_timer(0);
        // The handler stays installed, because a signal may still be pending. Without a handler, that signal would
        // end the process.
        RECORDING.store(ptr::null_mut(), Ordering::SeqCst);
        while IN_HANDLER.load(Ordering::SeqCst) != 0 {
            std::thread::yield_now();
        }
    }
}

impl Drop for Sampling {
    fn drop(&mut self) {
        self.halt();
        // SAFETY: the recording was created by `start`, and no signal handler can reach it after `halt`.
        drop(unsafe { Box::from_raw(self.recording) });
    }
}

impl Recording {
    fn new(samples: usize) -> Recording {
        // The kernel provides zeroed pages when they are first used, so pages that are never written cost nothing.
        let words = Box::into_raw(vec![0_usize; samples * SAMPLE_WORDS].into_boxed_slice());
        // SAFETY: an atomic has the size and the alignment of its integer.
        Recording { next: AtomicUsize::new(0), words: unsafe { Box::from_raw(words as *mut [AtomicUsize]) } }
    }

    /// Records the stack of the calling thread. Called by the signal handler.
    fn take(&self) {
        let at = self.next.fetch_add(1, Ordering::Relaxed);
        let Some(sample) = self.words.chunks_exact(SAMPLE_WORDS).nth(at) else { return };
        let mut name = [0_u8; NAME_WORDS * size_of::<usize>()];
        // SAFETY: both calls write at most 16 bytes.
        unsafe {
            #[cfg(target_os = "linux")]
            libc::prctl(libc::PR_GET_NAME, name.as_mut_ptr());
            #[cfg(target_os = "macos")]
            libc::pthread_getname_np(libc::pthread_self(), name.as_mut_ptr().cast(), name.len());
        }
        for (word, bytes) in sample[1..].iter().zip(name.chunks_exact(size_of::<usize>())) {
            word.store(usize::from_ne_bytes(bytes.try_into().unwrap_or_default()), Ordering::Relaxed);
        }
        let frames = &sample[1 + NAME_WORDS..];
        let mut depth = 0;
        let note = |frame: &backtrace::Frame| {
            frames[depth].store(frame.ip() as usize, Ordering::Relaxed);
            depth += 1;
            depth < frames.len()
        };
        // SAFETY: unlike `trace`, this function does not take the crate's lock. The lock only serialises symbol
        // lookups, and no symbol is looked up here.
        unsafe { backtrace::trace_unsynchronized(note) };
        sample[0].store(depth, Ordering::Release);
    }

    /// Counts how often each stack was recorded in each thread. The frames of a stack begin with the innermost one.
    fn samples(&self) -> HashMap<(String, Vec<usize>), i64> {
        let mut counts = HashMap::new();
        for sample in self.words.chunks_exact(SAMPLE_WORDS).take(self.next.load(Ordering::SeqCst)) {
            let depth = sample[0].load(Ordering::Acquire);
            let words = |from: &[AtomicUsize]| from.iter().map(|w| w.load(Ordering::Relaxed)).collect::<Vec<_>>();
            let name: Vec<u8> = words(&sample[1..1 + NAME_WORDS]).iter().flat_map(|w| w.to_ne_bytes()).collect();
            let name = String::from_utf8_lossy(&name).trim_end_matches('\0').to_owned();
            let frames = words(&sample[1 + NAME_WORDS..][..depth]);
            *counts.entry((name, frames)).or_default() += 1;
        }
        counts
    }
}

extern "C" fn on_profiling_signal(_: libc::c_int) {
    #[cfg(target_os = "linux")]
    use libc::__errno_location as errno_location;
    #[cfg(target_os = "macos")]
    use libc::__error as errno_location;
    // SAFETY: errno belongs to this thread, and is restored for the code that was interrupted.
    unsafe {
        let errno = *errno_location();
        IN_HANDLER.fetch_add(1, Ordering::SeqCst);
        // `halt` waits until `IN_HANDLER` is zero, so a recording that is loaded here is not freed while it is in
        // use.
        if let Some(recording) = RECORDING.load(Ordering::SeqCst).as_ref() {
            recording.take();
        }
        IN_HANDLER.fetch_sub(1, Ordering::SeqCst);
        *errno_location() = errno;
    }
}

fn install_handler() -> std::io::Result<()> {
    // SAFETY: all zeros are a valid sigaction; the handler does only what is allowed in a signal handler.
    let result = unsafe {
        let mut action: libc::sigaction = MaybeUninit::zeroed().assume_init();
        action.sa_sigaction = on_profiling_signal as *const () as usize;
        action.sa_flags = libc::SA_RESTART;
        libc::sigaction(libc::SIGPROF, &action, ptr::null_mut())
    };
    if result == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

fn set_timer(micros: i64) -> std::io::Result<()> {
    let every = libc::timeval { tv_sec: 0, tv_usec: micros as libc::suseconds_t };
    let timer = libc::itimerval { it_interval: every, it_value: every };
    // SAFETY: setitimer reads the struct it is given.
    let result = unsafe { libc::setitimer(libc::ITIMER_PROF, &timer, ptr::null_mut()) };
    if result == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

/// Builds a profile in pprof's format, in which strings, functions and locations are stored in tables and referred
/// to by their number.
#[derive(Default)]
struct Builder {
    strings: Table<String>,
    functions: Table<(i64, i64)>,
    profile: Profile,
    locations: HashMap<usize, Place>,
}

#[derive(Clone, Copy)]
struct Place {
    id: u64,
    /// Whether the location is in the signal handler `on_profiling_signal`.
    is_handler: bool,
}

/// Values, numbered from 0 in the order in which they were added.
struct Table<T>(HashMap<T, usize>);

impl<T> Default for Table<T> {
    fn default() -> Table<T> {
        Table(HashMap::new())
    }
}

impl<T: Eq + Hash> Table<T> {
    /// The number of a value, and whether it is new.
    fn number(&mut self, value: T) -> (usize, bool) {
        let next = self.0.len();
        let number = *self.0.entry(value).or_insert(next);
        (number, number == next)
    }
}

impl Builder {
    fn build(mut self, samples: HashMap<(String, Vec<usize>), i64>, began: SystemTime, lasted: Duration) -> Profile {
        self.string("");
        let count = self.kind("samples", "count");
        let cpu = self.kind("cpu", "nanoseconds");
        self.profile.sample_type = vec![count, cpu];
        self.profile.period_type = Some(cpu);
        self.profile.period = PERIOD_NANOS;
        self.profile.time_nanos = began.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as i64;
        self.profile.duration_nanos = lasted.as_nanos() as i64;
        for ((thread, frames), count) in samples {
            let places: Vec<Place> = frames.into_iter().map(|ip| self.location(ip)).collect();
            // The innermost frames belong to the signal handler. The next one is the code that returns from the
            // handler to the interrupted function. All of them are left out.
            let own = places.iter().position(|place| place.is_handler).map_or(0, |at| at + 2);
            let location_id: Vec<u64> = places.iter().skip(own).map(|place| place.id).collect();
            let label = Label { key: self.string("thread"), str: self.string(&thread) };
            let sample = Sample { location_id, value: vec![count, count * PERIOD_NANOS], label: vec![label] };
            self.profile.sample.push(sample);
        }
        self.profile
    }

    fn string(&mut self, text: &str) -> i64 {
        let (number, is_new) = self.strings.number(text.to_owned());
        if is_new {
            self.profile.string_table.push(text.to_owned());
        }
        number as i64
    }

    fn kind(&mut self, r#type: &str, unit: &str) -> ValueType {
        ValueType { r#type: self.string(r#type), unit: self.string(unit) }
    }

    /// Returns the location of a code address, and adds it to the profile if it is new. A location has several
    /// functions if some were inlined there.
    fn location(&mut self, ip: usize) -> Place {
        if let Some(place) = self.locations.get(&ip) {
            return *place;
        }
        let mut lines = Vec::new();
        let mut is_handler = false;
        backtrace::resolve(ip as *mut _, |symbol| {
            let name = symbol.name().map_or("?".to_owned(), |name| format!("{name:#}"));
            // `system_name` is the linker's name of the function. If it were equal to `name`, pprof would shorten
            // `name` as if it were a C++ name.
            let linked = symbol.name().and_then(|name| Some(name.as_str()?.to_owned())).unwrap_or_default();
            is_handler |= name.contains("on_profiling_signal");
            let file = symbol.filename().map(|file| file.to_string_lossy().into_owned()).unwrap_or_default();
            let key = (self.string(&name), self.string(&file));
            let (number, is_new) = self.functions.number(key);
            let function_id = number as u64 + 1;
            if is_new {
                let system_name = self.string(&linked);
                let function = Function { id: function_id, name: key.0, system_name, filename: key.1 };
                self.profile.function.push(function);
            }
            lines.push(Line { function_id, line: symbol.lineno().unwrap_or_default().into() });
        });
        let place = Place { id: self.locations.len() as u64 + 1, is_handler };
        self.locations.insert(ip, place);
        self.profile.location.push(Location { id: place.id, address: ip as u64, line: lines });
        place
    }
}

/// The parts of pprof's `profile.proto` that are used here.
#[derive(Clone, PartialEq, Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "4")]
    location: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    #[prost(int64, tag = "9")]
    time_nanos: i64,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    r#type: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    location_id: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
    #[prost(message, repeated, tag = "3")]
    label: Vec<Label>,
}

#[derive(Clone, PartialEq, Message)]
struct Label {
    #[prost(int64, tag = "1")]
    key: i64,
    #[prost(int64, tag = "2")]
    str: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "3")]
    address: u64,
    #[prost(message, repeated, tag = "4")]
    line: Vec<Line>,
}

#[derive(Clone, PartialEq, Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
    #[prost(int64, tag = "2")]
    line: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
    #[prost(int64, tag = "3")]
    system_name: i64,
    #[prost(int64, tag = "4")]
    filename: i64,
}
