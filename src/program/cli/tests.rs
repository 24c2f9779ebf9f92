//! Tests of the command line: parsing, help, and exit codes with a stub server.

use quorate_stub::{Act, Seen, Stub, nobody, problem, usual};
use serde_json::json;

use super::args::completions;
use super::text::output::{CliError, Exit};
use super::{dispatch, grammar, parse};

fn parses(line: &str) -> bool {
    parse(line.split_whitespace()).is_ok()
}

#[test]
fn clap_accepts_the_definition_of_the_commands() {
    grammar().debug_assert();
}

#[test]
fn parses_documented_commands() {
    for line in [
        "quorate cluster init --name S1 --data d --listen 127.0.0.1:8001 --peer-listen 127.0.0.1:9001",
        "quorate server --name S2 --data d --listen 127.0.0.1:8002 --peer-listen 127.0.0.1:9002 --join a:1,b:2",
        "quorate server --disk-reserve 256MiB --election-timeout 300ms --heartbeat 50ms --log-level debug",
        "quorate server --advertise http://h:1 --peer-advertise h:2",
        "quorate client --servers http://a:1,http://b:2 --timeout 5s --json add 5",
        "quorate client add -5",
        "quorate client add +5",
        "quorate client add hits -5",
        "quorate client cas hits -1 --json -2",
        "quorate client register set --stdin",
        "quorate cluster status --watch",
        "quorate cluster log --follow --from 7",
        "quorate bench --clean --secs 0",
        "quorate client loop --count 0",
        "quorate chat --session-ttl 100ms",
        "quorate chat --session-ttl 48h",
        "quorate exchange add SoldOut 1 0",
        "quorate exchange trade --seconds 0",
        "quorate client minus -9223372036854775808",
        "quorate client set -1 --counter hits",
        "quorate client cas -1 -2",
        "quorate client get --read stale --max-age 1s",
        "quorate client delete --json --servers a:1",
        "quorate client register --name x set hello",
        "quorate client register set -hello --name x",
        "quorate client register append -- --name",
        "quorate client register cas a b",
        "quorate client register cas --absent b",
        "quorate client register delete",
        "quorate client list --prefix a --after b --limit 10",
        "quorate client watch hits --from 42.1 --count 3",
        "quorate client watch --members --count 1",
        "quorate client --to S2 add 5 --copies all",
        "quorate client register set hello --copies 3",
        "quorate client console",
        "quorate client loop --every 1s --text hello_world",
        "quorate bench --clients 64 --secs 10 --batch 1000 --op add --json",
        "quorate bench --servers http://a:1 --clients 1 --secs 0.5 --warmup 0 --op get --read lease --keys 10",
        "quorate cluster status --json",
        "quorate cluster members",
        "quorate cluster log --from 1 --limit 5",
        "quorate cluster promote S2 --if-membership 7",
        "quorate cluster demote S2",
        "quorate cluster remove S2",
        "quorate cluster transfer",
        "quorate cluster transfer S2",
        "quorate cluster snapshot",
        "quorate cluster set target-size 3",
        "quorate completions bash",
        "quorate lock run x -- ls --try",
        "quorate lock run x --shared --ttl 24h --wait 1m -- ls",
        "quorate lock run x --permits 4096 --try -- ls",
        "quorate lock list --prefix a",
        "quorate lock release x --force",
        "quorate lock held 7",
        "quorate lease create --ttl 24h",
        "quorate elect x",
        "quorate elect x --watch",
        "quorate elect x --as a --ttl 1s -- ls",
    ] {
        assert!(parses(line), "{line}: {}", parse(line.split_whitespace()).unwrap_err());
    }
}

#[test]
fn rejects_invalid_commands() {
    for line in [
        "quorate",
        "quorate client add",
        "quorate client add five",
        "quorate client add 9223372036854775808",
        "quorate client get --timeout 5",
        "quorate client get --timeout 0s",
        "quorate client list --limit all",
        "quorate client add 5 --copies 0",
        "quorate client add 5 --copies most",
        "quorate client watch hits --members",
        "quorate bench --clients 0",
        "quorate bench --op put",
        "quorate server --listen 8001",
        "quorate lock run x",
        "quorate lock run x --shared --permits 2 -- ls",
        "quorate lock run x --permits 0 -- ls",
        "quorate lock run x --try --wait 1s -- ls",
        "quorate lock run x --ttl 999ms -- ls",
        "quorate lock release x",
        "quorate lease create --ttl 25h",
        "quorate lease renew 0",
        "quorate elect x --as a",
        "quorate elect x --as= -- ls",
        "quorate elect x -- ls",
        "quorate elect x --ttl 5s",
        "quorate elect x --watch --as a -- ls",
    ] {
        assert!(!parses(line), "{line} should be rejected");
    }
}

#[test]
fn a_misplaced_command_or_flag_gets_a_tip() {
    let error = |line: &str| parse(line.split_whitespace()).unwrap_err().to_string();
    assert!(error("quorate add 5").contains("tip: try 'quorate client add'"), "{}", error("quorate add 5"));
    assert!(error("quorate client status").contains("tip: try 'quorate cluster status'"));
    assert!(error("quorate node --disk-reserve 1GiB").contains("QUORATE_DISK_RESERVE"));
    assert!(!error("quorate nothing").contains("tip"));
}

#[test]
fn every_help_text_has_an_example_and_explains_each_flag() {
    fn visit(path: &str, command: &mut clap::Command) {
        for argument in command.get_arguments() {
            assert!(argument.get_help().is_some(), "`{path}` does not explain {}", argument.get_id());
        }
        let help = command.render_long_help().to_string();
        assert!(help.contains("Example"), "`{path} --help` has no example:\n{help}");
        for inner in command.get_subcommands_mut() {
            if inner.get_name() != "help" {
                visit(&format!("{path} {}", inner.get_name()), inner);
            }
        }
    }
    visit("quorate", &mut grammar());
}

#[test]
fn the_help_lists_only_flags_that_the_command_accepts() {
    let check = |path: &str, taken: &str| {
        let line = format!("quorate {path} --help");
        let help = parse(line.split(' ')).expect_err("clap returns help as an error").to_string();
        for flag in ["--counter", "--read", "--max-age", "--name", "--servers", "--timeout", "--cluster"] {
            let listed = help.split_whitespace().any(|word| word == flag);
            assert_eq!(listed, taken.contains(flag), "{path} and {flag}:\n{help}");
        }
    };
    let connects = "--servers --timeout --cluster";
    let of_counter = ["add", "minus", "set", "cas", "delete", "watch"].map(|name| format!("client {name}"));
    let others = [
        ("client get", "--counter --read --max-age"),
        ("client list", "--read --max-age"),
        ("client loop", "--name"),
        ("client register get", "--name --read --max-age"),
        ("client register list", "--read --max-age"),
        ("client register set", "--name"),
        ("cluster status", ""),
    ];
    for (path, own) in of_counter.iter().map(|path| (path.as_str(), "--counter")).chain(others) {
        check(path, &format!("{own} {connects}"));
    }
    check("cluster init", "--name");
}

#[test]
fn a_flag_may_be_given_once_before_and_once_after_the_command() {
    let error = parse("quorate client add 5 --counter a --counter b".split(' ')).unwrap_err().to_string();
    assert!(error.contains("multiple times"), "{error}");
    assert!(!parses("quorate client --servers a:1 add 5 --servers b:1"));
    for line in [
        "quorate client --timeout 1s add 5 --timeout 1s",
        "quorate client --timeout 1s add 5 --servers a:1",
        "quorate jobs --timeout 1s work --name W1 -- run --timeout 1s --timeout 2s",
    ] {
        assert!(parses(line), "{line}");
    }
}

#[test]
fn completions_contain_the_names_of_settings() {
    for shell in [clap_complete::Shell::Bash, clap_complete::Shell::Zsh, clap_complete::Shell::Fish] {
        let script = completions::script(shell, grammar());
        for setting in quorate_machine::Settings::names() {
            assert!(script.contains(setting), "{shell}: {setting}");
        }
    }
    assert!(parses("quorate cluster set of-a-newer-cluster 5"), "unknown names are accepted");
}

#[test]
fn the_help_explains_each_setting() {
    let grammar = grammar();
    let set = grammar.find_subcommand("cluster").unwrap().find_subcommand("set").unwrap();
    let help = set.get_after_help().unwrap().to_string();
    for setting in quorate_machine::Settings::names() {
        assert!(help.contains(&format!("\n  {setting} ")), "{setting}");
    }
}

#[test]
fn the_version_shows_the_commit_and_the_formats() {
    let version = grammar().render_long_version();
    for part in [env!("CARGO_PKG_VERSION"), "commit ", "disk format ", "peer protocol "] {
        assert!(version.contains(part), "{version}");
    }
}

/// Runs `quorate LINE --servers URL`. Returns an error instead of printing it.
async fn run(line: &str, url: &str) -> Result<Exit, CliError> {
    let line = format!("quorate {line} --servers {url}");
    let cli = parse(line.split_whitespace()).unwrap();
    tokio::task::spawn_blocking(move || {
        dispatch(cli, crate::server::Services { registry: quorate_server::built_in_services(), hooks: None })
    })
    .await
    .unwrap()
}

async fn exit_of(line: &str, script: impl Fn(&Seen) -> Act + Send + Sync + 'static) -> Exit {
    let server = Stub::start(script).await;
    match run(line, &server.url()).await {
        Ok(exit) => exit,
        Err(error) => {
            assert!(!error.message.is_empty());
            error.exit
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exit_codes_distinguish_success_failure_and_unknown_outcome() {
    assert_eq!(exit_of("client add 5", usual).await, Exit::Done);
    assert_eq!(exit_of("client get", usual).await, Exit::Done);
    let refuse = |seen: &Seen| match seen.path.as_str() {
        "/v1/counter/compare_and_set" => problem(409, "refused", "not_applied"),
        _ => usual(seen),
    };
    assert_eq!(exit_of("client cas 1 2 --json", refuse).await, Exit::Failed);
    let lose = |seen: &Seen| match seen.path.as_str() {
        "/v1/counter/add" => Act::Lose,
        _ => usual(seen),
    };
    // The timeout leaves a busy machine time to open a session and to send the command.
    assert_eq!(exit_of("client add 5 --timeout 2s", lose).await, Exit::Unknown);
    assert_eq!(exit_of("client add 5 --session off", lose).await, Exit::Unknown);
    let error = run("client add 5 --timeout 100ms", &nobody()).await.unwrap_err();
    assert_eq!(error.exit, Exit::Failed, "the command was never sent, so the outcome is known");
    assert_eq!(run("client add 5", "ws://x").await.unwrap_err().exit, Exit::Usage);
    assert_eq!(run("client register cas a", "http://127.0.0.1:1").await.unwrap_err().exit, Exit::Usage);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_a_description_can_be_called_but_not_listed() {
    let server = Stub::start(|seen| match seen.path.as_str() {
        "/v1/tickets/take" | "/v1/tickets/show" => Act::Reply(200, json!({"revision": 1})),
        "/v1/tickets/call" => Act::Lose,
        _ => usual(seen),
    })
    .await;
    for (line, exit) in [
        ("call counter add name=007 amount=5", Exit::Done),
        (r#"call tickets take {"desk":"7"}"#, Exit::Done),
        ("call tickets take desk=7", Exit::Usage),
        ("query tickets show number=7", Exit::Done),
        ("call tickets call --session off", Exit::Unknown),
        ("call tickets", Exit::Failed),
    ] {
        assert_eq!(run(line, &server.url()).await.unwrap_or_else(|error| error.exit), exit, "{line}");
    }
    let add = &server.seen("/v1/counter/add")[0];
    assert_eq!(
        (&add.body, add.session, add.sequence),
        (&json!({"name": "007", "amount": 5}), Some(17), Some(1))
    );
    assert_eq!(server.seen("/v1/tickets/take").len(), 1);
    assert_eq!(server.seen("/v1/tickets/show")[0].query, "number=7&read=linearizable");
}

#[tokio::test(flavor = "multi_thread")]
async fn flags_without_an_effect_are_usage_errors() {
    for line in ["get --copies all", "add 5 --to S2 --fanout all", "watch --members --counter hits"] {
        assert_eq!(exit_of(&format!("client {line}"), usual).await, Exit::Usage, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_session_without_a_name_is_closed() {
    for (flags, closed) in [("", 1), ("--session ada", 0)] {
        let server = Stub::start(usual).await;
        assert_eq!(run(&format!("client add 5 {flags}"), &server.url()).await.unwrap(), Exit::Done);
        assert_eq!(server.seen("/v1/sessions/17").len(), closed, "{flags}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loop_counts_replies_and_ends_when_no_server_answers() {
    let server = Stub::start(|seen| match seen.path.as_str() {
        "/v1/register/set" => Act::Reply(200, json!({"text": seen.body["text"], "revision": 1})),
        _ => usual(seen),
    })
    .await;
    assert_eq!(run("client loop --every 1ms --text a --count 3", &server.url()).await.unwrap(), Exit::Done);
    let texts: Vec<_> =
        server.seen("/register/set").into_iter().map(|seen| seen.body["text"].clone()).collect();
    assert_eq!(texts, [json!("a1"), json!("a2"), json!("a3")]);
    let error = run("client loop --timeout 100ms", &nobody()).await.unwrap_err();
    assert_eq!(error.exit, Exit::Failed);
    assert!(error.message.contains("at hello_world1: not applied"), "{}", error.message);
    let hanging =
        Stub::start(|seen| if seen.path.contains("register") { Act::Hang } else { usual(seen) }).await;
    // The timeout leaves a busy machine time to open a session and to send the command.
    let error = run("client loop --timeout 2s", &hanging.url()).await.unwrap_err();
    assert_eq!(error.exit, Exit::Unknown);
    assert!(error.message.contains("at hello_world1: outcome unknown"), "{}", error.message);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_from_0_begins_with_the_oldest_event() {
    let server = Stub::start(|seen| match (seen.path.as_str(), seen.query.as_str()) {
        ("/v1/watch", "service=counter&from=90.2") => {
            Act::Events(vec!["id: 91.0\nevent: hits\ndata: {\"value\":1}\n\n"])
        }
        ("/v1/watch", _) => Act::Reply(410, json!({"code": "compacted", "detail": "gone", "oldest": "90.2"})),
        _ => usual(seen),
    })
    .await;
    assert_eq!(run("client watch --from 0 --count 1", &server.url()).await.unwrap(), Exit::Done);
    // After any other position, events would be missing.
    let error = run("client watch --from 7 --count 1", &server.url()).await.unwrap_err();
    assert_eq!(error.exit, Exit::Failed);
    assert!(error.message.contains("a watch can begin after 90.2"), "{}", error.message);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_change_is_sent_once_and_unknown_if_the_reply_is_lost() {
    let status = || Act::Reply(200, json!({"cluster_id": "1", "servers": [{"name": "S4"}]}));
    let server = Stub::start(move |seen| if seen.method == "GET" { status() } else { Act::Lose }).await;
    let error = run("cluster promote S4 --if-membership 7", &server.url()).await.unwrap_err();
    assert_eq!(error.exit, Exit::Unknown);
    let seen = server.seen("/v1/cluster/members");
    assert_eq!(seen.len(), 1);
    assert_eq!(seen[0].body, json!({"op": "promote", "name": "S4", "if_membership": "7"}));

    // --timeout also limits a change, although its default is longer: 35 s. The timeout here leaves
    // a busy machine time to send the change.
    let server = Stub::start(move |seen| if seen.method == "GET" { status() } else { Act::Hang }).await;
    let begun = std::time::Instant::now();
    let error = run("cluster promote S4 --timeout 2s", &server.url()).await.unwrap_err();
    assert_eq!((error.exit, server.seen("/v1/cluster/members").len()), (Exit::Unknown, 1));
    assert!(begun.elapsed() < std::time::Duration::from_secs(35), "it took {:?}", begun.elapsed());

    let server = Stub::start(|_| Act::Reply(200, json!({}))).await;
    assert_eq!(run("cluster transfer S2", &server.url()).await.unwrap(), Exit::Done);
    assert_eq!(server.seen("/v1/cluster/transfer")[0].body, json!({"to": "S2"}));
    assert_eq!(run("cluster set target-size 3", &server.url()).await.unwrap(), Exit::Done);
    assert_eq!(run("cluster set mode passive", &server.url()).await.unwrap(), Exit::Done);
    let settings: Vec<_> = server.seen("/v1/cluster/settings").into_iter().map(|seen| seen.body).collect();
    assert_eq!(settings, [json!({"target-size": 3}), json!({"mode": "passive"})]);
    let changed = |_: &Seen| problem(412, "changed", "not_applied");
    assert_eq!(exit_of("cluster remove S2", changed).await, Exit::Failed);
}
