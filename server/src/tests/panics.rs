//! A panic in a user's code fails only its own request, unless it is in `apply`.

use quorate_service::{Context, Lookup, Names, QueryContext, Refusal, Service, Tables, View};
use serde::{Deserialize, Deserializer, Serialize};

use super::*;
use crate::{Call, Hooks};

/// Each part panics if it gets its own name.
#[derive(Debug)]
struct Fragile;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Touch {
        #[serde(deserialize_with = "decode")]
        part: String,
    },
}

fn decode<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    String::deserialize(deserializer).inspect(|part| assert_ne!(part, "decoder", "a secret"))
}

impl Request {
    fn reach(&self, here: &str) {
        let Self::Touch { part } = self;
        assert_ne!(part, here, "a secret");
    }
}

impl Service for Fragile {
    const NAME: &'static str = "fragile";
    const DRY_RUN: bool = false;
    type Command = Request;
    type Reply = ();
    type Query = Request;
    type Answer = ();

    fn apply(&self, _: &mut Tables<'_>, _: &mut Context<'_>, command: Request) -> Result<(), Refusal> {
        command.reach("apply");
        Ok(())
    }

    fn query(&self, _: &View<'_>, _: &QueryContext, query: Request) -> Result<(), Refusal> {
        query.reach("query");
        Ok(())
    }

    fn command_names<'a>(&self, command: &'a Request) -> Names<'a> {
        command.reach("names");
        Names::All
    }

    fn query_names<'a>(&self, query: &'a Request) -> Names<'a> {
        self.command_names(query)
    }

    fn command_lookup(&self, _: &View<'_>, _: &Context<'_>, command: &Request) -> Option<Lookup> {
        command.reach("lookup");
        Some(Lookup::Gone)
    }

    fn query_lookup(&self, view: &View<'_>, context: &Context<'_>, query: &Request) -> Option<Lookup> {
        self.command_lookup(view, context, query)
    }

    fn passes_overload(&self, command: &Request) -> bool {
        command.reach("overload");
        true
    }
}

impl Hooks for Fragile {
    fn before_call(&self, call: &Call) -> Result<(), Refusal> {
        assert_ne!(call.fields["part"], "before", "a secret");
        Ok(())
    }

    fn after_reply(&self, call: &Call, _: &Result<Value, Refusal>) {
        assert_ne!(call.fields["part"], "after", "a secret");
    }
}

async fn start() -> Secured {
    let secured =
        Secured::start(|builder| builder.service(Fragile).hooks(std::sync::Arc::new(Fragile))).await;
    secured.create("ada", &["fragile:a*=write"], None).await;
    secured
}

#[track_caller]
fn assert_panicked((status, problem): Answer) {
    assert_eq!(
        (status, &problem["code"], &problem["outcome"]),
        (500, &json!("panicked"), &json!("not_applied"))
    );
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains("fragile") && !detail.contains("a secret"), "{detail}");
}

#[tokio::test]
async fn only_the_operator_gets_the_message_of_a_panic_that_stops_the_server() {
    let secured = start().await;
    let touch = async || secured.ask("ada", "POST", "/v1/fragile/touch", json!({ "part": "apply" })).await;
    let mut answers = vec![touch().await];
    let failure = secured.server.failed().await;
    assert!(failure.cause.contains("a secret"), "{failure}");
    answers.push(touch().await);
    for path in ["/v1/fragile/touch?part=none", "/v1/watch?service=fragile", "/v1/status", "/v1/cluster"] {
        answers.push(secured.get("ada", path).await);
    }
    for (status, problem) in answers {
        assert_eq!((status, &problem["code"]), (503, &json!("shutting_down")), "{problem}");
        assert!(!problem.to_string().contains("a secret"), "{problem}");
    }
}

#[tokio::test]
async fn a_panic_in_a_query_fails_only_that_query() {
    let secured = start().await;
    for part in ["query", "decoder", "names", "lookup"] {
        let answer = secured.get("ada", &format!("/v1/fragile/touch?part={part}")).await;
        assert_eq!(answer.1["refusal"], "panicked", "released clients retry no refusal");
        assert_panicked(answer);
        assert_eq!(secured.get("ada", "/v1/fragile/touch?part=none").await.0, 200, "after {part}");
    }
    assert_eq!(secured.add("admin", "hits").await.0, 200);
}

#[tokio::test]
async fn a_panic_before_a_command_is_proposed_fails_only_that_command() {
    let secured = start().await;
    for part in ["decoder", "names", "lookup", "before"] {
        let answer = secured.ask("ada", "POST", "/v1/fragile/touch", json!({ "part": part })).await;
        // A refusal would say that no earlier attempt was applied.
        assert_eq!(answer.1["refusal"], Value::Null);
        assert_panicked(answer);
        assert_panicked(
            secured
                .ask("ada", "POST", "/v1/batch", json!([{ "fragile": { "touch": { "part": part } } }]))
                .await,
        );
    }
    for part in ["after", "overload", "none"] {
        assert_eq!(
            secured.ask("ada", "POST", "/v1/fragile/touch", json!({ "part": part })).await.0,
            200,
            "{part}"
        );
    }
    let body = codec::encode(&Request::Touch { part: "overload".to_owned() });
    assert!(!quorate_machine::passes_overload(secured.server.node().state().registry(), "fragile", &body));
}
