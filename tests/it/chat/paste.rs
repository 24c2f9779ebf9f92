//! Several lines that reach a terminal in one write, because they were pasted or sent by a program.

use quorate_harness::Cluster;

use crate::support::screen::Screen;

#[tokio::test]
async fn a_console_runs_all_lines_of_one_write() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let value = async || {
        cluster.http.json(&format!("{url}/v1/counter/get")).await.expect("the counter")["value"].clone()
    };
    let mut sum = 0;
    for paste in [
        "add 1\radd 2\radd 4\rquit\r",
        "add 1\nadd 2\nadd 4\nquit\n",
        "\u{1b}[200~add 1\nadd 2\nadd 4\u{1b}[201~\rquit\r",
    ] {
        let mut screen = Screen::start(&["client", "console", "--servers", &url]);
        screen.until_ready(&cluster).await;
        screen.types(paste);
        screen.ends(&cluster).await;
        sum += 7;
        assert_eq!(value().await, sum, "{paste:?}: {}", screen.shown());
    }
}

#[tokio::test]
async fn a_chat_sends_all_lines_of_one_write() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let cursor = cluster.dir().join("cursor").display().to_string();
    let mut screen = Screen::start(&["chat", "--name", "ada", "--servers", &url, "--cursor", &cursor]);
    screen.until_ready(&cluster).await;
    let lines: String = (1..=20).map(|number| format!("line {number}\r")).collect();
    screen.types(&format!("{lines}/logout\r"));
    screen.ends(&cluster).await;
    let said = cluster.http.ok(&format!("{url}/v1/chat/history?name=ada")).await.expect("the history");
    for number in 1..=20 {
        assert!(said.contains(&format!("\"line {number}\"")), "no line {number}: {said}");
    }
}
