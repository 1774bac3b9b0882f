//! Three copies of `examples/service.rs` on a secured cluster, while members and copies fail.
//!
//! Each round has one fault of a member and one of a copy at the same time. The first three rounds have every
//! kind of fault. More rounds follow until `SERVICE_TEST_SECONDS` have passed. `SERVICE_TEST_SEED` chooses
//! the faults.

mod copy;
mod history;

use std::path::Path;
use std::time::{Duration, Instant};

use aspen_access::cluster_secret::ClusterSecrets;
use aspen_client::KvClient;
use aspen_client::tls::TlsFiles;
use aspen_client::token::HttpToken;
use aspen_model::KeyRange;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use self::copy::ServiceCopy;
use crate::access::write_secret;
use crate::support::hosts::Hosts;
use crate::support::node::Node;
use crate::support::tunnel::aspen;
use crate::support::{eventually_within, let_pass, wait_until};

const TEST: &str = "documentation::service::copies_of_the_example_stay_correct_under_faults";

const SECRET: &str = "the-made-up-secret-of-this-cluster-0123456789";

/// The longest wait for the service to get over a fault. A lease may be restarted by an election, and a write
/// may first wait for an unresponsive member.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Paused,
    /// The other members no longer reach the member, but clients do.
    CutOff,
}

/// The cluster and the copies. The fields are dropped in their order.
struct Scene<'a> {
    copies: [ServiceCopy; 3],
    nodes: [Node; 3],
    hosts: &'a Hosts,
    /// A client with the permissions of the service.
    client: KvClient,
    dir: tempfile::TempDir,
}

/// Runs `aspen` as an administrator, and returns its output.
fn administer(dir: &Path, node: &Node, arguments: &str) -> String {
    let mut command = aspen(&dir.join("home"));
    command.current_dir(dir).arg(format!("--addr=https://{}", node.http()));
    command.args(["--ca-cert=ca.pem", "--token-file=node-token"]).args(arguments.split(' '));
    String::from_utf8(command.output().unwrap().stdout).unwrap()
}

fn await_fault_tolerance(dir: &Path, nodes: &[Node]) {
    for node in nodes {
        wait_until("the cluster is fault tolerant", || {
            let report = serde_json::from_str::<serde_json::Value>(&administer(dir, node, "doctor --json"));
            report.is_ok_and(|report| report["is_fault_tolerant"] == true)
        });
    }
}

impl<'a> Scene<'a> {
    fn start(hosts: &'a Hosts) -> Self {
        let dir = hosts.dir();
        let file = |name: &str| dir.path().join(name);
        let secrets = ClusterSecrets::parse(SECRET).unwrap();
        write_secret(&file("secret"), SECRET);
        write_secret(&file("ca.pem"), &secrets.ca_pem());
        write_secret(&file("node-token"), &secrets.token());

        let nodes = [0, 1, 2].map(|index| hosts[index].node(index as u64 + 1, dir.path(), &["--auto-tls"]));
        let names =
            [0, 1, 2].map(|index| format!("{}:{}", hosts[index].address(), nodes[index].iroh_addr().port()));
        let flags = [
            format!("--initial-cluster={}", names.join(",")),
            format!("--cluster-secret-file={}", file("secret").display()),
        ];
        let mut nodes = nodes.map(|node| node.without_id().with_flags(flags.clone()));
        nodes.iter_mut().for_each(Node::spawn);
        nodes.iter_mut().for_each(Node::await_ports);
        await_fault_tolerance(dir.path(), &nodes);
        let token = administer(dir.path(), &nodes[0], "client add app --prefix /app/ --token");
        write_secret(&file("token"), &token);

        let mut addresses = nodes.each_ref().map(|node| format!("https://{}", node.http()));
        let client = KvClient::builder()
            .addresses(addresses.iter().map(|address| address.parse().unwrap()))
            .tls(TlsFiles { authorities: Some(file("ca.pem")), identity: None })
            .token(HttpToken::new(token.trim()).unwrap());
        // Each copy begins at another member.
        let copies = ["berlin", "paris", "rome"].map(|name| {
            addresses.rotate_left(1);
            ServiceCopy::start(name, dir.path(), addresses.join(","))
        });
        Self { copies, nodes, hosts, client: client.build().unwrap(), dir }
    }

    async fn registered(&self) -> Vec<String> {
        let found = self.client.range(KeyRange::prefix("/app/copies/")).await.unwrap().range.kvs;
        found.iter().map(|kv| kv.key["/app/copies/".len()..].escape_ascii().to_string()).collect()
    }

    /// The index of the copy that leads.
    async fn leading_copy(&self) -> Option<usize> {
        let holder = self.client.holder("/app/leader").await.unwrap()?;
        self.copies.iter().position(|copy| holder.value == copy.name)
    }

    /// Waits until the job has written again, and the copies `running` are registered and greet with
    /// `greeting`.
    async fn await_service(&self, running: &[&ServiceCopy], greeting: &str) {
        let report = async || self.client.get("/app/report").await.unwrap();
        let before = report().await;
        eventually_within(RECOVERY_TIMEOUT, "the job writes", async || report().await != before).await;
        let names: Vec<_> = running.iter().map(|copy| copy.name).collect();
        let what = format!("just {names:?} are registered");
        eventually_within(RECOVERY_TIMEOUT, &what, async || self.registered().await == names).await;
        for copy in running {
            let what = format!("{} greets with '{greeting}'", copy.name);
            let has_converged = async || copy.greeted().last().is_some_and(|(last, _)| last == greeting);
            eventually_within(RECOVERY_TIMEOUT, &what, has_converged).await;
        }
    }

    /// Makes a member and a copy fail, changes the settings, and repairs both once the other copies have
    /// taken over.
    async fn play_round(&mut self, round: usize, faults: (Fault, Fault), random: &mut Xoshiro256PlusPlus) {
        let (member, any_copy) = (random.random_range(0..3), random.random_range(0..3));
        // Most faults hit the leading copy, and the first two always do.
        let hits_leader = random.random_bool(0.7) || round < 2;
        let copy = self.leading_copy().await.filter(|_| hits_leader).unwrap_or(any_copy);
        let name = self.copies[copy].name;
        println!("round {round}: member {} is {:?}, and {name} is {:?}", member + 1, faults.0, faults.1);

        match faults.0 {
            Fault::Killed => self.nodes[member].kill(),
            Fault::Paused => self.nodes[member].signal("STOP"),
            Fault::CutOff => self.hosts[member].cut(),
        }
        let_pass(Duration::from_millis(random.random_range(0..2_000)));
        match faults.1 {
            Fault::Killed => self.copies[copy].kill(),
            _ => self.copies[copy].pause(),
        }
        let greeting = format!("Hello {round}");
        self.client.put("/app/settings/web", format!(r#"{{"greeting": "{greeting}"}}"#)).await.unwrap();
        let others: Vec<_> = self.copies.iter().filter(|other| other.name != name).collect();
        self.await_service(&others, &greeting).await;

        match faults.1 {
            Fault::Killed => self.copies[copy].spawn(),
            _ => self.copies[copy].resume(),
        }
        let_pass(Duration::from_millis(random.random_range(0..2_000)));
        match faults.0 {
            Fault::Killed => self.nodes[member].start(),
            Fault::Paused => self.nodes[member].signal("CONT"),
            Fault::CutOff => self.hosts[member].heal(),
        }
        self.await_service(&self.copies.each_ref(), &greeting).await;
        await_fault_tolerance(self.dir.path(), &self.nodes);
    }
}

fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

async fn play(hosts: &Hosts) {
    let seed = number_in("SERVICE_TEST_SEED").unwrap_or_else(rand::random);
    let duration = Duration::from_secs(number_in("SERVICE_TEST_SECONDS").unwrap_or(0));
    println!("SERVICE_TEST_SEED={seed}");
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut scene = Scene::start(hosts);
    scene.await_service(&scene.copies.each_ref(), "Hello").await;

    let began = Instant::now();
    let mut of_members = [Fault::Killed, Fault::Paused, Fault::CutOff];
    for round in (0..).take_while(|round| *round < 3 || began.elapsed() < duration) {
        if round % 3 == 0 {
            of_members.shuffle(&mut random);
        }
        let of_copy = [Fault::Paused, Fault::Killed][round % 2];
        scene.play_round(round, (of_members[round % 3], of_copy), &mut random).await;
    }

    scene.copies.iter_mut().for_each(ServiceCopy::kill);
    let events = history::read(&scene.client).await;
    history::check_reports(&events);
    history::check_counter(&events, &scene.copies);
}

#[test]
fn copies_of_the_example_stay_correct_under_faults() {
    copy::run_if_this_is_one();
    let Some(hosts) = Hosts::make(3, TEST) else { return };
    tokio::runtime::Runtime::new().unwrap().block_on(Box::pin(play(&hosts)));
}
