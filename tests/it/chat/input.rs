//! The input of `quorate chat`, from a pipe or a terminal, and what happens when it ends.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use quorate_harness::{Cluster, Process, Signal, cli, ensure};
use rustix::io::ioctl_fionread;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::tcgetattr;

use super::{GREETING, pipe, start};

#[tokio::test]
async fn a_chat_from_a_pipe_ends_when_everything_is_printed() {
    let cluster = Cluster::start(3).await;
    pipe(&cluster, "ada", &[], "").await.expect(0);
    let mut said = String::new();
    for number in 1..=20 {
        let own = pipe(&cluster, "bob", &[], &format!("message {number}\n")).await.expect(0);
        let shown = format!("[{number}] bob: message {number}\n");
        assert_eq!(own.stdout, shown, "{own:?}");
        said += &shown;
    }
    let missed = pipe(&cluster, "ada", &[], "").await.expect(0);
    assert_eq!(missed.stdout, said, "{missed:?}");
    // No message is printed twice. An empty history is reported.
    let again = pipe(&cluster, "ada", &[], "/history cleo\n").await.expect(0);
    assert_eq!(again.stdout, "", "{again:?}");
    assert!(again.stderr.contains("there are no messages from or to cleo"), "{again:?}");
    pipe(&cluster, "ada", &[], "/history 0\n").await.fails(1, "N must be a number from 1");
    // An invalid account name must not become a file name.
    pipe(&cluster, "../../evil", &[], "").await.fails(2, "is not a valid account name");
    // A line that is too long is not sent. The following lines are.
    for bytes in [4_097, 20_000] {
        let long = pipe(&cluster, "cleo", &[], &format!("{}\n/list [ac]\n", "x".repeat(bytes))).await;
        let long = long.fails(1, "send it in parts");
        assert_eq!(long.stdout, "ada\ncleo (online)\n", "{long:?}");
    }
    // If the client crashed while it printed a message, the message is printed again and marked as
    // repeated.
    let client = cluster.client().build().expect("a client");
    let id = client.cluster().await.expect("an answer").cluster_id.clone().expect("an id");
    fs::write(cluster.dir().join("ada"), format!("{:020}\n{:020}\n{id} ada phone\n", 20, 19))
        .expect("a file");
    let again = pipe(&cluster, "ada", &["--device", "phone"], "").await.expect(0);
    assert_eq!(again.stdout, "[20] bob: message 20  (repeated)\n", "{again:?}");
}

/// If a chat is terminated while it reads from a pipe, it reports that it did not send all lines.
#[tokio::test]
async fn a_terminated_chat_reports_unsent_lines() {
    let cluster = Cluster::start(1).await;
    let ada = start(&cluster, "ada", "ada", &[]);
    ada.until_says(GREETING).await;
    cluster.kill9("S1");
    for number in 0..5 {
        ada.types(&format!("nobody hears {number}"));
    }
    // The client reads all lines while it tries to send the first one.
    let unread = || ada.with_stdin(|stdin| ioctl_fionread(stdin)).expect("the pipe can be asked");
    cluster.until("the client has read all lines", async || ensure(unread() == 0, unread())).await;
    let cli::Run { code, stderr: noted, .. } = ada.stop(Signal::TERM).await;
    assert!(noted.contains("the remaining input was not sent"), "{noted}");
    // The first message may still wait for a mark that is being sent. Then its outcome is certain.
    let is_unknown = noted.contains("`nobody hears 0`: outcome unknown");
    assert_eq!(code, if is_unknown { 3 } else { 1 }, "{noted}");
}

/// A chat that the signal killed would not log out, and so would stay online.
#[tokio::test]
async fn a_chat_handles_a_signal_right_after_its_greeting() {
    let cluster = Cluster::start(1).await;
    for round in 0..10 {
        let name = format!("user{round}");
        let mut command = cluster.command(&["chat", "--name", &name, "--cursor"]);
        let (child, (notes, stderr)) = (Process::new(&name, cluster.dir()), std::io::pipe().expect("a pipe"));
        child.launch(command.arg(cluster.dir().join(&name)).stdin(Stdio::piped()).stderr(stderr));
        drop(command);
        let mut notes = BufReader::new(notes).lines();
        assert!(notes.any(|note| note.expect("a line").contains(GREETING)));
        child.signal(Signal::TERM);
        assert_eq!(child.wait().await.code(), Some(0));
    }
}

/// Whatever ends the chat, the terminal must get its old settings back.
#[tokio::test]
async fn the_terminal_settings_are_restored() {
    let cluster = Cluster::start(1).await;
    for (end, code) in [("/logout\r", 0), ("\u{4}", 0), ("/delete ada\r", 0), ("", 0)] {
        let typist = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
        grantpt(&typist).and_then(|()| unlockpt(&typist)).expect("a terminal");
        let path = ptsname(&typist, Vec::new()).expect("its name");
        let open = || {
            let file = fs::OpenOptions::new().read(true).write(true).open(path.to_str().expect("a path"));
            file.expect("the terminal")
        };
        let terminal = open();
        let modes = || tcgetattr(&terminal).expect("its settings").local_modes;
        let before = modes();
        let mut command = cluster.command(&["chat", "--name", "ada", "--cursor"]);
        command.arg(cluster.dir().join("cursor")).env("TERM", "xterm");
        let child = Process::new("ada", cluster.dir());
        child.launch(command.stdin(open()).stdout(open()).stderr(open()));
        // Read the output, so that it does not fill the terminal's buffer.
        let mut typist = fs::File::from(typist);
        let mut reader = typist.try_clone().expect("a file");
        std::thread::spawn(move || std::io::copy(&mut reader, &mut std::io::sink()));
        cluster.until("the client reads single keys", async || ensure(modes() != before, before)).await;
        typist.write_all(end.as_bytes()).expect("the terminal accepts input");
        if end.is_empty() {
            child.signal(Signal::TERM);
        }
        assert_eq!(child.wait().await.code(), Some(code), "after {end:?}");
        assert_eq!(modes(), before, "after {end:?}");
    }
}
