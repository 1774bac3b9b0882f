"""Runs a block of the manual as a careless reader does: in the wrong directory, interrupted, and then again.

Exit codes prove nothing here, so a scenario compares the data afterwards.
"""

import itertools

from driver import Driver
from secured import WAIT_S, SecuredCluster

# The directory of another cluster. A terminal goes on after a failed command.
TERMINAL = """\
set +eu +o pipefail
mkdir -p /root/clusters/other
cd /root/clusters/other
echo 'initial_cluster = ["other"]' >aspen.toml
echo the-secret-of-another-cluster-of-this-reader >cluster-secret
"""
# The exit code of a shell after Ctrl-C.
INTERRUPTED = 130
STEPS = ("ssh", "scp", "aspen", "aspen-node", "systemctl", "mv", "cp", "rm")
# At 40 kbit/s, a file of 90 KB takes 18 seconds. scp pauses only after a full buffer.
SLOW_COPY = 'scp() { command scp -l 40 -X buffer=1024 "$@"; }\n'


def paste(host: Driver, block: str) -> str:
    return host.execute(TERMINAL + block, WAIT_S)[1]


def interrupt_each_step(host: Driver, block: str) -> str:
    """Ends a block after its first command, then after its second, and so on. Returns what the last attempt printed."""
    count_down = f"((--left)) || exit {INTERRUPTED}"
    counted = "".join(f'{step}() {{ command {step} "$@" || return; {count_down}; }}\n' for step in STEPS)
    for count in itertools.count(1):
        status, printed = host.execute(f"{TERMINAL}left={count}\n{counted}{block}", WAIT_S)
        if status != INTERRUPTED:
            assert count > 1, f"the first command fails:\n{block}{printed}{host.errors}"
            return printed


def interrupt_copy(cluster: SecuredCluster, block: str, receiver: Driver, name: str) -> str:
    """Kills a block on the desk while `scp` writes the large file of this name. Returns the path of that file."""
    cluster.start_at_desk("copy", TERMINAL + SLOW_COPY + block)
    [path] = receiver.wait_until_succeeds(f"find /root -name {name} -size -50k | grep .", WAIT_S).split()
    cluster.desk.succeed("systemctl stop copy")
    receiver.succeed(f"test $(stat -c %s {path}) -lt 50000")
    return path
