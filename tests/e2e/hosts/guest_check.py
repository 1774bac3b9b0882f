"""The scenario `guests`: checks that the virtual machines have the properties that the other scenarios rely on."""

from driver import TIMED_OUT, Driver, subtest
from machines import Host, members
from network import address

CLOSED_PORT = 4700
# A connection that the firewall admits or rejects has its reply long before this.
DROP_TIMEOUT_S = 10
WAIT_S = 120


def hosts() -> dict[str, Host]:
    """A member as in the other scenarios, and a machine that connects to it."""
    return {"node1": members()["node1"], "laptop": Host(4, {}, starts=False, open_ports="")}


def check(machines: dict[str, Driver]) -> None:
    node, laptop = machines["node1"], machines["laptop"]

    with subtest("a guest boots Debian's kernel, and systemd as PID 1"):
        node.start()
        node.succeed("uname --kernel-version | grep Debian", "test -d /lib/modules/$(uname --kernel-release)")
        assert node.succeed("systemd-detect-virt", "cat /proc/1/comm").split() == ["qemu", "systemd"]

    with subtest("the node runs in its unit's cgroup of version 2, which accounts for its memory"):
        node.wait_for_unit("aspen.service", timeout=WAIT_S)
        assert node.succeed("stat --file-system --format=%T /sys/fs/cgroup").strip() == "cgroup2fs"
        assert node.succeed("cat /proc/$(pgrep -x aspen-node)/cgroup").strip() == "0::/system.slice/aspen.service"
        assert int(node.succeed("cat /sys/fs/cgroup/system.slice/aspen.service/memory.current")) > 0

    with subtest("the firewall drops connections to a listening port until the port is opened"):
        laptop.start()
        node.succeed(f"systemd-run --socket-property=ListenStream={CLOSED_PORT} sleep infinity")
        node.wait_for_open_port(CLOSED_PORT, "127.0.0.1", WAIT_S)
        connect = f"timeout {DROP_TIMEOUT_S} bash -c 'exec 3<>/dev/tcp/{address(1, 1)}/{CLOSED_PORT}'"
        status, _ = laptop.execute(connect)
        assert status == TIMED_OUT, f"`{connect}` exited with {status} instead of timing out: {laptop.errors}"
        node.succeed(f"nft add rule inet filter input tcp dport {CLOSED_PORT} accept")
        laptop.succeed(connect)
        laptop.crash()

    with subtest("a crash loses an unsynced file, and keeps a synced one"):
        node.succeed("echo kept >/root/synced; sync /root/synced /root; echo lost >/root/unsynced")
        node.crash()
        node.start()
        assert node.succeed("cat /root/synced").strip() == "kept"
        # A sync of another file may have committed the name, but not the content.
        node.fail("test -s /root/unsynced")
