//! The input of `quorate chat`, from a pipe or a terminal, and what happens when it ends.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Stdio};

use rustix::io::ioctl_fionread;
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::tcgetattr;

use super::{Talker, ended};
use crate::support::Cluster;

fn terminate(child: &Child) {
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).expect("a process id");
    kill_process(pid, Signal::TERM).expect("the process can be signalled");
}

/// Runs `quorate chat` with `lines` as its input.
async fn pipe(cluster: &Cluster, dir: &Path, name: &str, lines: &str) -> crate::support::cli::Run {
    let (typed, servers) = (dir.join("typed"), cluster.urls().join(","));
    fs::write(&typed, lines).expect("a file");
    let mut command = crate::support::cli::quorate_command();
    command.args(["chat", "--name", name, "--servers", &servers, "--timeout", "30s", "--cursor"]);
    command.arg(dir.join(name)).stdin(fs::File::open(&typed).expect("the file"));
    crate::support::cli::run_with_stdin(command).await
}

#[tokio::test]
async fn a_chat_from_a_pipe_ends_when_everything_is_printed() {
    let cluster = Cluster::start(3).await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    pipe(&cluster, dir.path(), "ada", "").await.expect(0);
    let mut said = String::new();
    for number in 1..=20 {
        let own = pipe(&cluster, dir.path(), "bob", &format!("message {number}\n")).await.expect(0);
        let shown = format!("[{number}] bob: message {number}\n");
        assert_eq!(own.stdout, shown, "{own:?}");
        said += &shown;
    }
    let missed = pipe(&cluster, dir.path(), "ada", "").await.expect(0);
    assert_eq!(missed.stdout, said, "{missed:?}");
    // No message is printed twice. An empty history is reported.
    let again = pipe(&cluster, dir.path(), "ada", "/history cleo\n").await.expect(0);
    assert_eq!(again.stdout, "", "{again:?}");
    assert!(again.stderr.contains("there are no messages from or to cleo"), "{again:?}");
    let mistake = pipe(&cluster, dir.path(), "ada", "/history 0\n").await.expect(1);
    assert!(mistake.stderr.contains("N must be a number from 1"), "{mistake:?}");
    // An invalid account name must not become a file name.
    let strange = pipe(&cluster, dir.path(), "../../evil", "hi\n").await.expect(2);
    assert!(strange.stderr.contains("is not a valid account name"), "{strange:?}");
    // A line that is too long is not sent. The following lines are.
    for bytes in [4_097, 20_000] {
        let long = pipe(&cluster, dir.path(), "cleo", &format!("{}\n/list [ac]\n", "x".repeat(bytes))).await;
        let long = long.expect(1);
        assert!(long.stderr.contains("send it in parts"), "{long:?}");
        assert_eq!(long.stdout, "ada\ncleo (online)\n", "{long:?}");
    }
    // If the client crashed while it printed a message, the message is printed again and marked as
    // repeated.
    let client = cluster.client().build().expect("a client");
    let id = client.cluster().await.expect("an answer").cluster_id.clone().expect("an id");
    fs::write(dir.path().join("phone"), format!("{:020}\n{:020}\n{id} ada phone\n", 20, 19)).expect("a file");
    let mut command = crate::support::cli::quorate_command();
    command.args(["chat", "--name", "ada", "--device", "phone", "--servers", &cluster.urls().join(",")]);
    command.arg("--cursor").arg(dir.path().join("phone")).stdin(Stdio::null());
    let again = crate::support::cli::run_with_stdin(command).await.expect(0);
    assert_eq!(again.stdout, "[20] bob: message 20  (repeated)\n", "{again:?}");
}

/// If a chat is terminated while it reads from a pipe, it reports that it did not send all lines.
#[tokio::test]
async fn a_terminated_chat_reports_unsent_lines() {
    let cluster = Cluster::start(1).await;
    let mut ada = Talker::start(&cluster, "ada").await;
    cluster.kill9("S1");
    for number in 0..5 {
        ada.types(&format!("nobody hears {number}"));
    }
    // The client reads all lines while it tries to send the first one.
    cluster
        .until("the client has read all lines", async || {
            let stdin = ada.child.as_ref().and_then(|child| child.stdin.as_ref()).expect("it runs");
            match ioctl_fionread(stdin).expect("the pipe can be asked") {
                0 => Ok(()),
                left => Err(format!("{left} bytes are left")),
            }
        })
        .await;
    let mut child = ada.child.take().expect("it runs");
    terminate(&child);
    let code = ended(&cluster, &mut child).await;
    let noted = fs::read_to_string(ada.file(ada.runs, "err")).expect("its notes");
    assert!(noted.contains("the remaining input was not sent"), "{noted}");
    // The first message may still wait for a mark that is being sent. Then its outcome is certain.
    let is_unknown = noted.contains("`nobody hears 0`: outcome unknown");
    assert_eq!(code, Some(if is_unknown { 3 } else { 1 }), "{noted}");
}

/// A chat that the signal killed would not log out, and so would stay online.
#[tokio::test]
async fn a_chat_handles_a_signal_right_after_its_greeting() {
    let cluster = Cluster::start(1).await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    for round in 0..10 {
        let name = format!("user{round}");
        let mut command = crate::support::cli::quorate_command();
        command.args(["chat", "--name", &name, "--servers", &cluster.urls().join(","), "--cursor"]);
        command.arg(dir.path().join(&name)).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("quorate can be run");
        let mut notes = BufReader::new(child.stderr.take().expect("a pipe")).lines();
        assert!(notes.any(|note| note.expect("a line").contains("/help lists the commands")));
        terminate(&child);
        assert_eq!(ended(&cluster, &mut child).await, Some(0));
    }
}

/// Whatever ends the chat, the terminal must get its old settings back.
#[tokio::test]
async fn the_terminal_settings_are_restored() {
    let cluster = Cluster::start(1).await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    for (end, code) in [("/logout\r", 0), ("\u{4}", 0), ("/delete ada\r", 0), ("", 0)] {
        let typist = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
        grantpt(&typist).and_then(|()| unlockpt(&typist)).expect("a terminal");
        let path = ptsname(&typist, Vec::new()).expect("its name");
        let open = || {
            let file = fs::OpenOptions::new().read(true).write(true).open(path.to_str().expect("a path"));
            file.expect("the terminal")
        };
        let terminal = open();
        let before = tcgetattr(&terminal).expect("its settings").local_modes;
        let mut command = crate::support::cli::quorate_command();
        command.args(["chat", "--name", "ada", "--servers", &cluster.urls().join(","), "--cursor"]);
        command.arg(dir.path().join("cursor")).env("TERM", "xterm");
        command.stdin(open()).stdout(open()).stderr(open());
        let mut child = command.spawn().expect("quorate can be run");
        // Read the output, so that it does not fill the terminal's buffer.
        let mut typist = fs::File::from(typist);
        let mut reader = typist.try_clone().expect("a file");
        std::thread::spawn(move || std::io::copy(&mut reader, &mut std::io::sink()));
        cluster
            .until("the client reads single keys", async || {
                match tcgetattr(&terminal).map_err(|e| e.to_string())?.local_modes {
                    modes if modes == before => Err("the settings have not changed yet".to_owned()),
                    _ => Ok(()),
                }
            })
            .await;
        typist.write_all(end.as_bytes()).expect("the terminal accepts input");
        if end.is_empty() {
            terminate(&child);
        }
        assert_eq!(ended(&cluster, &mut child).await, Some(code), "after {end:?}");
        assert_eq!(tcgetattr(&terminal).expect("its settings").local_modes, before, "after {end:?}");
    }
}
