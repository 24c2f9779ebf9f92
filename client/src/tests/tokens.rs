//! Tests of tokens that are refused, and read again.

use quorate_api::headers::PROBLEM_JSON;

use super::*;
use crate::token::CredentialSource;

pub(super) fn unauthenticated() -> Act {
    Act::With("content-type", PROBLEM_JSON, Box::new(problem(401, "unauthenticated", "not_applied")))
}

/// Starts a server that accepts only the token in `valid`.
async fn server(valid: &'static Mutex<&str>) -> Stub {
    Stub::start(move |seen| match seen.path.as_str() {
        _ if seen.headers["authorization"] != format!("Bearer {}", valid.lock().unwrap()) => {
            unauthenticated()
        }
        "/v1/watch" => Act::Events(vec!["id: 7.0\nevent: hits\ndata: {}\n\n"]),
        _ => usual(seen),
    })
    .await
}

fn reading(server: &Stub, file: &'static Mutex<&str>) -> Client {
    let source = CredentialSource::new(move || Some((*file.lock().unwrap()).to_owned()));
    client(&[server.url()]).token_from("a".to_owned(), Some(source)).build().unwrap()
}

#[tokio::test]
async fn commands_and_watches_continue_with_a_rotated_token() {
    static TOKEN: Mutex<&str> = Mutex::new("a");
    let server = server(&TOKEN).await;
    let client = reading(&server, &TOKEN);
    client.counter("hits").add(1).await.unwrap();
    *TOKEN.lock().unwrap() = "b";
    client.counter("hits").add(1).await.unwrap();
    assert!(server.seen("/v1/counter/add")[1..].iter().all(|seen| seen.sequence == Some(2)));
    *TOKEN.lock().unwrap() = "c";
    client.watch("counter", &[], Some(Position::after(1))).next().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_refused_token_lasts_when_its_file_has_not_changed_for_ten_seconds() {
    static VALID: Mutex<&str> = Mutex::new("none");
    static FILE: Mutex<&str> = Mutex::new("a");
    steady_clock();
    let server = server(&VALID).await;
    let hits = reading(&server, &FILE).counter("hits");
    let lasts_after = async |seconds| {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        hits.get(ReadLevel::Linearizable).await.unwrap_err().is_lasting()
    };
    assert_eq!([lasts_after(0).await, lasts_after(8).await, lasts_after(2).await], [false, false, true]);
    *FILE.lock().unwrap() = "b";
    assert!(!lasts_after(0).await, "another token gets its own time");
    *FILE.lock().unwrap() = "no\ntoken";
    assert!(lasts_after(10).await);
    *VALID.lock().unwrap() = "b";
    hits.get(ReadLevel::Linearizable).await.unwrap();
    *VALID.lock().unwrap() = "none";
    assert!(!lasts_after(0).await, "refusals before a success do not count");

    let without_file = client(&[server.url()]).token("a").build().unwrap();
    assert!(without_file.counter("hits").add(1).await.unwrap_err().is_lasting());
}

#[tokio::test(start_paused = true)]
async fn a_watch_waits_for_its_token_file() {
    static VALID: Mutex<&str> = Mutex::new("b");
    steady_clock();
    let (server, reads) = (server(&VALID).await, AtomicUsize::new(0));
    let states = [Some("a"), None, Some("half"), Some("b")];
    let source =
        CredentialSource::new(move || states[reads.fetch_add(1, Ordering::SeqCst).min(3)].map(str::to_owned));
    let client = client(&[server.url()]).cluster("a".repeat(32)).token_from("a".to_owned(), Some(source));
    client.build().unwrap().watch("counter", &[], Some(Position::after(1))).next().await.unwrap();
}

#[test]
fn a_token_file_must_have_a_token_and_only_a_regular_one_is_read_again() {
    for path in ["/dev/null", "/no/such/file"] {
        assert!(Client::builder().token_file(path).unwrap_err().to_string().contains(path));
        assert!(CredentialSource::file(path.into()).is_none());
    }
}

#[tokio::test]
async fn the_last_step_of_a_ca_rotation_is_not_repeated() {
    let server = once_on("/v1/cluster/authority", || Act::Lose).await;
    let client = client(&[server.url()]).build().unwrap();
    client.replace_authority(quorate_api::authority::Step::Finish).await.unwrap_err();
    assert_eq!(server.seen("/authority").len(), 1);
}
