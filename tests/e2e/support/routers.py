"""Switches and masquerading routers between hosts."""

from host import Host

# The address of the switch between sites.
GATEWAY = "203.0.113.254"

# Each flow gets a random port, which is the hardest kind of NAT to traverse.
ROUTER_RULES = """
table ip router {
  chain postrouting { type nat hook postrouting priority srcnat; oifname uplink masquerade fully-random; }
  chain input { type filter hook input priority filter; policy drop; }
  chain forward {
    type filter hook forward priority filter; policy drop;
    iifname switch accept
    ct state established,related accept
  }
}
"""
# An ordinary router keeps a socket's port for all destinations.
ORDINARY, SYMMETRIC = ROUTER_RULES.replace(" fully-random", ""), ROUTER_RULES


def add_switch(host: Host, address: str) -> None:
    host.run("ip link add switch up type bridge")
    host.run(f"ip address add {address}/24 dev switch")


def plug(host: Host, address: str, upstream: Host, gateway: str) -> None:
    upstream.run(f"ip link add port{host.pid} up master switch type veth peer name uplink netns {host.pid}")
    host.run(f"ip address add {address}/24 dev uplink")
    host.run("ip link set uplink up")
    host.run(f"ip route add default via {gateway}")
