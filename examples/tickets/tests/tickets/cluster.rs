//! Runs the service on three servers in this process.

use std::time::Duration;

use quorate_client::{Client, MembershipChange, Position, ReadLevel, Reply};
use quorate_server::{Handle, Server};
use tickets::{Command, Query, Ticket, Tickets};

/// The clients' timeout. A busy machine may need longer than the default for a failover.
const TIMEOUT: Duration = Duration::from_secs(40);

#[tokio::test]
async fn the_queue_survives_the_loss_of_a_server() {
    let dir = tempfile::tempdir().unwrap();
    let builder = |name: &str| Server::builder(name, dir.path().join(name)).service(Tickets);
    let first = builder("S1").bind().await.unwrap();
    first.init_cluster().await.unwrap();
    let mut servers = vec![first.start().await.unwrap()];
    let client = Client::builder().servers([servers[0].url()]).timeout(TIMEOUT).build().unwrap();
    for name in ["S2", "S3"] {
        let server = builder(name).join([servers[0].peer()]).bind().await.unwrap().start().await.unwrap();
        // A learner can be promoted once it has caught up.
        while !server.is_ready() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        client.change_membership(MembershipChange::Promote, name, None).await.unwrap();
        servers.push(server);
    }

    let client = Client::builder().servers(servers.iter().map(Handle::url)).timeout(TIMEOUT).build().unwrap();
    let tickets = client.service::<Tickets>();
    let take = |who: &str| Command::Take { desk: "visa".to_owned(), who: who.to_owned() };
    let ada: Reply<Ticket> = tickets.call(&take("ada")).await.unwrap();
    assert_eq!(ada.number, 1);
    // Dropping the handle stops the server as a crash would.
    drop(servers.remove(0));
    let bob: Reply<Ticket> = tickets.call(&take("bob")).await.unwrap();
    assert_eq!(bob.number, 2);
    let show = Query::Show { desk: "visa".to_owned(), number: 1 };
    let shown: Reply<Ticket> = tickets.ask(&show, ReadLevel::Linearizable).await.unwrap();
    assert_eq!(shown.who, "ada");

    let called: Reply<Ticket> = tickets.call(&Command::Call { desk: "visa".to_owned() }).await.unwrap();
    assert_eq!(called.data, ada.data);
    let event = tickets.watch::<Ticket>(&["visa"], Some(Position::after(0))).next().await.unwrap();
    assert_eq!(event.data, ada.data);

    // A watch without a position skips ada's event. It needs no other service for that.
    let mut watch = tickets.watch::<Ticket>(&["visa"], None);
    let calling = async {
        loop {
            tickets.call::<Ticket>(&take("eve")).await.unwrap();
            tickets.call::<Ticket>(&Command::Call { desk: "visa".to_owned() }).await.unwrap();
        }
    };
    let next = tokio::time::timeout(TIMEOUT, watch.next());
    let event = tokio::select! { event = next => event.unwrap().unwrap(), never = calling => never };
    assert!(event.data.number > ada.number, "{event:?}");
    client.close().await.unwrap();
    for server in servers {
        server.shutdown(Duration::from_secs(30)).await.unwrap();
    }
}
