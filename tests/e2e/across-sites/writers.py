"""A light load of writes at several sites, each of a new key, and the check that none is lost."""

import base64
import itertools
import json
import time

from host import wait_for
from scenario import note
from testbed import Site

INTERVAL_MS = 500
TIMEOUT_MS = 10_000


def stored(site: Site, prefix: str) -> dict[str, int]:
    """The keys in the member's own state, with their revisions."""
    key, end = (base64.b64encode(text.encode()).decode() for text in (prefix, f"{prefix}~"))
    reply = site.request("/v3/kv/range", {"key": key, "range_end": end, "keys_only": True, "serializable": True}, 60)
    return {base64.b64decode(kv["key"]).decode(): int(kv["mod_revision"]) for kv in reply.get("kvs", [])}


class Writers:
    runs = itertools.count()

    def __init__(self, sites: list[Site]):
        # An earlier run's key must not stand in for one that is lost.
        self.prefix = f"written{next(self.runs)}-"
        command = f"write --interval-ms {INTERVAL_MS} --timeout-ms {TIMEOUT_MS}"
        self.programs = {site: site.load(self.prefix, command) for site in sites}
        for program in self.programs.values():
            wait_for("a first write", program.lines)

    def verify(self, members: list[Site], pause_max_s: float) -> None:
        """Stops the writes, and checks that each member has all that were acknowledged."""
        stopped_at, acknowledged, pauses = time.time(), {}, []
        for site, program in self.programs.items():
            program.crash()
            writes = [json.loads(line) for line in program.lines()]
            acknowledged |= {write["key"]: write["revision"] for write in writes}
            times = [*(write["at"] for write in writes), stopped_at]
            pauses.append(max(after - before for before, after in itertools.pairwise(times)))
            failed = len(program.log.read_text().splitlines())
            note(f"site {site.number}: {len(writes)} writes, {failed} failed, at most {pauses[-1]:.1f} s apart")
        last = max(acknowledged.values())
        for site in members:
            wait_for(f"revision {last} at site {site.number}", lambda site=site: site.revision() >= last, poll_s=1)
            lost = acknowledged.items() - stored(site, self.prefix).items()
            assert not lost, f"site {site.number} lacks {len(lost)} acknowledged writes, such as {min(lost)}"
        assert max(pauses) <= pause_max_s, f"writes paused for more than {pause_max_s} s"
