//! Makes file operations of this process fail, whichever library or thread calls them.
//!
//! A seccomp filter hands each system call on files to a thread here (`seccomp_unotify(2)`), which
//! lets it run or answers with an error. `LD_PRELOAD` would miss the calls that rustix makes without
//! the C library. Needs Linux 5.5, but no root.

#![allow(unsafe_code, reason = "no dependency wraps seccomp's notifications")]

use std::ffi::CStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};

use libc::c_long;
use serde::{Deserialize, Serialize};

use self::Target::{At, Descriptor};

/// Which operations fail, and how.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Fault {
    /// The number of operations that succeed first.
    pub(super) after: usize,
    pub(super) errno: i32,
    /// Whether all later operations fail too.
    pub(super) lasts: bool,
}

/// A system call on a file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Operation {
    pub(super) name: String,
    /// Relative to the server's directory.
    pub(super) path: String,
    pub(super) failed: bool,
}

/// The arguments that name the file of a system call.
#[derive(Clone, Copy)]
enum Target {
    /// The first one is a descriptor.
    Descriptor,
    /// The one with this index is a path. Unless it is absolute, the one before is its directory.
    At(usize),
}

const CALLS: &[(c_long, &str, Target)] = &[
    (libc::SYS_openat, "open", At(1)),
    (libc::SYS_read, "read", Descriptor),
    (libc::SYS_pread64, "read", Descriptor),
    (libc::SYS_write, "write", Descriptor),
    (libc::SYS_pwrite64, "write", Descriptor),
    (libc::SYS_writev, "writev", Descriptor),
    (libc::SYS_pwritev, "writev", Descriptor),
    (libc::SYS_fsync, "sync", Descriptor),
    (libc::SYS_fdatasync, "sync", Descriptor),
    (libc::SYS_ftruncate, "truncate", Descriptor),
    (libc::SYS_fallocate, "allocate", Descriptor),
    (libc::SYS_getdents64, "list", Descriptor),
    (libc::SYS_flock, "lock", Descriptor),
    (libc::SYS_statx, "stat", At(1)),
    (libc::SYS_statfs, "statfs", At(0)),
    (libc::SYS_mkdirat, "mkdir", At(1)),
    (libc::SYS_unlinkat, "unlink", At(1)),
    (libc::SYS_renameat2, "rename", At(1)),
    (libc::SYS_linkat, "link", At(1)),
    (libc::SYS_symlinkat, "symlink", At(2)),
    (libc::SYS_readlinkat, "readlink", At(1)),
    #[cfg(target_arch = "aarch64")]
    (libc::SYS_renameat, "rename", At(1)),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_rename, "rename", At(0)),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_mkdir, "mkdir", At(0)),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_unlink, "unlink", At(0)),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_symlink, "symlink", At(1)),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_readlink, "readlink", At(0)),
];

/// Records the operations in one directory, and fails some.
#[derive(Clone, Default)]
pub(super) struct Injector(Arc<Mutex<Record>>);

#[derive(Default)]
struct Record {
    fault: Option<Fault>,
    operations: Vec<Operation>,
}

impl Injector {
    /// Intercepts the calls of this thread, and of the threads that it starts later. Only the
    /// operations in `dir` that `counts` accepts are recorded, and can fail.
    pub(super) fn install(dir: PathBuf, counts: impl Fn(&Operation) -> bool + Send + 'static) -> Self {
        let (injector, (sender, receiver)) = (Self::default(), mpsc::channel());
        let record = Arc::clone(&injector.0);
        // Started first, so that the filter does not apply to it.
        std::thread::spawn(move || {
            serve(receiver.recv().unwrap(), |call| {
                let mut record = record.lock().unwrap();
                let (fault, number) = (record.fault?, record.operations.len());
                let operation = describe(call, &dir).filter(&counts)?;
                // A full disk can still be read, and cleaned up.
                let needs_space =
                    ["write", "writev", "sync", "create", "mkdir", "rename", "link", "symlink", "allocate"];
                let lasts =
                    fault.lasts && (fault.errno != libc::ENOSPC || needs_space.contains(&&*operation.name));
                let failed = number == fault.after || (number > fault.after && lasts);
                if number == fault.after && operation.name == "write" {
                    let [file, bytes, length, offset, ..] = call.args;
                    // Half of the write succeeds. SAFETY: its caller waits, so its arguments are valid.
                    unsafe { libc::syscall(call.nr.into(), file, bytes, length / 2, offset) };
                }
                record.operations.push(Operation { failed, ..operation });
                failed.then_some(fault.errno)
            });
        });
        sender.send(install_filter()).unwrap();
        injector
    }

    /// Begins to count operations.
    pub(super) fn arm(&self, fault: Fault) {
        self.0.lock().unwrap().fault = Some(fault);
    }

    pub(super) fn operations(&self) -> Vec<Operation> {
        self.0.lock().unwrap().operations.clone()
    }
}

/// Returns the descriptor that receives the calls.
fn install_filter() -> i32 {
    let step = |code: u32, k, jf| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    // Loads the number of the call, and compares it with each of ours.
    let mut steps = vec![step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)];
    for (number, ..) in CALLS {
        steps.push(step(libc::BPF_JMP | libc::BPF_JEQ, *number as u32, 1));
        steps.push(step(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0));
    }
    steps.push(step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0));
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    let (mode, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER);
    // SAFETY: the kernel only reads `program` and `steps`, which outlive the calls.
    let listener = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1usize, 0usize, 0usize, 0usize);
        libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program)
    };
    assert!(listener >= 0, "cannot install a seccomp filter: {}", io::Error::last_os_error());
    listener as i32
}

/// Answers each call with the error number that `decide` returns, or lets it run.
fn serve(listener: i32, decide: impl Fn(&libc::seccomp_data) -> Option<i32>) {
    loop {
        // SAFETY: the struct consists of integers.
        let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: the argument has the type that this request expects.
        if unsafe { libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) } != 0 {
            continue;
        }
        let run = (0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32);
        let (error, flags) = decide(&call.data).map_or(run, |errno| (-errno, 0));
        let mut answer = libc::seccomp_notif_resp { id: call.id, val: 0, error, flags };
        // SAFETY: as above.
        unsafe { libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut answer) };
    }
}

/// `None` if the file of the call is not in `dir`.
fn describe(call: &libc::seccomp_data, dir: &Path) -> Option<Operation> {
    let &(_, name, target) = CALLS.iter().find(|(number, ..)| *number == c_long::from(call.nr))?;
    let open = |index: usize| std::fs::read_link(format!("/proc/self/fd/{}", call.args[index] as i32)).ok();
    let path = match target {
        Descriptor => open(0)?,
        At(index) if call.args[index] == 0 => return None,
        At(index) => {
            // SAFETY: the caller is a waiting thread of this process, which runs no other program.
            let path = Path::new(unsafe { CStr::from_ptr(call.args[index] as *const _) }.to_str().ok()?);
            if path.is_absolute() { path.to_owned() } else { open(index.checked_sub(1)?)?.join(path) }
        }
    };
    let name = if name == "open" && call.args[2] as i32 & libc::O_CREAT != 0 { "create" } else { name };
    let path = path.strip_prefix(dir).ok()?.to_str()?.to_owned();
    Some(Operation { name: name.to_owned(), path, failed: false })
}
