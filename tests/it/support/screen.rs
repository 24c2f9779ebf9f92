//! Commands that run on a terminal.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::sync::{Arc, Mutex};

use quorate_harness::cli::quorate_command;
use quorate_harness::{Cluster, Process, until};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};

/// A terminal that runs `quorate`. It reports no size. The process is killed when this is dropped.
pub(crate) struct Screen {
    typist: File,
    terminal: File,
    process: Process,
    shown: Arc<Mutex<String>>,
}

impl Screen {
    pub(crate) fn start(words: &[&str]) -> Self {
        let typist = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
        grantpt(&typist).and_then(|()| unlockpt(&typist)).expect("a terminal");
        let path = ptsname(&typist, Vec::new()).expect("its name");
        let open = || {
            let file = fs::OpenOptions::new().read(true).write(true).open(path.to_str().expect("a path"));
            file.expect("the terminal")
        };
        let mut command = quorate_command();
        command.args(words).env("TERM", "xterm").env_remove("HOME").env_remove("XDG_STATE_HOME");
        let process = Process::new("the terminal", env!("CARGO_TARGET_TMPDIR").as_ref());
        process.launch(command.stdin(open()).stdout(open()).stderr(open()));
        let typist = File::from(typist);
        let shown = Arc::new(Mutex::new(String::new()));
        let (mut reader, screen) = (typist.try_clone().expect("a file"), Arc::clone(&shown));
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = reader.read(&mut bytes) {
                screen.lock().expect("the screen").push_str(&String::from_utf8_lossy(&bytes[..count]));
            }
        });
        Self { typist, terminal: open(), process, shown }
    }

    /// Waits until the program reads single keys, so that its line editor is active.
    pub(crate) async fn until_ready(&self, cluster: &Cluster) {
        cluster
            .until("the program reads single keys", async || {
                let modes = tcgetattr(&self.terminal).map_err(|e| e.to_string())?.local_modes;
                match modes.contains(LocalModes::ICANON) {
                    true => Err("the terminal still reads whole lines".to_owned()),
                    false => Ok(()),
                }
            })
            .await;
    }

    pub(crate) fn types(&mut self, text: &str) {
        self.typist.write_all(text.as_bytes()).expect("the terminal accepts input");
    }

    pub(crate) fn shown(&self) -> String {
        self.shown.lock().expect("the screen").clone()
    }

    pub(crate) async fn until_shows(&self, text: &str) {
        let probe = async || if self.shown().contains(text) { Ok(()) } else { Err(self.shown()) };
        until(&format!("the terminal shows {text:?}"), probe).await;
    }

    /// Waits until the process has ended, with exit code 0.
    pub(crate) async fn ends(&mut self, cluster: &Cluster) {
        let probe = async || self.process.ended().ok_or_else(|| self.shown());
        let status = cluster.until("the program has ended", probe).await;
        assert_eq!(status.code(), Some(0), "{}", self.shown());
    }
}
