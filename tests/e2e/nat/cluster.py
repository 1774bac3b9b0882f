"""Three voters behind NAT, and a learner on the public host that serves their relay."""

import json
import signal

import stores
from host import Host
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


class Cluster(stores.Cluster[int]):
    def __init__(self, network: Network):
        super().__init__(VOTERS)
        self.network, self.living = network, dict(network.voters)
        addresses = {node_id: f"{address}:4601" for node_id, address in VOTERS.items()}
        write_settings(network.public, addresses, relay_url=f"http://{RELAY}")
        network.public.run("nft --file -", LEARNER_RULES)
        self.start([LEARNER])
        self.start(VOTERS)
        self.aspen(f"member add-learner {network.public.run('aspen ticket')}")

    def host_of(self, node_id: int) -> Host:
        return self.network.voters.get(node_id, self.network.public)

    def command(self, node_id: int) -> str:
        if node_id == LEARNER:
            return f"{node_command(LEARNER)} --bootstrap manual --serve-relay {RELAY}"
        return f"{founder_command(node_id)} {threads_flag(node_id)} --iroh-relay http://{RELAY}"

    def _serves(self, node_id: int) -> bool:
        # Until the learner is added, it serves only its ticket.
        return self.host_of(node_id).succeeds("aspen ticket" if node_id == LEARNER else "aspen status")

    def voter(self) -> Host:
        return next(iter(self.living.values()))

    def aspen(self, command: str) -> str:
        return self.voter().run(f"aspen --timeout 60 {command}")

    def leads(self, node_id: int) -> bool:
        members = json.loads(self.living[node_id].run("aspen --json member list"))
        return any((member["node_id"], member["role"]) == (node_id, "leader") for member in members)

    def kill(self, node_id: int) -> None:
        self.stop(node_id, signal.SIGKILL)
        del self.living[node_id]
