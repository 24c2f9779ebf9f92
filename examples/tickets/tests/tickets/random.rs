//! Sends random commands to the service.

use quorate_testing::RandomTest;
use quorate_testing::proptest::prelude::*;
use tickets::{Command, Query, Ticket, Tickets};

#[test]
fn people_are_always_called_in_order() {
    let commands = prop_oneof![
        ("visa|tax", "[a-c]?").prop_map(|(desk, who)| Command::Take { desk, who }),
        "visa|tax".prop_map(|desk| Command::Call { desk }),
    ];
    RandomTest::new(|| Tickets, commands)
        .queries(("visa|tax", 0..5_u64).prop_map(|(desk, number)| Query::Show { desk, number }))
        .invariant(|state| {
            let called = state.events::<Ticket>("visa");
            assert!(called.iter().zip(1..).all(|(ticket, number)| ticket.number == number));
        })
        .recordings("tests/recordings")
        .run();
}
