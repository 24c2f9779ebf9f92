//! `quorate call` and `quorate query`, against the built-in services.

use quorate_harness::Cluster;

use super::{prints, run};

#[tokio::test]
async fn built_in_services_explain_their_fields_and_mistakes() {
    let cluster = Cluster::start(1).await;
    assert!(prints(&cluster, "query").await.contains("counter    Signed 64-bit numbers by name.\n"));
    let listed = prints(&cluster, "call exchange").await;
    let order = "order stock=TEXT side=buy|sell quantity=INTEGER [client=TEXT]\n  Buys";
    assert!(listed.starts_with(order), "{listed}");
    prints(&cluster, "call quorate-keys set counter=404 value=7").await;
    run(&cluster, "call counter add -", br#"{"name": "404", "amount": 1}"#).await.expect(0);
    let leader = prints(&cluster, "query locks leader name=a wait_ms=50").await;
    assert!(leader.starts_with("leader: null\n"), "{leader}");
    for (line, code, cause) in [
        ("call countr add", 2, "did you mean `counter`?"),
        ("call counter compare-and-set", 2, "did you mean `compare_and_set`?"),
        ("call counter get", 2, "use `quorate query counter get`"),
        ("call counter add name=404", 2, "amount  The amount to add."),
        ("call counter add -", 2, "stdin does not contain a JSON object"),
        ("query counter get nmae=a", 2, "did you mean `name`?"),
        ("query counter get --copies all", 2, "--copies has no effect"),
        ("call counter add name=404 amount=9223372036854775808", 1, "9223372036854775807"),
        ("call counter add name=404 amount=1 --fence 7", 1, "fence"),
        ("call counter compare_and_set name=404 expect=1 value=2", 1, "the value is 8, not 1"),
    ] {
        let failed = run(&cluster, line, b"").await.expect(code);
        assert!(failed.stderr.contains(cause) && failed.stdout.is_empty(), "{line}: {failed:?}");
    }
    let refused = run(&cluster, "call counter compare_and_set name=404 expect=1 value=2 --json", b"").await;
    assert_eq!(refused.expect(1).json()["current"], 8);
    assert!(prints(&cluster, "query counter get name=404").await.starts_with("value: 8\n"));
}
