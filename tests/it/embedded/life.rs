//! Follows `docs/embedding.md` from one copy of `examples/replicated.rs` to three, and through their
//! failures.
//!
//! The commands and the settings come from the page. The test does what its prose says, and compares the data
//! of each running copy after each step.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use aspen_client::{Address, KvClient};
use aspen_model::{ClusterStatus, ClusterVersion, Role};

use super::site::{Process, Ran, Site};
use super::{Data, stored, write};
use crate::support::http::{Answer, request};
use crate::support::node::{free_tcp_port, free_udp_port};
use crate::support::{PATIENCE, eventually, eventually_within, wait_until};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/embedding.md");

/// The page's hosts. Here each is a port of loopback.
const HOSTS: [&str; 4] = ["berlin", "rome", "oslo", "paris"];

/// The prefix of the keys by which the copies hold the example's lock, or wait for it.
const LOCK_QUEUE: &str = "leader/";

/// The page, with the test's addresses and directory in place of its own.
struct Page(String);

impl Page {
    /// Returns the blocks of code in one language below a heading. There must be `COUNT` of them.
    fn blocks<const COUNT: usize>(&self, heading: &str, language: &str) -> [&str; COUNT] {
        let (_, rest) = self.0.split_once(&format!("\n## {heading}\n")).expect("the page has the heading");
        let section = rest.split("\n## ").next().unwrap();
        let fenced = section.split("```").skip(1).step_by(2);
        let blocks: Vec<_> = fenced.filter_map(|it| it.strip_prefix(language)?.strip_prefix('\n')).collect();
        blocks.try_into().expect("the test runs each block of the section")
    }

    /// Announces the step below a heading, and returns its blocks of commands.
    fn step<const COUNT: usize>(&self, heading: &str) -> [&str; COUNT] {
        println!("phase: {heading}");
        self.blocks(heading, "sh")
    }
}

struct Machine {
    site: Site,
    peer_addr: SocketAddr,
}

impl Machine {
    fn new() -> Self {
        let mut site = Site::without_settings("data");
        site.probe = Some(free_tcp_port());
        Self { site, peer_addr: free_udp_port() }
    }

    /// Writes the settings, and copies the secret from `first`.
    fn set_up(&self, settings: &str, first: &Self) {
        let settings = format!("iroh_addr = '{}'\n{settings}", self.peer_addr);
        fs::write(self.site.path("settings.toml"), settings).unwrap();
        if self.peer_addr != first.peer_addr {
            fs::copy(first.site.path("cluster-secret"), self.site.path("cluster-secret")).unwrap();
        }
    }

    fn command(&self, line: &str) -> Command {
        if let Some(words) = line.strip_prefix("replicated store ") {
            return self.site.command(words);
        }
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(self.site.path(""));
        shell
    }

    /// Runs the lines of a block, which must succeed, and returns their output.
    fn run(&self, block: &str) -> String {
        let run = |line| {
            let ran = Ran::of(&mut self.command(line));
            ran.assert_only_host();
            ran.ok()
        };
        block.lines().map(run).collect()
    }

    fn client(&self) -> KvClient {
        let socket = Address::of_private_socket(&self.site.path("data/commands.sock")).unwrap();
        KvClient::builder().address(socket).timeout(PATIENCE).build().unwrap()
    }

    fn await_probe(&self, what: &str, condition: impl Fn(&Answer) -> bool) {
        let address = self.site.probe.unwrap();
        wait_until("the probe's port is open", || TcpStream::connect(address).is_ok());
        wait_until(what, || condition(&request(address, "GET", "/ready", "", b"")));
    }

    async fn await_status(&self, what: &str, condition: impl Fn(&ClusterStatus) -> bool) {
        let holds = async || self.client().status().await.is_ok_and(|status| condition(&status));
        eventually_within(PATIENCE * 3, what, holds).await;
    }

    async fn lock_queue_length(&self) -> u64 {
        self.client().count_prefix(LOCK_QUEUE).await.unwrap()
    }
}

/// Waits until exactly these machines are members, and all vote and are ready. Then checks that each has the
/// `written` data and no other, and takes one more write.
async fn settle(machines: &[&Machine], written: &mut Data) {
    for machine in machines {
        let is_complete = |status: &ClusterStatus| {
            let voters = || status.members.iter().filter(|member| member.role != Role::Learner);
            let votes = |it: &&Machine| voters().any(|voter| voter.addresses.contains(&it.peer_addr));
            // The first copy chooses its own port while it is alone.
            status.members.len() == machines.len() && (machines.len() == 1 || machines.iter().all(votes))
        };
        machine.await_status("the machines are the voters", is_complete).await;
        machine.await_probe("the copy is ready", |answer| answer.status == 200);
    }
    for machine in machines {
        let client = machine.client();
        let mut data = stored(&client).await;
        data.retain(|key, _| !key.starts_with(LOCK_QUEUE));
        assert_eq!(&data, written);
        write(&client, "key", written).await;
    }
}

#[tokio::test]
async fn a_program_keeps_its_data_through_all_steps_of_the_page() {
    let (machines, backups) = (HOSTS.map(|_| Machine::new()), tempfile::tempdir().unwrap());
    let mut text =
        fs::read_to_string(PAGE).unwrap().replace("/mnt/backup/app", backups.path().to_str().unwrap());
    for (host, machine) in HOSTS.iter().zip(&machines) {
        text = text.replace(&format!("\"{host}\""), &format!("\"{}\"", machine.peer_addr));
    }
    let page = Page(text);
    let [mut berlin, mut rome, mut oslo, mut paris] = machines;

    let [first_commands] = page.step("Run alone");
    berlin.site.start();
    berlin.run(first_commands);
    let mut written = Data::from([("colour".to_owned(), "blue".to_owned())]);
    settle(&[&berlin], &mut written).await;

    grow(&page, [&mut berlin, &mut rome, &mut oslo], &mut written).await;
    restart_in_turn(&page, [&mut berlin, &mut rome, &mut oslo], &mut written).await;
    back_up_and_restore(&page, [&berlin, &rome, &oslo], &mut written).await;

    let [edit_and_reload] = page.step("Replace a dead machine");
    // Lists remove no member at the cluster's first version, which rises only while all members run.
    let has_risen = |status: &ClusterStatus| status.cluster_version == Some(ClusterVersion::NEWEST);
    berlin.await_status("the cluster version has risen", has_risen).await;
    oslo.site.kill();
    berlin.run(edit_and_reload);
    rome.run(edit_and_reload);
    let settings = fs::read_to_string(berlin.site.path("settings.toml")).unwrap();
    paris.set_up(settings.split_once('\n').unwrap().1, &berlin);
    paris.site.spawn();
    // The survivor comes last. Its own write shows that it has received all others.
    settle(&[&paris, &rome, &berlin], &mut written).await;

    recover(&page, &mut berlin, [&mut rome, &mut paris], &mut written).await;
    for machine in [&mut berlin, &mut rome, &mut paris] {
        machine.site.stop();
    }
}

async fn grow(page: &Page, [first, second, third]: [&mut Machine; 3], written: &mut Data) {
    const HEADING: &str = "Grow to three copies";
    let ([generate_secret, check], [settings]) = (page.step(HEADING), page.blocks(HEADING, "toml"));
    first.run(generate_secret);
    for machine in [&*first, &*second, &*third] {
        machine.set_up(settings, first);
    }
    first.site.stop();

    // A new copy that is started too early waits, and its probe says for what.
    second.site.spawn();
    let missing = first.peer_addr.to_string();
    second
        .await_probe("the probe names the missing host", |it| it.status == 503 && it.body.contains(&missing));

    first.site.spawn();
    third.site.spawn();
    settle(&[first, second, third], written).await;
    wait_until("the cluster survives the loss of a member", || first.site.run("doctor").code == 0);
    first.run(check);
}

/// One of the copies holds the lock when it stops, and the others wait for it.
async fn restart_in_turn(page: &Page, machines: [&mut Machine; 3], written: &mut Data) {
    let [stop] = page.step("Stop and restart");
    for index in 0..3 {
        let other = (index + 1) % 3;
        eventually("each copy has asked for the lock", async || {
            machines[other].lock_queue_length().await == 3
        })
        .await;
        machines[index].run(stop);
        machines[index].site.await_exit();
        assert_eq!(machines[other].lock_queue_length().await, 2, "the copy has left its key behind");
        machines[index].site.start();
        settle(&machines.each_ref().map(|machine| &**machine), written).await;
    }
}

async fn back_up_and_restore(page: &Page, machines: [&Machine; 3], written: &mut Data) {
    let [follow, restore] = page.step("Back up and restore");
    let directory = follow.split(' ').find(|word| word.starts_with('/')).unwrap();
    let [first, second, _] = machines;
    let follower = Process::spawn(&mut first.command(follow));
    let is_in_chain = |key: &str| first.site.run(&format!("get {key} --backup {directory}")).code == 0;
    wait_until("the chain has begun", || is_in_chain("colour"));
    let later = format!("key/{}", written.len());
    write(&second.client(), "key", written).await;
    wait_until("the chain has a later write", || is_in_chain(&later));
    assert!(follower.terminate().success());

    for mistake in ["put colour wrong", "put surplus wrong", "del --prefix key/"] {
        second.site.ok(mistake);
    }
    second.run(restore);
    settle(&machines, written).await;
}

async fn recover(page: &Page, survivor: &mut Machine, mut lost: [&mut Machine; 2], written: &mut Data) {
    let [recover, move_aside] = page.step("Recover from a lost quorum");
    lost.iter_mut().for_each(|machine| machine.site.kill());
    survivor.await_probe("the survivor is not ready", |answer| answer.status == 503);
    let name = survivor.site.name();
    let advice = format!("`{name} recover");
    wait_until("doctor advises a recovery", || survivor.site.run("doctor").out.contains(&advice));
    for words in ["doctor", "doctor --json"] {
        let diagnosis = survivor.site.run(words);
        diagnosis.assert(3, &advice);
        diagnosis.assert_only_host();
    }
    survivor.site.run("recover --yes").assert(2, "is running");

    survivor.site.stop();
    // The secret may come from a volume or a variable that only the running service has.
    let (secret, unmounted) = (survivor.site.path("cluster-secret"), survivor.site.path("unmounted"));
    fs::rename(&secret, &unmounted).unwrap();
    let printed = survivor.run(recover);
    survivor.site.ok("verify");
    fs::rename(&unmounted, &secret).unwrap();
    for suggested in [format!("  {name} recover"), format!("  {name} status\n")] {
        assert!(printed.contains(&suggested), "{printed}");
    }
    survivor.site.start();
    settle(&[survivor], written).await;

    for machine in &mut lost {
        machine.run(move_aside);
        machine.site.spawn();
    }
    settle(&[survivor, lost[0], lost[1]], written).await;
}
