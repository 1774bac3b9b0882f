"""What happens to one follower while the clients misbehave. The clients use the other members."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from cluster import Cluster
from encoding import noise
from inspector import Inspector
from model import WRITTEN, Model

from host import wait_for

# The log that a member misses is larger than the smallest node, and too short to be replaced by a snapshot.
MISSED_PUTS_COUNT = 430
MISSED_PUT_BYTES = 300_000


def stay_healthy(cluster: Cluster, member: int, model: Model) -> None:
    pass


async def keep_running(cluster: Cluster, member: int, duration_s: float) -> None:
    pass


def slow_down(cluster: Cluster, member: int, model: Model) -> None:
    cluster.slow_disk_file(member).touch()


def fall_behind(cluster: Cluster, member: int, model: Model) -> None:
    """The member misses many large puts, and returns with a disk that is slower than its network."""
    cluster.programs[member].crash()
    key, value = WRITTEN + b"missed", noise(MISSED_PUT_BYTES)
    model.certain_pairs[key] = value
    with Inspector(cluster, cluster.leader()) as etcd:
        for _ in range(MISSED_PUTS_COUNT):
            etcd.call("Put", key=key, value=value)
    cluster.launch(member)
    wait_for(f"member {member} to listen", lambda: cluster.request(member, "/cluster") or cluster.assert_running())
    slow_down(cluster, member, model)


async def kill_halfway(cluster: Cluster, member: int, duration_s: float) -> None:
    await asyncio.sleep(duration_s / 2)
    cluster.programs[member].crash()
    cluster.launch(member)


@dataclass(frozen=True)
class Fault:
    # Runs before the clients connect.
    prepare: Callable[[Cluster, int, Model], None] = stay_healthy
    # Runs beside the clients.
    accompany: Callable[[Cluster, int, float], Awaitable[None]] = keep_running


FAULTS = {
    "none": Fault(),
    "slow_disk": Fault(prepare=slow_down),
    "catching_up": Fault(prepare=fall_behind),
    "kill": Fault(accompany=kill_halfway),
}
