"""Keeps Patroni's leader lock with Patroni's own client of the JSON gateway, but without PostgreSQL.

Its arguments are the file with Patroni's settings, and the URL of the member to begin at. For each round of Patroni's
loop it prints a line that records.py describes, with the number in the key `config` as its revision.
"""

import inspect
import json
import logging
import sys
import time
from pathlib import Path

import yaml
from patroni.dcs import get_dcs


def renew(dcs, lease):
    """Returns the number that Patroni's watch has last seen. Patroni would demote its primary after any error."""
    cluster = dcs.get_cluster()
    assert cluster.leader and cluster.leader.name == "primary", "Patroni does not see its own lock"
    takes_cluster = "cluster" in inspect.signature(dcs.update_leader).parameters
    assert dcs.update_leader(cluster, None) if takes_cluster else dcs.update_leader(None), "the lock was not renewed"
    assert dcs._lease == lease, "Patroni has taken its lease for lost"
    return cluster.config.data["number"] if cluster.config else 0


def main():
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    settings = yaml.safe_load(Path(sys.argv[1]).read_text())
    dcs = get_dcs(settings)
    dcs._client.set_base_uri(sys.argv[2])
    assert dcs.attempt_to_acquire_leader(), "Patroni does not get a free lock"
    lease = dcs._lease
    while not dcs.get_cluster().leader:
        time.sleep(settings["loop_wait"])
    while True:
        line = {"actor": "primary", "call": "loop", "began": time.monotonic()}
        try:
            line["revision"] = renew(dcs, lease)
        except Exception as error:
            line["error"], lease = repr(error), dcs._lease
        print(json.dumps(line | {"ended": time.monotonic(), "key": dcs._client._base_uri}), flush=True)
        time.sleep(settings["loop_wait"])


main()
