"""Runs one mix of misbehaving clients, and checks what it has done to the cluster."""

import asyncio
import time
from collections.abc import Awaitable

from behaviours import BEHAVIOURS
from bystander import Bystander
from client import Client
from cluster import Cluster
from encoding import LARGE_BYTES, noise
from faults import Fault
from inspector import Inspector
from model import WRITTEN, Model

from host import POLL_S
from scenario import note

# The clients begin one after the other, so that a flood also meets memory that earlier clients hold.
START_INTERVAL_S = 0.4


async def begin(client: Client, delay_s: float) -> None:
    await asyncio.sleep(delay_s)
    await BEHAVIOURS[client.name](client)


async def misbehave(cluster: Cluster, clients: list[Client], beside: Awaitable[None], duration_s: float) -> None:
    interval_s = min(START_INTERVAL_S, duration_s / 2 / len(clients))
    tasks = [asyncio.create_task(begin(client, number * interval_s)) for number, client in enumerate(clients)]
    tasks.append(asyncio.ensure_future(beside))
    until = time.monotonic() + duration_s
    try:
        while time.monotonic() < until:
            await asyncio.sleep(POLL_S)
            cluster.assert_running()
        for task in tasks:
            if task.done():
                task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for client in clients:
            client.resources.close()
            note(client.summary())


def check_clients(bystander: Bystander, clients: list[Client], model: Model) -> None:
    waits_s, errors = bystander.finish(model)
    note("longest waits: " + ", ".join(f"{name} {wait_s:.2f} s" for name, wait_s in sorted(waits_s.items())))
    assert not errors, f"the well-behaved client failed: {'; '.join(errors)}"
    for client in clients:
        assert not client.unclear, f"{client.name} got no clear error: {sorted(set(client.unclear))[:3]}"


def check_data(cluster: Cluster, model: Model) -> None:
    """The large put shows that the clients that have left hold no memory any longer."""
    key, value = WRITTEN + b"afterwards", noise(LARGE_BYTES)
    model.certain_pairs[key] = value
    for member in cluster.members:
        with Inspector(cluster, member) as etcd:
            etcd.call("Put", key=key, value=value)
            model.check(etcd)


def run_trial(
    cluster: Cluster, clients: list[Client], model: Model, fault: Fault, victim: int, duration_s: float
) -> None:
    fault.prepare(cluster, victim, model)
    # The well-behaved client shares its member with at least one other.
    bystander = Bystander(":".join(clients[0].address))
    stage = "while the clients misbehaved"
    try:
        asyncio.run(misbehave(cluster, clients, fault.accompany(cluster, victim, duration_s), duration_s))
        check_clients(bystander, clients, model)
        stage = "after the clients had left"
        cluster.slow_disk_file(victim).unlink(missing_ok=True)
        check_data(cluster, model)
        stage = "after the restart"
        cluster.restart()
        check_data(cluster, model)
    except Exception:
        note(f"it failed {stage}")
        raise
    finally:
        bystander.kill()
        bystander.wait()
        note("peak anonymous memory: " + ", ".join(f"{group.peak_mib} MiB" for group in cluster.groups.values()))
        # The end of a member explains any other failure, and so replaces it.
        cluster.assert_running()
