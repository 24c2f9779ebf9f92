//! Tests the service without a cluster, on two replicas in memory.

use quorate_server::Registry;
use quorate_testing::Kit;
use serde_json::json;
use tickets::{Command, Query, Ticket, Tickets};

fn take(desk: &str, who: &str) -> Command {
    Command::Take { desk: desk.to_owned(), who: who.to_owned() }
}

fn call(desk: &str) -> Command {
    Command::Call { desk: desk.to_owned() }
}

#[test]
fn people_are_called_in_the_order_of_their_tickets() {
    let mut kit = Kit::new(Tickets);
    let ada = kit.session();
    let first = kit.call(ada, &take("visa", "ada")).unwrap();
    assert_eq!(kit.retry_last(ada).unwrap(), first, "a retry takes no second ticket");
    kit.call(ada, &take("visa", "bob")).unwrap();
    let show = Query::Show { desk: "visa".to_owned(), number: 2 };
    assert_eq!(kit.ask(show).unwrap().who, "bob");

    let clerk = kit.session();
    assert_eq!(kit.call(clerk, &call("visa")), Ok(first));
    assert_eq!(kit.call(clerk, &call("visa")), Ok(Ticket { number: 2, who: "bob".to_owned() }));
    assert_eq!(kit.call(clerk, &call("visa")).unwrap_err().code, "nobody_waits");
    let called: Vec<Ticket> = kit.events("visa");
    assert_eq!(called.len(), 2);

    kit.check();
    kit.pins(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/pins"));
}

#[test]
fn servers_describe_the_service_without_schemas() {
    let tickets = Registry::new().with(Tickets).describe().remove(0);
    let operations = tickets.commands.iter().chain(&tickets.queries);
    let fields = operations.map(|it| json!([it.name, it.input["required"], it.output["required"]]));
    let ticket = ["number", "who", "revision"];
    let expected = json!([
        ["take", ["desk", "who"], ticket],
        ["call", ["desk"], ticket],
        ["show", ["desk", "number"], ticket],
    ]);
    assert_eq!(json!(Vec::from_iter(fields)), expected);
}
