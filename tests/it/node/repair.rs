//! Three nodes repair their cluster without a command.

use std::fs;

use rustix::process::Signal;

use super::machine::{Machine, named, voters};
use crate::support::cli::run;
use crate::support::until;

const ALL: [&str; 3] = ["A", "B", "C"];

#[tokio::test]
async fn nodes_relaunch_without_a_primary_follow_a_move_and_take_a_wiped_first_node_back() {
    let mut a = Machine::first("A").await;
    let (mut b, mut c) = (Machine::new("B"), Machine::new("C"));
    b.spawn(b.join_command(&a, &a.token()));
    c.spawn(c.join_command(&a, &a.token()));
    for machine in [&a, &b, &c] {
        machine.until_settled(&ALL).await;
    }
    until("exactly one manager acts", async || {
        let mut standing_by = 0;
        for machine in [&a, &b, &c] {
            let explained = machine.admin(&["rm", "explain"]).await;
            if explained.code != 0 {
                return Err(explained.stderr);
            }
            standing_by += usize::from(explained.stdout.contains("stands by"));
        }
        (standing_by == 2).then_some(()).ok_or(format!("{standing_by} stand by"))
    })
    .await;

    for machine in [&a, &b, &c] {
        let url = format!("https://{}/v1/cluster/overview", machine.ports[0].address());
        until("the overview shows the manager that acts", async || {
            let answer = machine.client().get(&url).send().await.map_err(|error| error.to_string())?;
            let text = answer.text().await.map_err(|error| error.to_string())?;
            let acts = text.contains(r#""manager":{"#) && !text.contains("stands by");
            acts.then_some(()).ok_or(text)
        })
        .await;
    }
    assert!(a.log().contains("dashboard available"), "{}", a.log());

    // No manager acts now, because there is no primary.
    for machine in [&a, &b, &c] {
        machine.kill_server();
    }
    a.until_settled(&ALL).await;

    assert_eq!(c.stop(Signal::TERM).await, Some(0));
    assert_eq!(c.server(), None);
    let moved = Machine::new("unused");
    let mut command = c.command(&["--host", "localhost"]);
    command.args(moved.port_flags());
    c.spawn(command);
    let url = format!("https://localhost:{}", moved.ports[2].number);
    b.until_status("B watches C at its new address", |status| {
        named(&status["view"]["members"], "C")["lfd_url"] == *url
    })
    .await;
    let before = b.until_settled(&ALL).await;

    let printed = until("a new token", async || {
        let run = b.admin(&["node", "token"]).await;
        if run.code == 0 { Ok(run.stdout) } else { Err(run.stderr) }
    });
    let token = a.data.with_file_name("join.token");
    fs::write(&token, printed.await.split(' ').nth(1).expect("`echo TOKEN`")).expect("a file");
    a.stop(Signal::TERM).await;
    fs::remove_dir_all(&a.data).expect("the directory");
    assert_eq!(run(a.command(&[])).await.code, 2, "a wiped first node creates no cluster");
    a.spawn(a.join_command(&b, &token));
    let old = &named(&before["servers"], "A")["node_id"];
    b.until_status("the old replica is gone", |status| {
        status["servers"].as_array().is_some_and(|all| all.iter().all(|server| server["node_id"] != *old))
    })
    .await;
    let after = a.until_settled(&ALL).await;
    assert_eq!(after["cluster_id"], before["cluster_id"]);

    // Alone, and with its server held down, a node still knows whom to watch.
    b.until_settled(&ALL).await;
    for machine in [&mut b, &mut a, &mut c] {
        machine.stop(Signal::TERM).await;
    }
    fs::write(b.data.join("held"), "").expect("the mark");
    b.start(&[]);
    until("B sees the others dead", async || {
        let view = b.client().get(format!("https://{}/v1/view", b.ports[3].address())).send().await;
        let view: serde_json::Value =
            view.map_err(|error| error.to_string())?.json().await.map_err(|error| error.to_string())?;
        ALL.iter()
            .all(|name| named(&view["members"], name)["state"] == "dead")
            .then_some(())
            .ok_or(view.to_string())
    })
    .await;
}

#[tokio::test]
async fn any_two_of_three_machines_write_and_the_third_is_missed_until_it_is_retired() {
    let mut a = Machine::first("A").await;
    let (mut b, mut c) = (Machine::new("B"), Machine::new("C"));
    b.spawn(b.join_command(&a, &a.token()));
    c.spawn(c.join_command(&a, &a.token()));
    c.until_settled(&ALL).await;
    let writes = async |machine: &Machine| {
        until("a write commits", async || {
            let run = machine.admin(&["cluster", "set", "remove-after", "1s"]).await;
            if run.code == 0 { Ok(()) } else { Err(run.stderr) }
        })
        .await;
    };

    c.stop(Signal::KILL).await;
    c.kill_server();
    let status = a.until_awaits("C").await;
    assert!(voters(&status) == ALL && status["settled"] == false, "{status}");
    b.stop(Signal::KILL).await;
    b.kill_server();
    c.start(&[]);
    writes(&a).await;

    // A staggered shutdown, after which the last machine stays off. Three voters never shrink.
    a.until_status("B is overdue", |status| named(&status["absent"], "B")["overdue"] == true).await;
    assert_eq!(voters(&a.until_awaits("B").await), ALL);
    c.stop(Signal::TERM).await;
    a.stop(Signal::TERM).await;
    b.start(&[]);
    c.start(&[]);
    writes(&b).await;

    b.until_awaits("A").await;
    b.admin(&["cluster", "remove", "A"]).await.expect(0);
    b.until_status("A is retired", |status| {
        voters(status) == ["B", "C"]
            && status["absent"].is_null()
            && named(&status["view"]["members"], "A").is_null()
    })
    .await;
}
