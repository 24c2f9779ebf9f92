//! Logs and snapshots store commands and replies by position, so these bytes must never change.

use serde_json::json;

use crate::tests::registry;

/// A string as bincode stores it.
fn text(text: &str) -> Vec<u8> {
    [&[text.len() as u8], text.as_bytes()].concat()
}

fn check(service: &str, command: &str, fields: serde_json::Value, expected: &[Vec<u8>]) {
    let registry = registry();
    let service = registry.get(service).unwrap();
    let body = service.command_from_json(command, fields.to_string().as_bytes()).unwrap();
    // The first byte is the version.
    assert_eq!(
        body,
        [vec![1], expected.concat()].concat(),
        "{command} {fields}: old logs would become unreadable"
    );
    assert_eq!(service.command_to_json(&body).unwrap(), json!({ command: fields }));
}

/// Signed numbers use zigzag encoding: 5 is stored as 10, and -3 as 5.
#[test]
fn counter_commands() {
    let name = text("hits");
    check("counter", "add", json!({"name": "hits", "amount": 5}), &[vec![0], name.clone(), vec![10]]);
    check("counter", "minus", json!({"name": "hits", "amount": -3}), &[vec![1], name.clone(), vec![5]]);
    check("counter", "set", json!({"name": "hits", "value": 1}), &[vec![2], name.clone(), vec![2]]);
    let fields = json!({"name": "hits", "expect": 1, "value": 2});
    check("counter", "compare_and_set", fields, &[vec![3], name.clone(), vec![2, 4]]);
    check("counter", "delete", json!({"name": "hits"}), &[vec![4], name]);
}

#[test]
fn register_commands() {
    let name = text("r");
    check("register", "set", json!({"name": "r", "text": "ab"}), &[vec![0], name.clone(), text("ab")]);
    check("register", "append", json!({"name": "r", "text": "c"}), &[vec![1], name.clone(), text("c")]);
    let fields = json!({"name": "r", "expect": null, "text": "x"});
    check("register", "compare_and_set", fields, &[vec![2], name.clone(), vec![0], text("x")]);
    let fields = json!({"name": "r", "expect": "x", "text": "y"});
    check("register", "compare_and_set", fields, &[vec![2], name.clone(), vec![1], text("x"), text("y")]);
    check("register", "delete", json!({"name": "r"}), &[vec![3], name]);
}

#[test]
fn redis_commands() {
    let (k, x) = (text("k"), text("x"));
    check("redis", "enable", json!({}), &[vec![0]]);
    let set = |only_if| json!({"key": "k", "text": "x", "only_if": only_if, "get": true});
    check("redis", "set", set(json!("always")), &[vec![1], k.clone(), x.clone(), vec![0, 1]]);
    check("redis", "set", set(json!("absent")), &[vec![1], k.clone(), x.clone(), vec![1, 1]]);
    check("redis", "set", set(json!("present")), &[vec![1], k.clone(), x.clone(), vec![2, 1]]);
    let equal = &[vec![1], k.clone(), x.clone(), vec![3], x.clone(), vec![1]];
    check("redis", "set", set(json!({"equal": "x"})), equal);
    check("redis", "increase", json!({"key": "k", "by": -3}), &[vec![2], k.clone(), vec![5]]);
    check("redis", "append", json!({"key": "k", "text": "x"}), &[vec![3], k.clone(), x.clone()]);
    check("redis", "delete", json!({"keys": ["k", "x"]}), &[vec![4, 2], k, x]);
}

#[test]
fn keys_commands() {
    let check = |command, fields, expected: &[Vec<u8>]| check("quorate-keys", command, fields, expected);
    let (counter, register) = ([vec![0], text("c")].concat(), [vec![1], text("r")].concat());
    check("get", json!({"register": "r"}), &[vec![1], register.clone()]);
    let set = json!({"counter": "c", "value": 5, "ttl_ms": 9, "lease": null});
    check("set", set, &[vec![2], counter.clone(), vec![0, 10, 1, 9, 0]]);
    let set = json!({"register": "r", "value": {"base64": "AP8="}, "ttl_ms": null, "lease": 7});
    check("set", set, &[vec![2], register.clone(), vec![1, 2, 0, 255, 0, 1, 7]]);
    let amount = json!({"counter": "c", "amount": 1, "min": -3, "max": 5, "ttl_ms": 9, "lease": 7});
    check("add", amount.clone(), &[vec![3], counter.clone(), vec![2, 1, 5, 1, 10, 1, 9, 1, 7]]);
    check("minus", amount, &[vec![4], counter.clone(), vec![2, 1, 5, 1, 10, 1, 9, 1, 7]]);
    check("append", json!({"register": "r", "value": "x"}), &[vec![5], register, vec![1], text("x")]);
    check("delete", json!({"counter": "c"}), &[vec![6], counter.clone()]);
    let expire = json!({"counter": "c", "ttl_ms": 9, "lease": null});
    check("expire", expire, &[vec![7], counter.clone(), vec![1, 9, 0]]);
    check("persist", json!({"counter": "c"}), &[vec![8], counter]);
}

#[test]
fn keys_transactions() {
    let key = json!({"counter": "c"});
    let value = json!({"counter": "c", "value": 5});
    let amount =
        json!({"counter": "c", "amount": 1, "min": null, "max": null, "ttl_ms": null, "lease": null});
    let fields = json!({
        "if": [
            {"equal": value}, {"at_least": value}, {"at_most": value}, {"exists": key}, {"absent": key},
            {"deadline": value}, {"held": {"token": 7}},
        ],
        "then": [
            {"get": key}, {"set": {"counter": "c", "value": 5, "ttl_ms": null, "lease": null}},
            {"add": amount}, {"minus": amount}, {"append": value}, {"delete": key},
        ],
        "else": [{"expire": {"counter": "c", "ttl_ms": 9, "lease": null}}, {"persist": key}],
        "on_error": "continue",
    });
    // A variant, the key, and the other fields.
    let on_key = |variant: u8, fields: &[u8]| [&[variant, 0, 1, b'c'][..], fields].concat();
    let conditions = [
        on_key(0, &[0, 10]),
        on_key(1, &[10]),
        on_key(2, &[10]),
        on_key(3, &[]),
        on_key(4, &[]),
        on_key(5, &[1, 5]),
        vec![6, 7],
    ];
    let then = [
        on_key(0, &[]),
        on_key(1, &[0, 10, 0, 0]),
        on_key(2, &[2, 0, 0, 0, 0]),
        on_key(3, &[2, 0, 0, 0, 0]),
        on_key(4, &[0, 10]),
        on_key(5, &[]),
    ];
    let otherwise = [on_key(6, &[1, 9, 0]), on_key(7, &[])];
    let expected =
        [vec![0, 7], conditions.concat(), vec![6], then.concat(), vec![2], otherwise.concat(), vec![1]];
    check("quorate-keys", "transaction", fields, &expected);
}

#[test]
fn limits_commands() {
    let fields = json!({"name": "api", "rate": 5, "per_ms": 6, "burst": 7, "amount": 2});
    check("quorate-limits", "take", fields, &[vec![0], text("api"), vec![5, 6, 1, 7, 2]]);
    check("quorate-limits", "reset", json!({"name": "api"}), &[vec![1], text("api")]);
}

#[test]
fn chat_commands() {
    let (ada, phone) = (text("ada"), text("phone"));
    let fields = json!({"name": "ada", "device": "phone", "create": true});
    check("chat", "login", fields, &[vec![0], ada.clone(), phone.clone(), vec![1]]);
    check("chat", "logout", json!({}), &[vec![1]]);
    check("chat", "say", json!({"to": null, "text": "hi"}), &[vec![2, 0], text("hi")]);
    check("chat", "say", json!({"to": "ada", "text": "hi"}), &[vec![2, 1], ada.clone(), text("hi")]);
    check("chat", "mark", json!({"delivered": 7, "read": 3}), &[vec![3, 7, 3]]);
    check("chat", "delete", json!({"name": "ada", "admin": false}), &[vec![4], ada, vec![0]]);
    check("chat", "retain", json!({"messages": 9}), &[vec![5, 9]]);
    check("chat", "forget", json!({"device": "phone"}), &[vec![6], phone]);
}

#[test]
fn exchange_commands() {
    let (a, ada) = (text("A"), text("ada"));
    let fields = json!({"stock": "A", "side": "buy", "quantity": 3, "client": "ada"});
    check("exchange", "order", fields, &[vec![0], a.clone(), vec![0, 3], ada.clone()]);
    let fields = json!({"stock": "A", "side": "sell", "quantity": 3, "client": "ada"});
    check("exchange", "order", fields, &[vec![0], a.clone(), vec![1, 3], ada]);
    let stock = json!({"name": "A", "price": 5, "quantity": 6});
    check("exchange", "add_stock", stock.clone(), &[vec![1], a.clone(), vec![5, 6]]);
    check("exchange", "reprice", json!({"stock": "A", "price": 5}), &[vec![2], a.clone(), vec![5]]);
    check("exchange", "load", json!({"stocks": [stock]}), &[vec![3, 1], a, vec![5, 6]]);
}

#[test]
fn jobs_commands() {
    let (q, w) = (text("q"), text("W1"));
    let fields = json!({
        "queue": "q", "payload": "x", "key": "k", "priority": 5, "delay_ms": 1, "attempts": 2, "backoff_ms": 3,
    });
    let expected = [vec![0], q.clone(), text("x"), vec![1], text("k"), vec![5, 1, 2, 3]];
    check("jobs", "submit", fields, &expected);
    let fields = json!({"queue": "q", "worker": "W1", "lease_ms": 8, "run": 9});
    check("jobs", "join", fields, &[vec![1], q.clone(), w, vec![8, 9]]);
    check("jobs", "leave", json!({"member": 4}), &[vec![2, 4]]);
    check("jobs", "claim", json!({"member": 4}), &[vec![3, 4]]);
    let fields = json!({"member": 4, "token": 5, "progress": "half"});
    check("jobs", "heartbeat", fields, &[vec![4, 4, 5], text("half")]);
    check("jobs", "complete", json!({"id": 4, "token": 5, "result": "y"}), &[vec![5, 4, 5], text("y")]);
    let fields = json!({"id": 4, "token": 5, "error": "e", "last": true});
    check("jobs", "fail", fields, &[vec![6, 4, 5], text("e"), vec![1]]);
    let fields = json!({"member": 4, "epoch": 6, "phase": 2, "token": 5});
    check("jobs", "acknowledge", fields, &[vec![7, 4, 6, 2, 5]]);
    check("jobs", "cancel", json!({"id": 4}), &[vec![8, 4]]);
    check("jobs", "retry", json!({"id": 4}), &[vec![9, 4]]);
    check("jobs", "purge", json!({"queue": "q"}), &[vec![10], q]);
}

/// Sessions keep replies, so flushes and snapshots contain them.
#[test]
fn replies() {
    let registry = registry();
    let json = |service: &str, reply: &[u8]| {
        let mut json = Vec::new();
        registry.get(service).unwrap().reply_to_json(reply, &mut json).unwrap();
        json
    };
    assert_eq!(json("counter", &[1, 10, 5]), br#"{"previous":5,"value":-3}"#);
    let reply = [vec![1, 1], text("a"), vec![1, 1, 0, 1, 7]].concat();
    assert_eq!(json("register", &reply), br#"{"previous":"a","previous_length":1,"text":null,"length":7}"#);
    let outcome = [1, 1, 2, 1, 0, 4, 1, 3, 1, 4, 1, 5, 1, 6, 1, 1, b'e'];
    let all =
        br#"{"exists":true,"previous":1,"value":2,"length":3,"ttl_ms":4,"deadline":5,"lease":6,"error":"e"}"#;
    assert_eq!(json("quorate-keys", &[&[1, 1][..], &outcome].concat()), all);
    let transacted = json("quorate-keys", &[1, 0, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(transacted, br#"{"succeeded":true,"results":[{"exists":false}]}"#);
    assert_eq!(json("quorate-limits", &[1, 4, 5]), br#"{"remaining":4,"full_in_ms":5}"#);
    assert_eq!(json("redis", &[1, 0]), b"{}");
    assert_eq!(json("redis", &[1, 1]), b"{}");
    assert_eq!(json("redis", &[&[1, 2, 1][..], &text("a")].concat()), br#"{"previous":"a"}"#);
    assert_eq!(json("redis", &[1, 3, 5]), br#"{"value":-3}"#);
}

#[test]
fn a_missing_name_is_stored_as_default() {
    let registry = registry();
    for (service, command, fields) in [
        ("counter", "add", json!({"amount": 1})),
        ("counter", "delete", json!({})),
        ("register", "compare_and_set", json!({"expect": null, "text": ""})),
        ("register", "delete", json!({})),
    ] {
        let service = registry.get(service).unwrap();
        let body = service.command_from_json(command, fields.to_string().as_bytes()).unwrap();
        assert_eq!(service.command_to_json(&body).unwrap()[command]["name"], "default");
    }
}

#[test]
fn the_kv_command_delete_prefix() {
    let fields = json!({"prefix": "a/", "after": "a/b"});
    check("quorate-kv", "delete_prefix", fields, &[vec![3], text("a/"), vec![1], text("a/b")]);
}
