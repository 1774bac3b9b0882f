"""The commands that run during the faults, and what they must achieve. All use the default timings."""

import json
import re
import time
from contextlib import contextmanager
from pathlib import Path

from host import wait_for
from scenario import note

# A job logs its beginning and its end. It ends when the test writes a line to a named pipe.
JOB = "echo begins $0 >>jobs; read -r line <$0.pipe; echo ends $0 >>jobs"
# A client that stays with a bad member never finishes, because the fault lasts until the checks have passed.
SERVED_TIMEOUT_S = 45


class Clients:
    def __init__(self, store):
        self.store, self.host = store, store.host
        # A wiped member does not know this token.
        added = self.host.run(f"aspen --addr {store.urls()} --json client add jobs --token")
        Path("token").touch(0o600)
        Path("token").write_text(json.loads(added)["token"])
        self.host.run("mkfifo holder.pipe standby.pipe")
        # The revision and the value of each acknowledged write.
        self.written = []
        self.watches = [self.start_watch(f"watch{member}", member) for member in store.members]
        self.permanent = self.host.start("permanent", f"{self.aspen(1)} lock permanent -- sleep infinity")

    def addresses(self, first):
        members = sorted(self.store.members, key=lambda member: member != first)
        return ",".join(map(self.store.address, members))

    def aspen(self, first):
        return f"aspen --token-file token --addr {self.addresses(first)}"

    def start_watch(self, name, first):
        return self.host.start(name, f"{self.aspen(first)} --json watch key --from 1")

    def write(self, first):
        value = str(len(self.written))
        reply = json.loads(self.host.run(f"{self.aspen(first)} --json put key {value}"))
        self.written.append((reply["revision"], value))

    def queue(self, first):
        return re.findall(r"job/\w+", self.host.run(f"{self.aspen(first)} range --prefix job/ --keys-only"))

    def assert_watches_complete(self):
        for watch in self.watches:
            wait_for(
                f"{watch.name} to have all changes",
                lambda watch=watch: watch.assert_running() or len(watch.lines()) >= len(self.written),
                SERVED_TIMEOUT_S,
            )
            lines = map(json.loads, watch.lines())
            seen = [(line["revision"], change["put"]["value"]) for line in lines for change in line["changes"]]
            assert seen == self.written, f"{watch.name} has {seen}, but the writes were {self.written}"

    @contextmanager
    def attached_to(self, member):
        """Starts a holder, a standby and a watch that use this member. Yields the check to run during its fault."""
        jobs = Path("jobs")
        jobs.write_text("")
        holder = self.host.start("holder", f"{self.aspen(member)} lock job -- sh -c '{JOB}' holder")
        wait_for("the holder's job", jobs.read_text)
        standby = self.host.start("standby", f"{self.aspen(member)} lock job -- sh -c '{JOB}' standby")
        wait_for("the standby to queue", lambda: len(self.queue(member)) == 2)
        self.watches.append(self.start_watch("attached", member))
        self.write(member)
        self.assert_watches_complete()

        def assert_served():
            began, other = time.monotonic(), member % 3 + 1
            self.write(member)
            assert self.host.run(f"{self.aspen(member)} get key") == self.written[-1][1]
            self.assert_watches_complete()
            note(f"a write, a read and all watches were done after {time.monotonic() - began:.1f} s")
            self.host.run(f"aspen --addr {self.addresses(member)} status")
            assert "jobs" in self.host.run(f"aspen --addr {self.addresses(member)} audit --limit 10000")
            self.await_renewals(other, holder)
            self.finish(holder)
            wait_for("the standby to take the free lock", lambda: "standby" in jobs.read_text(), SERVED_TIMEOUT_S)

        yield assert_served
        self.finish(standby)
        assert jobs.read_text() == "begins holder\nends holder\nbegins standby\nends standby\n", jobs.read_text()
        self.permanent.assert_running()
        self.watches.pop().crash()

    def await_renewals(self, healthy, holder):
        """Waits until the time that is left has risen for each lease in the queue."""
        left_s = {int(key.split("/")[1], 16): float("inf") for key in self.queue(healthy)}

        def are_all_renewed():
            holder.assert_running()
            for lease, before_s in list(left_s.items()):
                left_s[lease] = (self.store.request(healthy, f"/leases/{lease}") or {}).get("left_s", before_s)
                if left_s[lease] > before_s:
                    del left_s[lease]
            return not left_s

        wait_for("the holder and the standby to renew their leases", are_all_renewed, SERVED_TIMEOUT_S, poll_s=0.25)

    def finish(self, lock):
        lock.assert_running()
        self.host.run(f"sh -c 'echo >{lock.name}.pipe'")
        assert lock.wait(SERVED_TIMEOUT_S) == 0, f"the job of {lock.name} was stopped: {lock.log.read_text()}"
