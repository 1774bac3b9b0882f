"""Three voters behind NAT, and a learner on the public host that serves their relay."""

import json

from host import Host, wait_for
from network import CLIENT_ROUTER, PUBLIC_HOST, VOTERS, Network
from stores import founder_command, node_command, threads_flag, write_settings

LEARNER = 9
RELAY_PORT = 4602
RELAY = f"{PUBLIC_HOST}:{RELAY_PORT}"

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


class Cluster:
    def __init__(self, network: Network):
        self.living = dict(network.voters)
        addresses = {node_id: f"{address}:4601" for node_id, address in VOTERS.items()}
        write_settings(network.public, addresses, relay_url=f"http://{RELAY}")
        network.public.run("nft --file -", LEARNER_RULES)
        network.public.start(f"aspen{LEARNER}", f"{node_command(LEARNER)} --bootstrap manual --serve-relay {RELAY}")
        ticket = wait_for("the learner's ticket", lambda: network.public.attempt("aspen ticket").stdout)
        self.nodes = {
            node_id: host.start(
                f"aspen{node_id}", f"{founder_command(node_id)} {threads_flag(node_id)} --iroh-relay http://{RELAY}"
            )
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
