//! Bad weather: long round trips, and short pauses of servers. No machine fails, so the cluster must go on.

use std::collections::BTreeMap;
use std::ffi::c_short;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use quorate_harness::net::Net;
use quorate_harness::{Signal, cli, process};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

/// The device through which the delayed frames pass.
const DEVICE: &str = "detour";

type Mac = [u8; 6];

/// Delays the packets between machines. The clients' packets stay fast.
///
/// Many kernels lack netem, and congestion would also take the bandwidth. So a machine sends the frames for a
/// far one to an *alias* of its MAC address. They reach a TAP device on the bridge, and a thread here sends them
/// on later.
pub(crate) struct Detour {
    /// By the number of the machine.
    macs: BTreeMap<u8, Mac>,
    one_way_ms: Arc<AtomicU64>,
}

impl Detour {
    /// The error says why this machine has no TAP devices. Needs the drill's own network namespace.
    pub(crate) fn available() -> Result<(), String> {
        open_tap().map(drop)
    }

    /// Connects the device to the bridge of `net`. It lasts until this program ends.
    pub(crate) fn new(net: &Net, machines: u8) -> Self {
        let tap = Arc::new(open_tap().expect("a TAP device"));
        ip(&format!("link set {DEVICE} up master hub txqueuelen 10000"));
        let macs = BTreeMap::from_iter((1..=machines).map(|n| (n, mac_of(net.name(n)))));
        let one_way_ms = Arc::<AtomicU64>::default();
        let (delayed, due) = mpsc::channel();
        let aliases = Vec::from_iter(macs.values().copied().map(alias));
        let (reader, delay) = (Arc::clone(&tap), Arc::clone(&one_way_ms));
        thread::spawn(move || {
            let mut buffer = [0; 2_048];
            while let Ok(length) = (&*reader).read(&mut buffer) {
                if let Some(frame) = forwarded(&buffer[..length], &aliases) {
                    let at = Instant::now() + Duration::from_millis(delay.load(Ordering::Relaxed));
                    delayed.send((at, frame)).expect("the other thread runs");
                }
            }
        });
        thread::spawn(move || {
            for (at, frame) in due {
                thread::sleep(at.saturating_duration_since(Instant::now()));
                (&*tap).write_all(&frame).expect("the device is up");
            }
        });
        Self { macs, one_way_ms }
    }

    /// Gives all links of the machines `far` this round trip; `None` makes them fast again.
    pub(crate) fn set(&self, net: &Net, far: &[u8], round_trip: Option<Duration>) {
        self.one_way_ms.store(round_trip.unwrap_or_default().as_millis() as u64 / 2, Ordering::Relaxed);
        let what = if round_trip.is_some() { "replace" } else { "del" };
        for from in self.macs.keys() {
            for (to, mac) in &self.macs {
                if from != to && (far.contains(from) || far.contains(to)) {
                    let alias = alias(*mac).map(|byte| format!("{byte:02x}")).join(":");
                    ip(&format!(
                        "-n {} neigh {what} {} dev eth0 lladdr {alias}",
                        net.name(*from),
                        net.host(*to)
                    ));
                }
            }
        }
    }
}

/// Maps a MAC address to its alias, and back.
fn alias(mut mac: Mac) -> Mac {
    mac[5] ^= 0xff;
    mac
}

/// Readdresses a frame for one of the `aliases`. Its sender becomes an alias, so that the bridge learns where
/// those are. `None` for other frames, such as broadcasts.
fn forwarded(frame: &[u8], aliases: &[Mac]) -> Option<Vec<u8>> {
    let (to, rest) = frame.split_first_chunk()?;
    let (from, rest) = rest.split_first_chunk()?;
    aliases.contains(to).then(|| [&alias(*to), &alias(*from), rest].concat())
}

fn ip(words: &str) -> String {
    cli::blocking(cli::command("ip").args(words.split(' '))).expect(0).stdout
}

fn mac_of(namespace: &str) -> Mac {
    let link = ip(&format!("-n {namespace} -brief link show eth0"));
    let text = link.split_whitespace().nth(2).expect("a MAC address");
    let bytes = Vec::from_iter(text.split(':').map(|byte| u8::from_str_radix(byte, 16).expect("a byte")));
    bytes.try_into().expect("six bytes")
}

/// Creates [`DEVICE`], which lasts until the file is closed.
fn open_tap() -> Result<File, String> {
    const TUNSETIFF: Opcode = opcode::write::<i32>(b'T', 202);
    /// `IFF_TAP | IFF_NO_PI`
    const FLAGS: c_short = 0x1002;
    let failed = |error: &dyn std::error::Error| format!("/dev/net/tun: {error}");
    let tap = File::options().read(true).write(true).open("/dev/net/tun").map_err(|error| failed(&error))?;
    // A `struct ifreq`: the name in 16 bytes, and then the flags.
    let mut request = [0; 40];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    request[16..18].copy_from_slice(&FLAGS.to_ne_bytes());
    #[expect(unsafe_code, reason = "rustix does not know the argument type of this opcode, which is ifreq")]
    let created = unsafe { ioctl(&tap, Updater::<TUNSETIFF, [u8; 40]>::new(&mut request)) };
    created.map(|()| tap).map_err(|error| failed(&error))
}

/// Stops and resumes groups of processes in turn, until it is dropped.
pub(crate) struct Pauses {
    end: mpsc::Sender<()>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Pauses {
    /// Each pause lasts `stopped`. Between two of them, all groups run for `running`.
    pub(crate) fn of(groups: Vec<Vec<u32>>, [stopped, running]: [Duration; 2]) -> Self {
        let (end, ended) = mpsc::channel();
        let signal = |pids: &[u32], signal| pids.iter().for_each(|pid| _ = process::kill(signal, *pid));
        let thread = thread::spawn(move || {
            for pids in groups.iter().cycle() {
                if ended.recv_timeout(running) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
                signal(pids, Signal::STOP);
                thread::sleep(stopped);
                signal(pids, Signal::CONT);
            }
        });
        Self { end, thread: Some(thread) }
    }
}

impl Drop for Pauses {
    fn drop(&mut self) {
        let _ = self.end.send(());
        let _ = self.thread.take().map(thread::JoinHandle::join);
    }
}
