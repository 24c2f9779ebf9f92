//! The commands of the book's chapter "Without nodes", on three simulated machines.

use crate::operations::run_scenario;

#[test]
#[ignore = "needs root, for namespaces"]
fn a_cluster_that_is_set_up_as_in_the_book_survives_the_exercises() {
    run_scenario("secured");
}
