//! A node that joins is ready only when the next machine may go down.

use serde_json::json;

use super::{temporary_directory, voters};
use crate::support::node::Node;
use crate::support::wait_until;

#[test]
fn a_learner_is_ready_once_it_votes_unless_it_stays_a_learner() {
    let dir = temporary_directory();
    let mut first = Node::new(1, dir.path(), &["--bootstrap", "auto"]);
    first.start_serving();
    let issued = first.post("/tickets", &json!({"uses": 2})).ok();
    let ticket = issued["ticket"].as_str().unwrap();

    let mut learner = Node::new(2, dir.path(), &["--join", ticket, "--learner"]).without_id();
    learner.start_serving();
    assert_eq!(voters(&first), [1]);

    let mut voter = Node::new(3, dir.path(), &["--join", ticket]).without_id();
    voter.start();
    wait_until("a probe calls node 3 ready", || {
        ["/readyz", "/readyz?verbose"].iter().any(|probe| voter.get(probe).status == 200)
    });
    assert_eq!(voters(&first), [1, 3]);
    wait_until("the permanent learner is still ready", || learner.get("/readyz?verbose").status == 200);
}
