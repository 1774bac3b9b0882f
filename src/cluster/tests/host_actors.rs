//! The actors of a program that embeds a node, beside the node's sessions.

use ractor::{Actor, ActorCell, ActorProcessingErr, pg, registry};
use ractor_cluster::NodeServer;

use super::*;

/// An actor of the host. ractor can serialize its messages, and so would announce it.
struct Worker;

impl Actor for Worker {
    type Msg = String;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<String>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
}

/// Starts a worker, which joins a group of its own name.
async fn worker(name: &str) -> ActorCell {
    let (worker, _) = Actor::spawn(Some(name.to_owned()), Worker, ()).await.unwrap();
    pg::join(name.to_owned(), vec![worker.get_cell()]);
    worker.get_cell()
}

fn members_count(group: &str) -> usize {
    pg::get_members(&group.to_owned()).len()
}

/// Starts the library's own server, which filters nothing, and gives it `stream`.
async fn plain_server(name: &str, stream: DuplexStream, side: Side) -> ActorRef<NodeServerMessage> {
    let server = NodeServer::new(0, "aspen".to_owned(), name.to_owned(), name.to_owned(), None, None);
    let (server, _) =
        Actor::spawn(None, server.with_listen_addr(Ipv4Addr::LOCALHOST.into()), ()).await.unwrap();
    let (stream, is_server) = (Box::new(ByteStream(stream)), side == Side::Acceptor);
    server.cast(NodeServerMessage::ConnectionOpenedExternal { stream, is_server }).unwrap();
    server
}

/// Returns the names of the proxies that the sessions of `server` have.
fn proxies(server: &ActorCell) -> Vec<String> {
    let children = server.get_children().into_iter().flat_map(|session| session.get_children());
    children.filter(|child| !child.get_id().is_local()).filter_map(|proxy| proxy.get_name()).collect()
}

async fn until(condition: impl Fn() -> bool) {
    in_time(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_session_leaves_the_actors_of_the_host_alone_unlike_a_plain_one() {
    let names = ["early-worker", "control-room"];
    let _early = worker(names[0]).await;
    let (node, (near, far)) = (Node::start(900, 1).await, duplex());
    let peer = plain_server("unfiltered", far, Side::Acceptor).await;
    let session = node.server.attach(NodeId(901), ByteStream(near), Side::Opener).await.unwrap();
    let _late = worker(names[1]).await;
    // Announcements keep their order, so those of the workers would arrive before this one.
    let _control = control_actor(900).await;
    let control = ActorName::new(NodeId(900), 0).to_string();
    for server in [node.server.cell(), peer.get_cell()] {
        until(|| proxies(&server).contains(&control)).await;
        assert!(!proxies(&server).iter().any(|proxy| names.contains(&proxy.as_str())));
    }
    assert_eq!(names.map(members_count), [1, 1]);
    drop(session);
    // A proxy that stops unregisters its name.
    until(|| registry::where_is(&control).is_none()).await;
    assert!(names.iter().all(|name| registry::where_is(name).is_some()));
    peer.stop(None);

    // The filter is needed for as long as the library does the following.
    let (near, far) = duplex();
    let servers =
        [plain_server("one", near, Side::Opener).await, plain_server("two", far, Side::Acceptor).await];
    until(|| members_count(names[0]) > 1).await;
    servers.iter().for_each(|server| server.stop(None));
    until(|| registry::where_is(names[0]).is_none()).await;
}
