//! Joins two node servers over a stream in memory, and calls an actor through their session.
//!
//! Nodes do the same over iroh. Run it with `cargo run --example actors`.

use anyhow::Context;
use aspen_cluster::actor_name::ActorName;
use aspen_cluster::node_server::{ByteStream, NodeServerHandle, Side};
use aspen_model::NodeId;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use ractor_cluster::RactorClusterMessage;

struct Greeter;

#[derive(RactorClusterMessage)]
enum GreeterMessage {
    #[rpc]
    Greet(String, RpcReplyPort<String>),
}

impl Actor for Greeter {
    type Msg = GreeterMessage;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<GreeterMessage>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<GreeterMessage>,
        GreeterMessage::Greet(name, reply): GreeterMessage,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        reply.send(format!("hello, {name}")).ok();
        Ok(())
    }
}

/// Returns the greeter's answer.
pub async fn run() -> anyhow::Result<String> {
    // A session carries only actors that are named like a node's control actor.
    let name = ActorName::new(NodeId(1_000), 0).to_string();
    Actor::spawn(Some(name.clone()), Greeter, ()).await?;
    let one = NodeServerHandle::start(NodeId(1), 0, &ActorName::new(NodeId(1), 0)).await?;
    let two = NodeServerHandle::start(NodeId(2), 0, &ActorName::new(NodeId(2), 0)).await?;

    // Any `ClusterBidiStream` will do. The session lasts until one of its ends is dropped.
    let (near, far) = tokio::io::duplex(64 * 1024);
    let _ends = tokio::try_join!(
        one.attach(NodeId(2), ByteStream(near), Side::Opener),
        two.attach(NodeId(1), ByteStream(far), Side::Acceptor),
    )?;

    let greeter: ActorRef<GreeterMessage> = one.actor(NodeId(2), &name).context("node 2 has no greeter")?;
    let answer = ractor::call_t!(greeter, GreeterMessage::Greet, 5_000, "node 1".to_owned());
    answer.map_err(|error| anyhow::anyhow!("the greeter did not answer: {error}"))
}

#[tokio::main]
#[allow(clippy::print_stdout, reason = "it is the example's output")]
async fn main() -> anyhow::Result<()> {
    println!("{}", run().await?);
    Ok(())
}
