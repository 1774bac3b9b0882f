"""The scenario `crowd` of tests/e2e/fleet/run.sh."""

import os
import ssl
import sys

from host import Host, Program, wait_for
from scenario import note, phase, run
from stores import Aspen, Etcd, Store

LEASE_S = 5
# These renewals take over ten seconds, in which followers fit their election timeout to a quiet leader's heartbeats.
RENEWALS_BEFORE_COUNT = 8
# These take longer than the lease, so they show that the crowd has not cost it.
RENEWALS_AFTER_COUNT = 4


class TlsAspen(Aspen):
    """Each member has one thread for Raft and its clients, as on a small machine."""

    scheme = "https"
    mixes_threads = False

    def command(self, member: int) -> str:
        return f"{super().command(member)} --threads=1 --tls-cert cert.pem --tls-key key.pem"


class TlsEtcd(Etcd):
    scheme = "https"

    def command(self, member: int) -> str:
        address = self.address(member)
        command = super().command(member).replace(f"http://{address}", f"https://{address}")
        return f"{command} --cert-file cert.pem --key-file key.pem"


def issue_certificates(host: Host) -> None:
    new = "openssl req -x509 -newkey rsa:2048 -noenc"
    host.run(f"{new} -subj /CN=ca -keyout ca-key.pem -out ca.pem -addext keyUsage=keyCertSign")
    host.run(
        f"{new} -subj /CN=node -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca-key.pem"
        " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    )


def highest_term(store: Store) -> int:
    def term(member: int) -> int:
        status = wait_for(f"member {member}'s status", lambda: store.request(member, "/v3/maintenance/status", {}))
        return int(status["raftTerm"])

    return max(map(term, store.members))


def prints(program: Program, count: int) -> bool:
    """Waits until the program has printed that many lines in all. Returns False if it exits instead."""
    wait_for(f"{count} lines of {program.name}", lambda: len(program.lines()) >= count or program.poll() is not None)
    return program.poll() is None


def play() -> None:
    host = Host(os.getpid())
    program, clients, store_name = sys.argv[1:]
    with phase(f"three members of {store_name} serve TLS with RSA certificates"):
        issue_certificates(host)
        Store.tls = ssl.create_default_context(cafile="ca.pem")
        store = TlsEtcd(host) if store_name == "etcd" else TlsAspen(host)
    with phase(f"a client keeps a lease of {LEASE_S} s at the leader"):
        leader = store.leader()
        # No limit on unauthenticated connections thins out a crowd from loopback, just as if it had many addresses.
        command = f"{program} -endpoints https://{store.address(leader)} -cacert ca.pem -source 127.0.0.1"
        holder = host.start("holder", f"{command} -lease {LEASE_S}")
        assert prints(holder, RENEWALS_BEFORE_COUNT), "the lease was lost before the crowd came"
        before = highest_term(store)
        assert store.leader() == leader, "the leader changed before the crowd came"
    with phase(f"{clients} clients connect to the leader at once: all are served, and the term and the lease stay"):
        crowd = host.start("crowd", f"{command} -clients {clients}")
        is_served = prints(crowd, 1)
        is_kept = prints(holder, len(holder.lines()) + RENEWALS_AFTER_COUNT)
        after = highest_term(store)
        note(crowd.lines()[0] if is_served else "a client was not served")
        note(f"the term was {before} and is {after}; the lease was {'kept' if is_kept else 'lost'}")
        note(f"a member took at most {store.peak_memory_mb()} MB")
        assert is_served, "a client was not served"
        assert after == before, "the crowd has caused an election"
        assert is_kept, "the crowd has cost the lease"


run(play)
