//! Text as people save, type and paste it, and the command lines and errors that they get back.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use axum::response::Redirect;
use quorate_harness::cli::{self, Run, quorate_command, run, run_with_stdin};
use quorate_harness::{Cluster, Server, Setup};
use quorate_stub::{Stub, usual};
use serde_json::{Value, json};
use tempfile::TempDir;

const SECRET: &str = "Zm9vYmFyZm9vYmFyZm9vYmFyZm9vYmFyZm9vYmFyZm8";

/// The text with a byte order mark, CRLF, blank lines and surrounding blanks, in three encodings.
fn as_saved(text: &str) -> [Vec<u8>; 3] {
    let lines: String = text.lines().map(|line| format!(" \t{line} \r\n\r\n")).collect();
    let text = format!("\u{feff}{lines}");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
}

/// A user whose working directory is `work/` in the home directory.
struct User(TempDir);

impl User {
    fn new() -> Self {
        let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        fs::create_dir(home.path().join("work")).expect("a directory");
        Self(home)
    }

    fn home(&self) -> &Path {
        self.0.path()
    }

    fn save(&self, file: &str, content: impl AsRef<[u8]>) {
        fs::write(self.home().join(file), content).expect("a file");
    }

    fn enter(&self, mut command: Command) -> Command {
        command.current_dir(self.home().join("work")).env_remove("XDG_CONFIG_HOME");
        command.env("HOME", self.home()).env("XDG_STATE_HOME", self.home());
        command
    }

    async fn run(&self, line: &str) -> Run {
        self.pipe(b"", line).await
    }

    async fn pipe(&self, stdin: &[u8], line: &str) -> Run {
        self.save("stdin", stdin);
        let mut command = self.enter(quorate_command());
        command.args(line.split(' ')).stdin(File::open(self.home().join("stdin")).expect("the file"));
        run_with_stdin(command).await
    }
}

fn plain() -> Setup {
    Setup { secured: false, ..Setup::bare(1) }
}

#[tokio::test]
async fn files_and_lines_mean_the_same_however_they_are_saved() {
    let (cluster, user) = (Cluster::with(plain()).await, User::new());
    let url = cluster.url("S1");
    for form in 0..3 {
        let saved = |text: &str| as_saved(text)[form].clone();
        user.save("q.toml", saved(&format!("servers = ['{url}']\ntimeout = '30s'")));
        let pipe = async |text: &str, line: &str| {
            user.pipe(&saved(text), &format!("--config ~/q.toml {line}")).await
        };
        assert_eq!(pipe("set 2\nadd 3", "client console").await.expect(0).stdout, "2\n5\n");

        user.save("stocks.toml", saved("[[stocks]]\nname = 'Grün'\nprice = 12.50\nquantity = 4"));
        assert_eq!(pipe("", "exchange load ~/stocks.toml").await.expect(0).stderr, "");
        assert_eq!(pipe("", "exchange lookup Grün --json").await.expect(0).json()["price"], 1250);

        pipe("ada\nbob b", "jobs submit --lines").await.expect(0);
        pipe("", "jobs work --name W --until-empty -- tee -a done").await.expect(0);
        let done = user.home().join("work/done");
        let payloads = fs::read_to_string(&done).expect("the payloads");
        assert!(payloads == "adabob b" || payloads == "bob bada", "{payloads:?}");
        fs::remove_file(done).expect("the file");

        pipe("", "chat --name ada").await.expect(0);
        let chat = pipe(">> ada: secret\n>> ada: secret", "chat --name bob").await.expect(0).stdout;
        assert_eq!(chat.matches("bob >> ada: secret\n").count(), 2, "{chat}");
        assert!(!pipe("/history", "chat --name eve").await.expect(0).stdout.contains("secret"));
    }
    let long = format!("\na\n\n{}\n", "x".repeat(70_000));
    let refused = user.pipe(long.as_bytes(), "--config ~/q.toml jobs submit --lines").await.expect(1);
    assert!(refused.stderr.contains("line 4:"), "blank lines count: {refused:?}");
    let mut command = quorate_command();
    command.args(["client", "get"]).env("QUORATE_SERVERS", format!("{url}\r")).env("QUORATE_READ", "stale\r");
    assert_eq!(run(command).await.expect(0).stdout, "5\n");
}

#[tokio::test]
async fn a_file_that_is_not_text_or_has_no_end_gets_an_error_with_the_cause() {
    let user = User::new();
    user.save("latin1", b"# one\n# gr\xfcn\n");
    user.save("large", vec![b'#'; 2 << 20]);
    for line in ["client get --config", "client get --ca", "client get --token-file", "exchange load"] {
        for (file, cause) in [
            ("~/latin1", "line 2 is not valid UTF-8"),
            ("/dev/zero", "line 1 is not valid UTF-8"),
            ("~/large", "limit of 1048576 bytes"),
        ] {
            user.run(&format!("{line} {file} --servers http://127.0.0.1:1")).await.fails(2, cause);
        }
    }
}

#[tokio::test]
async fn keys_and_the_saved_login_work_however_they_are_saved() {
    let (cluster, user) = (Cluster::with(Setup { secured: true, ..plain() }).await, User::new());
    let (url, keys) = (cluster.url("S1"), cluster.keys.as_ref().expect("a secured cluster"));
    let get = "client get --timeout 30s";
    for (ca, token) in as_saved(&keys.ca).into_iter().zip(as_saved(&keys.token)) {
        user.save("ca.pem", ca);
        user.save("token", &token);
        user.run(&format!("{get} --servers {url} --ca=~/ca.pem --token-file=~/token")).await.expect(0);
        user.pipe(&token, &format!("login {url} --ca ~/ca.pem")).await.expect(0);
    }
    let profile = ".config/quorate/profile.toml";
    let [_, utf16, _] = as_saved(&fs::read_to_string(user.home().join(profile)).expect("the login"));
    user.save(profile, utf16);
    let address = cluster.server("S1").listen.address();
    for flags in ["", &format!(" --servers {url}"), &format!(" --servers {address}"), " --token-file ~/token"]
    {
        user.run(&format!("{get}{flags}")).await.expect(0);
    }
    // The server is no manager. Its answer shows whether the caller used TLS and a token.
    let explained = user.run(&format!("rm explain --rm {address}")).await.expect(1);
    let with_keys = user.run(&format!("rm explain --rm {address} --ca ~/ca.pem --token-file ~/token")).await;
    assert_eq!(explained, with_keys);
    // Other servers get neither TLS nor the token.
    let other = Stub::start(usual).await;
    for server in [other.url(), other.url().replace("http://", "")] {
        user.run(&format!("{get} --servers {server}")).await.expect(0);
    }
}

#[tokio::test]
async fn a_tilde_is_the_home_directory_and_a_printed_command_can_be_pasted() {
    let user = User::new();
    let mut server = Server::new("S1", user.home());
    let name = "it's $(a b)\n*";
    let (listen, peer) = (server.listen.address(), server.peer.address());
    user.save("q.toml", format!("data = {}", json!(format!("~/{name}"))));
    let init = format!("cluster init --tls --name S1 --listen {listen} --peer-listen {peer}");
    let said = user.run(&format!("{init} --config ~/q.toml")).await.expect(0).stderr;
    server.data = user.home().join(name);
    assert!(server.data.join("identity.json").exists() && !user.home().join("work/~").exists());

    let login = said.split('`').find(|part| part.starts_with("quorate login")).expect("a command");
    let mut shell = user.enter(cli::command("bash"));
    let compare = r#"quorate() { cmp "$4" "$0/ca.pem" && cmp "$6" "$0/admin.token"; }"#;
    shell.arg("-c").arg(format!("{compare}; {login}")).arg(&server.data);
    run(shell).await.expect(0);

    // An earlier version has created a directory named `~`.
    user.run(&format!("{init} --data ./~/old")).await.expect(0);
    user.run("cluster ca show --data ~/old").await.expect(0).complains(&["warning: using ./~/old"]);
    assert!(user.run("cluster ca show --data ~ada/q").await.expect(2).stderr.contains("only `~/`"));
}

#[tokio::test]
async fn a_whole_price_is_in_cents_only_with_the_flag() {
    let (server, user) = (Stub::start(usual).await, User::new());
    let load = async |price: &str, flags: &str| {
        server.forget();
        user.save("s.toml", format!("[[stocks]]\nname = 'A'\nprice = {price}\nquantity = 4"));
        let run = user.run(&format!("exchange load ~/s.toml --servers {}{flags}", server.url())).await;
        let sent = server.seen("/exchange/load").pop();
        (sent.map_or(Value::Null, |seen| seen.body["stocks"][0]["price"].clone()), run.stderr)
    };
    let (price, said) = load("1250", "").await;
    assert!(price == 125_000 && !said.contains("warning"), "{price} {said}");
    for (text, flags) in [("1250", " --cents"), ("12.50", "")] {
        let (price, said) = load(text, flags).await;
        assert!(price == 1250 && !said.contains("warning"), "{price} {said}");
    }
    let (price, said) = load("12.50", " --cents").await;
    assert!(price.is_null() && said.contains("whole number"), "{price} {said}");
}

#[tokio::test]
async fn no_error_repeats_a_token() {
    let (user, token) = (User::new(), format!("q1.{SECRET}"));
    user.save("admin.token", &token);
    for line in [
        "TOKEN",
        "client add TOKEN",
        "client get --token=TOKEN",
        "client get --token-file TOKEN",
        "client get --servers TOKEN",
        "client get --config ~/admin.token",
        "login TOKEN",
        "client add 1 --counter TOKEN",
        "client register set x --name TOKEN",
        "jobs submit --queue TOKEN x",
        "jobs submit --key TOKEN x",
        "jobs work --name TOKEN -- true",
        "exchange add TOKEN 1.00 1",
        "chat --name TOKEN",
        "client console --servers http://127.0.0.1:1",
    ] {
        let run = user.pipe(token.as_bytes(), &line.replace("TOKEN", &token)).await.expect(2);
        assert!(!run.stderr.contains(SECRET) && !run.stdout.contains(SECRET), "{line}: {run:?}");
    }
}

#[tokio::test]
async fn no_command_follows_a_redirect() {
    let (elsewhere, user) = (Stub::start(usual).await, User::new());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (address, to) = (listener.local_addr().expect("its address"), elsewhere.url());
    let router = axum::Router::new().fallback(move || std::future::ready(Redirect::temporary(&to)));
    tokio::spawn(async move { axum::serve(listener, router).await });
    user.run(&format!("rm explain --rm {address}")).await.expect(1);
    user.run(&format!("client get --timeout 1s --servers {address}")).await.expect(1);
    assert!(elsewhere.seen("").is_empty(), "{:?}", elsewhere.seen(""));
}
