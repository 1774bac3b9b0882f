"""Three voters behind NAT, and a learner on the public host that serves their relay."""

import json
from pathlib import Path

from host import Host, Program, wait_for
from network import CLIENT_ROUTER, PUBLIC_HOST, VOTERS, Network

LEARNER = 9
RELAY_PORT = 4602
RELAY = f"{PUBLIC_HOST}:{RELAY_PORT}"
# The machine that runs the test may have little room left.
DISK_RESERVE_BYTES = 32 * 1024 * 1024

# A tunnel to the learner would cross only one NAT. These rules leave the client no path to it, neither by UDP nor over the
# relay. The voters reach it by UDP.
LEARNER_RULES = f"""
table ip learner {{
  chain input {{
    type filter hook input priority filter;
    ip saddr {CLIENT_ROUTER} udp dport 4601 drop
    iifname lo tcp dport {RELAY_PORT} drop
  }}
}}
"""


def declare_voter(host: Host, node_id: int) -> str:
    key = host.run(f"aspen-node keygen --out node{node_id}.key")
    address = f"{VOTERS[node_id]}:4601"
    return f'{{ node_id = {node_id}, public_key = "{key}", addresses = ["{address}"], relay_url = "http://{RELAY}" }}'


def start_node(host: Host, node_id: int, flags: str) -> Program:
    name = f"node{node_id}"
    return host.start(name, f"aspen-node --config aspen.toml --node-id {node_id} --data-dir {name} {flags}")


class Cluster:
    def __init__(self, network: Network):
        self.living = dict(network.voters)
        peers = ", ".join(declare_voter(host, node_id) for node_id, host in self.living.items())
        Path("aspen.toml").write_text(f"peers = [{peers}]\nstorage_options.disk_reserve_bytes = {DISK_RESERVE_BYTES}\n")
        network.public.run("nft --file -", LEARNER_RULES)
        start_node(network.public, LEARNER, f"--bootstrap manual --serve-relay {RELAY}")
        ticket = wait_for("the learner's ticket", lambda: network.public.attempt("aspen ticket").stdout)
        flags = f"--bootstrap static --iroh-relay http://{RELAY}"
        self.nodes = {
            node_id: start_node(host, node_id, f"{flags} --secret-key-file node{node_id}.key")
            for node_id, host in self.living.items()
        }
        wait_for("the voters to serve", lambda: all(host.succeeds("aspen status") for host in self.living.values()))
        self.aspen(f"member add-learner {ticket}")

    def voter(self) -> Host:
        return next(iter(self.living.values()))

    def aspen(self, command: str) -> str:
        return self.voter().run(f"aspen --timeout 60 {command}")

    def leads(self, node_id: int) -> bool:
        members = json.loads(self.living[node_id].run("aspen --json member list"))
        return any((member["node_id"], member["role"]) == (node_id, "leader") for member in members)

    def kill(self, node_id: int) -> None:
        self.nodes[node_id].crash()
        del self.living[node_id]
