//! Benchmark helpers: JSON result lines, machine description, process metrics, and a payload that reports its start
//! time.

use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Serialize;
use tokio::sync::mpsc;

/// One benchmark result, printed as a line of JSON.
#[derive(Debug, Serialize)]
pub struct Figure<'a> {
    pub bench: &'a str,
    /// The name of the metric, with its statistic and, last, its unit.
    pub figure: &'a str,
    pub value: f64,
    pub unit: &'a str,
    pub samples: usize,
}

impl Figure<'_> {
    pub fn print(&self) {
        println!("{}", serde_json::to_string(self).expect("a figure is plain data"));
    }
}

pub fn print(bench: &str, figure: &str, value: f64, unit: &str, samples: usize) {
    Figure {
        bench,
        figure,
        value,
        unit,
        samples,
    }
    .print();
}

/// Prints the percentiles of samples.
pub fn print_percentiles(bench: &str, figure: &str, unit: &str, samples: &mut [f64]) {
    samples.sort_by(f64::total_cmp);
    for (name, share) in [("p50", 0.50), ("p95", 0.95), ("p99", 0.99)] {
        let value = percentile(samples, share);
        print(bench, &format!("{figure}_{name}_{unit}"), value, unit, samples.len());
    }
}

/// A percentile of sorted samples, by the nearest-rank method.
pub fn percentile(sorted: &[f64], share: f64) -> f64 {
    let rank = (sorted.len() as f64 * share).ceil() as usize;
    sorted[rank.clamp(1, sorted.len()) - 1]
}

pub fn median(samples: &[f64]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    percentile(&sorted, 0.5)
}

/// Prints a description of the machine to standard error.
pub fn print_machine(bench: &str) {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    eprintln!(
        "{bench}: {cores} cores, load average {}",
        load.split(' ').take(3).collect::<Vec<_>>().join(" ")
    );
}

/// Returns true if `--quick` was passed, which asks for a run of under 20 s.
pub fn is_quick() -> bool {
    has_flag("--quick")
}

pub fn has_flag(flag: &str) -> bool {
    std::env::args().any(|arg| arg == flag)
}

/// Returns true if this part of a benchmark should run. All parts run unless `--only=PART` selects one.
pub fn wants(part: &str) -> bool {
    text("--only=").is_none_or(|only| only == part)
}

/// The other `proffer` build that `--program=PATH` names, for a comparison in alternating runs.
pub fn program() -> Option<PathBuf> {
    text("--program=").map(PathBuf::from)
}

/// The value of an option such as `--swf=FILE`.
pub fn text(option: &str) -> Option<String> {
    std::env::args().find_map(|arg| arg.strip_prefix(option).map(str::to_owned))
}

/// The value of a numeric option such as `--puts=N`.
pub fn number<T: std::str::FromStr<Err = std::num::ParseIntError>>(option: &str) -> anyhow::Result<Option<T>> {
    let number = text(option).map(|text| text.parse().with_context(|| format!("{option}{text} is invalid")));
    number.transpose()
}

/// The resident set size of a process, in MiB.
pub fn resident_mib(pid: u32) -> anyhow::Result<f64> {
    memory_mib(pid, "VmRSS:")
}

/// The peak resident set size of a process, in MiB.
pub fn peak_resident_mib(pid: u32) -> anyhow::Result<f64> {
    memory_mib(pid, "VmHWM:")
}

/// Resets the peak that [`peak_resident_mib`] reports.
pub fn reset_peak_resident(pid: u32) -> anyhow::Result<()> {
    let path = format!("/proc/{pid}/clear_refs");
    std::fs::write(&path, "5").with_context(|| format!("cannot write {path}"))
}

/// The anonymous memory of a process, in MiB. It excludes the pages of its executable.
pub fn anonymous_mib(pid: u32) -> anyhow::Result<f64> {
    line_mib(&format!("/proc/{pid}/smaps_rollup"), "Private_Dirty:")
}

fn memory_mib(pid: u32, name: &str) -> anyhow::Result<f64> {
    line_mib(&format!("/proc/{pid}/status"), name)
}

/// Reads a KiB value from a line of a `/proc` file, and converts it to MiB.
fn line_mib(path: &str, name: &str) -> anyhow::Result<f64> {
    let status = std::fs::read_to_string(path)?;
    let line = status.lines().find(|line| line.starts_with(name));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    Ok(kib.with_context(|| format!("no {name}"))?.parse::<f64>()? / 1024.0)
}

/// The CPU time of a process so far, in seconds.
pub fn processor_seconds(pid: u32) -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The command name, in parentheses, may contain any character.
    let fields = stat.rsplit_once(')').context("no name")?.1;
    let ticks = fields.split_whitespace().skip(11).take(2);
    let ticks = ticks.map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok(ticks as f64 / TICKS_PER_SECOND)
}

/// Linux reports the CPU time of processes in hundredths of a second, regardless of its timer frequency.
const TICKS_PER_SECOND: f64 = 100.0;

/// Nanoseconds of the monotonic clock, which all processes of the machine share.
pub fn monotonic_nanos() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// A static x86-64 program that reports its start time to a loopback UDP port: `stamp PORT ID [STAY_SECONDS]`. It sends
/// `ID first-nanos last-nanos`. Without `STAY_SECONDS`, the second time is taken just before it exits.
#[derive(Debug)]
pub struct Stamp {
    pub program: PathBuf,
    port: u16,
    stamps: mpsc::UnboundedReceiver<String>,
}

/// How long a stamp is waited for.
const STAMP_DEADLINE: Duration = Duration::from_secs(60);

/// Uses no C library, whose start-up takes longer than a launch if a hypervisor traps CPUID.
const STAMP_SOURCE: &str = r#"
#![no_std]
#![no_main]
use core::arch::{asm, global_asm};
global_asm!(".globl _start", "_start: mov rdi, rsp", "and rsp, -16", "call start");
#[panic_handler]
fn panic(_: &core::panic::PanicInfo) -> ! { loop {} }
unsafe fn call(number: usize, a: [usize; 6]) -> isize {
    let result;
    unsafe { asm!("syscall", inlateout("rax") number as isize => result, in("rdi") a[0], in("rsi") a[1], in("rdx") a[2],
        in("r10") a[3], in("r8") a[4], in("r9") a[5], out("rcx") _, out("r11") _) };
    result
}
fn now() -> u64 {
    let mut time = [0u64; 2];
    unsafe { call(228, [1, time.as_mut_ptr() as usize, 0, 0, 0, 0]) };
    time[0] * 1_000_000_000 + time[1]
}
struct Text { bytes: &'static mut [u8; 512], length: usize }
static mut BYTES: [u8; 512] = [0; 512];
impl Text {
    fn put(&mut self, byte: u8) { if let Some(place) = self.bytes.get_mut(self.length) { *place = byte; self.length += 1; } }
    fn number(&mut self, value: u64) {
        if value > 9 { self.number(value / 10); }
        self.put(b'0' + (value % 10) as u8);
    }
}
unsafe fn number(mut text: *const u8) -> u64 {
    let mut value = 0;
    unsafe { while *text != 0 { value = value * 10 + u64::from(*text - b'0'); text = text.add(1); } }
    value
}
#[unsafe(no_mangle)]
unsafe extern "C" fn start(stack: *const usize) -> ! {
    let first = now();
    unsafe {
        let count = *stack;
        let argument = |index: usize| *stack.add(1 + index) as *const u8;
        let (port, mut id) = (number(argument(1)) as u16, argument(2));
        let stay = if count > 3 { number(argument(3)) } else { 0 };
        let mut text = Text { bytes: &mut *(&raw mut BYTES), length: 0 };
        while *id != 0 { text.put(*id); id = id.add(1); }
        text.put(b' ');
        text.number(first);
        text.put(b' ');
        let socket = call(41, [2, 2, 0, 0, 0, 0]) as usize;
        let port = port.to_be_bytes();
        let to = [2u8, 0, port[0], port[1], 127, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0];
        text.number(now());
        call(44, [socket, text.bytes.as_ptr() as usize, text.length, 0, to.as_ptr() as usize, to.len()]);
        if stay > 0 { call(35, [[stay, 0].as_ptr() as usize, 0, 0, 0, 0, 0]); }
        loop { call(231, [0; 6]); }
    }
}
"#;

impl Stamp {
    /// Compiles the program into `directory`, which every user must be able to read.
    pub fn build(directory: &Path) -> anyhow::Result<Self> {
        let source = directory.join("stamp.rs");
        let program = directory.join("stamp");
        std::fs::write(&source, STAMP_SOURCE)?;
        let status = Command::new("rustc")
            .args([
                "--edition=2024",
                "-O",
                "-Cpanic=abort",
                "-Ctarget-feature=+crt-static",
                "-Crelocation-model=static",
                "-Clink-arg=-nostartfiles",
                "-Clink-arg=-nostdlib",
                "-o",
            ])
            .args([&program, &source])
            .status()
            .context("cannot run rustc")?;
        ensure!(status.success(), "rustc failed on the payload");
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        let port = socket.local_addr()?.port();
        let (sender, stamps) = mpsc::unbounded_channel();
        // The socket buffers only a few hundred datagrams, so a thread drains it continuously.
        std::thread::spawn(move || receive_all(&socket, &sender));
        Ok(Stamp { program, port, stamps })
    }

    /// The command line that runs it as a task.
    pub fn arguments(&self, id: &str, stay_seconds: u64) -> Vec<String> {
        vec![self.port.to_string(), id.to_owned(), stay_seconds.to_string()]
    }

    /// The next stamp: the id, and the first and last time in nanoseconds.
    pub async fn receive(&mut self) -> anyhow::Result<(String, u64, u64)> {
        let text = tokio::time::timeout(STAMP_DEADLINE, self.stamps.recv()).await;
        let text = text.ok().flatten().context("no stamp came in time")?;
        let mut fields = text.split(' ');
        let mut next = || fields.next().context("a stamp has three fields");
        Ok((next()?.to_owned(), next()?.parse()?, next()?.parse()?))
    }
}

fn receive_all(socket: &UdpSocket, sender: &mpsc::UnboundedSender<String>) {
    let mut buffer = [0; 256];
    while let Ok(length) = socket.recv(&mut buffer) {
        let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
        if sender.send(text).is_err() {
            return;
        }
    }
}
