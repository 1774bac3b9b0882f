"""The events. Each begins on a healthy cluster, and returns after the last thing that happens to a machine."""

import re
import signal
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from fleet import Fleet
from ledger import encode, read_locally
from machine import Machine
from scenario import note
from sites import Site

# The longest pause between two machines of a deployment.
STAGGER_MAX_S = 1
# The longest time until a deployment is reverted. A new machine can get its vote within it.
HALFWAY_MAX_S = 12


@dataclass
class Event:
    fleet: Fleet
    victim: Machine
    random: Random

    def wipe(self) -> None:
        self.fleet.expect_new_id(self.victim)
        self.victim.crash()
        self.victim.wipe()
        self.victim.start()

    def state_bit(self) -> None:
        self._corrupt("state.redb")

    def log_bit(self) -> None:
        self.fleet.expect_new_id(self.victim)
        self._corrupt("raft-log/*.segment")

    def rollback(self) -> None:
        """A machine keeps its copy, so a second rollback goes back to an ID that was removed long ago."""
        victim = self.victim
        if not victim.older_copy.exists():
            victim.stop()
            victim.site.host.run(f"cp --archive {victim.data} {victim.older_copy}")
            victim.start()
            self.fleet.await_health()
        self.fleet.expect_new_id(victim)
        victim.crash()
        victim.wipe()
        victim.site.host.run(f"cp --archive {victim.older_copy} {victim.data}")
        victim.start()

    def swap(self) -> None:
        """Another machine replaces a dead one, at its address or at a new site."""
        self.victim.crash()
        site = self.victim.site
        if self.random.random() < 0.5:
            site = Site(self.fleet.internet, is_public=site.is_public)
        self.fleet.declared = [*self._without([self.victim]), self.fleet.add(site)]
        self._deploy(self.fleet.declared)

    def new_key(self) -> None:
        """The node runs with its old key until the deployment reaches it."""
        self.fleet.expect_new_id(self.victim)
        self.victim.generate_key()
        for machine in self._shuffled(self.fleet.declared):
            if machine is self.victim:
                machine.stop()
            self._deploy([machine])

    def new_key_wiped(self) -> None:
        self.victim.crash()
        self.victim.wipe()
        self.new_key()

    def grow(self) -> None:
        self.fleet.declared = self._resized()
        self._deploy(self.fleet.declared)

    def shrink(self) -> None:
        """A machine that leaves gets the new list too, or is switched off."""
        self.fleet.declared = self._resized()
        for machine in self._shuffled(self.fleet.machines):
            if machine in self.fleet.declared or self.random.random() < 0.5:
                self._deploy([machine])
            else:
                machine.stop()

    def halfway(self) -> None:
        """Some machines get a list that grows, shrinks or swaps a running machine, and then the old list again."""
        fleet, before = self.fleet, self.fleet.declared
        is_swap = self.random.random() < 0.5
        fleet.declared = [*self._without(self._leavers(1)), fleet.add()] if is_swap else self._resized()
        reached = self._shuffled(fleet.machines)[self.random.choice((1, 1, 2)) :]
        note(f"{', '.join(it.name for it in reached)} had the list {', '.join(it.name for it in fleet.declared)}")
        self._deploy(reached)
        fleet.pause(self.random.triangular(0, HALFWAY_MAX_S, HALFWAY_MAX_S))
        fleet.declared = before
        for machine in self._shuffled(reached):
            if machine in before:
                self._deploy([machine])
            else:
                machine.stop()

    def address(self) -> None:
        """No list has the address of a router."""
        self.victim.site.readdress()
        self.victim.record(f"moves to {self.victim.site.address}")
        if self.victim.site.is_public:
            self._deploy(self.fleet.declared)

    def _corrupt(self, files: str) -> None:
        fleet, victim = self.fleet, self.victim
        key, value = fleet.wait_for("a write", lambda: fleet.ledger.write(victim))

        def is_served() -> bool:
            rows = (read_locally(victim, key) or {}).get("kvs", [])
            assert all(row["value"] == encode(value) for row in rows), f"{victim.name} serves a corrupt value"
            return bool(rows)

        fleet.wait_for("the write to be applied", is_served)
        victim.stop()
        victim.flip_bit(files, value, self.random.randrange(8 * len(value)))
        offset = victim.log.stat().st_size
        victim.start()

        def is_noticed() -> bool:
            if re.search(b"corrupt|damaged", victim.log.read_bytes()[offset:]):
                return True
            # A large state is checked only as it is read.
            is_served()
            return False

        fleet.wait_for(f"{victim.name} to report the corruption", is_noticed)

    def _shuffled(self, machines: list[Machine]) -> list[Machine]:
        return self.random.sample(machines, len(machines))

    def _without(self, machines: list[Machine]) -> list[Machine]:
        return [machine for machine in self.fleet.declared if machine not in machines]

    def _leavers(self, count: int) -> list[Machine]:
        """The only public machine stays, because the others need its relay."""
        machines = [self.victim, *self._shuffled(self._without([self.victim]))]
        return [machine for machine in machines if not machine.site.is_public][:count]

    def _resized(self) -> list[Machine]:
        if len(self.fleet.declared) == 3:
            return [*self.fleet.declared, self.fleet.add(), self.fleet.add()]
        return self._without(self._leavers(2))

    def _deploy(self, machines: list[Machine]) -> None:
        """Gives machines the list in random order, by a reload or a restart. Another relay needs a restart."""
        for machine in self._shuffled(machines):
            self.fleet.pause(self.random.uniform(0, STAGGER_MAX_S))
            relay, reloads = machine.relay, self.random.random() < 0.5
            machine.configure(self.fleet.declared)
            if not machine.process:
                machine.start()
            elif reloads and relay == machine.relay:
                self.fleet.wait_for(f"{machine.name} to take a reload", machine.takes_reload)
                machine.send(signal.SIGHUP)
            else:
                machine.stop()
                machine.start()
                self.fleet.wait_for(f"{machine.name} to listen", machine.listens)


KINDS: dict[str, Callable[[Event], None]] = {
    "wipe": Event.wipe,
    "state-bit": Event.state_bit,
    "log-bit": Event.log_bit,
    "rollback": Event.rollback,
    "swap": Event.swap,
    "new-key": Event.new_key,
    "new-key-wiped": Event.new_key_wiped,
    "grow": Event.grow,
    "shrink": Event.shrink,
    "halfway": Event.halfway,
    "address": Event.address,
}
