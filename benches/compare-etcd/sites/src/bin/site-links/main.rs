//! The links between sites, for kernels without netem. `tests/e2e/support/testbed.py` runs it.
//!
//! It creates the interfaces `site1` to `siteN`, which the caller moves into the sites' namespaces, and
//! prints an empty line. It delivers an IPv4 packet to the site whose number is the last byte of the
//! destination address.
//!
//! Each line on standard input is a command for one direction of a link. The reply is a line with the bytes
//! that have arrived that way. The program ends with its input.
//!
//! ```text
//! FROM TO                                                       changes nothing
//! FROM TO ROUND_TRIP_MS JITTER_MS LOSS_PERCENT MBIT_S HAS_UDP   0 Mbit/s is unlimited; HAS_UDP is 0 or 1
//! ```

mod link;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Parser;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tun_rs::{DeviceBuilder, SyncDevice};

use crate::link::{Conditions, Link};

const MTU_BYTES: u16 = 1_500;
/// Where an IPv4 header has the last byte of its destination.
const SITE_AT: usize = 19;
/// The packets that are read from one site before others get their turn.
const BATCH_PACKETS: usize = 256;
/// With this much under way, the program works in steps of [`BULK_STEP`], since waking for each packet costs
/// more than carrying it.
const BULK_BYTES: usize = 128 * 1_024;
const BULK_STEP: Duration = Duration::from_micros(400);

#[derive(Parser)]
struct Arguments {
    sites: u8,
}

struct Network {
    sites: BTreeMap<u8, SyncDevice>,
    links: BTreeMap<(u8, u8), Link>,
}

impl Network {
    fn new(count: u8) -> anyhow::Result<Self> {
        let mut network = Self { sites: BTreeMap::new(), links: BTreeMap::new() };
        for site in 1..=count {
            let device = DeviceBuilder::new().name(format!("site{site}")).mtu(MTU_BYTES).build_sync();
            let device = device.context("cannot create an interface with /dev/net/tun")?;
            device.set_nonblocking(true)?;
            network.sites.insert(site, device);
            network.links.extend((1..=count).map(|to| ((site, to), Link::default())));
        }
        Ok(network)
    }

    /// Waits for a packet, an arrival or a command. Returns the sites that have sent, and whether there is
    /// input.
    fn wait(&self) -> anyhow::Result<(Vec<u8>, bool)> {
        if self.links.values().map(Link::under_way_bytes).sum::<usize>() > BULK_BYTES {
            std::thread::sleep(BULK_STEP);
        }
        let arrival = self.links.values().filter_map(Link::next_arrival).min();
        let timeout = arrival.map(|at| Timespec::try_from(at.saturating_duration_since(Instant::now())));
        let input = io::stdin();
        let sources = self.sites.values().map(AsFd::as_fd).chain([input.as_fd()]);
        let mut sources: Vec<_> = sources.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
        let timeout = timeout.transpose()?;
        rustix::io::retry_on_intr(|| poll(&mut sources, timeout.as_ref()))?;
        let mut are_ready = sources.iter().map(|source| !source.revents().is_empty());
        let senders = self.sites.keys().copied().filter(|_| are_ready.next() == Some(true)).collect();
        Ok((senders, are_ready.next() == Some(true)))
    }

    fn take_from(&mut self, site: u8) -> anyhow::Result<()> {
        let mut buffer = [0; MTU_BYTES as usize];
        for _ in 0..BATCH_PACKETS {
            let packet = match self.sites[&site].recv(&mut buffer) {
                Ok(length) => &buffer[..length],
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error).with_context(|| format!("cannot read from site {site}")),
            };
            let to = packet.get(SITE_AT).filter(|_| packet[0] >> 4 == 4);
            if let Some(link) = to.and_then(|to| self.links.get_mut(&(site, *to))) {
                link.send(packet, Instant::now());
            }
        }
        Ok(())
    }

    fn deliver(&mut self) {
        let now = Instant::now();
        for ((_, to), link) in &mut self.links {
            while let Some(packet) = link.receive(now) {
                // An interface that is down loses the packet.
                self.sites[to].send(&packet).ok();
            }
        }
    }

    fn obey(&mut self, command: &str) -> anyhow::Result<u64> {
        let words: Vec<&str> = command.split_whitespace().collect();
        let [from, to, numbers @ ..] = words.as_slice() else { bail!("it names no link") };
        let link = self.links.get_mut(&(from.parse()?, to.parse()?)).context("there is no such link")?;
        match numbers.iter().map(|word| word.parse()).collect::<Result<Vec<f64>, _>>()?[..] {
            [] => {}
            [round_trip_ms, jitter_ms, loss_percent, mbit_s, has_udp] => link.set(Conditions {
                round_trip: Duration::try_from_secs_f64(round_trip_ms / 1e3)?,
                jitter: Duration::try_from_secs_f64(jitter_ms / 1e3)?,
                loss: loss_percent / 100.0,
                bits_per_s: (mbit_s > 0.0).then_some(mbit_s * 1e6),
                drops_udp: has_udp == 0.0,
            }),
            _ => bail!("a link has five conditions"),
        }
        Ok(link.delivered_bytes())
    }
}

fn main() -> anyhow::Result<()> {
    let mut network = Network::new(Arguments::parse().sites)?;
    println!();
    loop {
        let (senders, has_input) = network.wait()?;
        for site in senders {
            network.take_from(site)?;
        }
        network.deliver();
        // The caller awaits each reply, so no second command hides in the buffer of the input.
        if has_input {
            let Some(command) = io::stdin().lines().next().transpose()? else { return Ok(()) };
            println!("{}", network.obey(&command).with_context(|| format!("invalid command `{command}`"))?);
        }
    }
}
