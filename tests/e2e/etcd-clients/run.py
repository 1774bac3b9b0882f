"""Runs the test suites of etcd clients against Aspen, all at once, and prints how many cases of each passed.

tests/e2e/etcd-clients/run.sh installs the suites and calls this. Each suite gets three nodes of its own, because it deletes
all keys and users and switches authentication on and off.
"""

import argparse
import asyncio
import contextlib
import os
import re
import shlex
import shutil
import signal
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from stores import start_joined

# More than twice what these take on two busy cores.
CLUSTER_TIMEOUT_S = 30
CASE_TIMEOUT_S = 90
SUITE_TIMEOUT_S = 300

PYTEST = f"{shlex.quote(sys.executable)} -m pytest -p no:cacheprovider --verbose --tb=native --timeout={CASE_TIMEOUT_S}"


@dataclass
class Suite:
    command: str
    # Tells the command which node to test: {host}, {port}, and {others}, the process ids of the other two nodes.
    environment: dict
    # The node to test. Node 1 leads at first, the others follow.
    node: int
    # How many cases pass.
    passing: int
    # The cases that fail on Aspen, with the reasons. They are run as well, to notice when they pass.
    failing: dict = field(default_factory=dict)
    # Commands of etcdctl that are run before.
    preparation: tuple = ()
    # Where the command is run, in the directory of the suites.
    directory: str = "."


SUITES = {
    # Rust, gRPC. Cases that the crate itself ignores are run as well.
    "etcd-client": Suite(
        "cargo test --locked --no-fail-fast --test client --test namespace -- --include-ignored",
        {"ETCD_ENDPOINT": "{host}:{port}"},
        node=1,
        passing=25,
        failing={
            "test_auth_refresh_token": "it needs tokens that live at most 4 seconds; those of Aspen live a day",
            "test_auth_refresh_token_once_for_concurrent_calls": "it needs such tokens as well",
            "test_cluster": "it adds a member by its address; nodes join Aspen with tickets",
            "test_move_leader": "with several members it expects a header in the reply; etcd does not send one either",
        },
        preparation=("user add root:rootpwd", "role add root", "user grant-role root root"),
        directory="etcd-client",
    ),
    # Python, gRPC, with etcdctl as a second client.
    "aetcd": Suite(
        f"{PYTEST} --override-ini=addopts= --with-cluster tests/integration",
        {"TEST_ETCD_HTTP_URL": "http://{host}:{port}", "OTHER_MEMBERS": "{others}"},
        node=2,
        passing=59,
        failing={
            "test_create_alarm_all_members": "it sets an alarm; only Aspen itself does, for members with full disks",
            "test_create_alarm_specific_member": "it sets an alarm",
            "test_disarm_alarm": "it sets an alarm",
            "test_list_alarms": "it sets an alarm",
        },
        directory="aetcd",
    ),
    # Python, JSON.
    "etcd3gw": Suite(
        f"{PYTEST} --pyargs etcd3gw.tests.test_etcd3gw",
        {"TOOZ_TEST_HTTP_URL": "http://{host}:{port}", "TOOZ_TEST_ETCD_PORT": "{port}"},
        node=3,
        passing=23,
    ),
    # Python, JSON: locks, groups and elections of OpenStack. The classes File… and IPC… test other stores.
    "tooz": Suite(
        f"{PYTEST} -k 'not File and not IPC' --pyargs tooz.tests.test_coordination tooz.tests.test_partitioner",
        {"TOOZ_TEST_URL": "etcd3+http://{host}:{port}"},
        node=2,
        passing=70,
    ),
}

# What cargo and pytest print about a case.
PASSED = re.compile(r"^(?:test (\S+) \.\.\. ok$|\S+?::(\S+) PASSED )", re.MULTILINE)
FAILED = re.compile(r"^(?:test (\S+) \.\.\. FAILED$|\S+?::(\S+) (?:FAILED|ERROR) )", re.MULTILINE)


class Failure(Exception):
    """Why a suite could not be run to its end."""


@contextlib.asynccontextmanager
async def at_most(limit_s, what):
    try:
        async with asyncio.timeout(limit_s):
            yield
    except TimeoutError:
        raise Failure(f"{what} took more than {limit_s} s") from None


@contextlib.asynccontextmanager
async def running(log, *command, **options):
    """A process that writes to a log. The kernel kills it if this program is killed."""
    with open(log, "ab") as output:
        process = await asyncio.create_subprocess_exec(
            "setpriv", "--pdeathsig", "KILL", *command, **options,
            stdin=asyncio.subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True,
        )
    try:
        yield process
    finally:
        # Its group contains the processes that it started.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


async def output_of(*command):
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    output, _ = await process.communicate()
    if process.returncode != 0:
        raise Failure(f"{shlex.join(map(str, command))} ended with exit code {process.returncode}")
    return output.decode()


async def run(suite, log, suites):
    """Runs a suite on a cluster of its own, whose files are beside the suite's log."""
    with contextlib.ExitStack() as stack:
        async with at_most(CLUSTER_TIMEOUT_S, "the start of a cluster"):
            # aetcd expects the names that it gives etcd's members.
            flags = [["--log-format", "text", "--name", f"node-{number}"] for number in (1, 2, 3)]
            processes = await asyncio.to_thread(start_joined, stack, log.parent, flags)
        address = processes[suite.node - 1].address
        host, port = address.split(":")
        others = " ".join(str(process.pid) for process in processes if process is not processes[suite.node - 1])
        named = {name: value.format(host=host, port=port, others=others) for name, value in suite.environment.items()}
        for command in suite.preparation:
            await output_of("etcdctl", "--endpoints", address, "--command-timeout", "60s", *command.split())
        command = running(log, *shlex.split(suite.command), cwd=suites / suite.directory, env=os.environ | named)
        async with command as process, at_most(SUITE_TIMEOUT_S, "the suite"):
            await process.wait()


def differences(suite, passed, failed):
    """What differs from the expected outcome."""
    yield from (f"{case} failed" for case in sorted(failed - suite.failing.keys()))
    for case in sorted(suite.failing.keys() - failed):
        yield f"{case} passed: take it off the list of failing cases" if case in passed else f"{case} was not run"
    if len(passed) < suite.passing:
        yield f"{len(passed)} cases passed instead of {suite.passing}"


async def check(name, suites, work):
    """Runs a suite and prints its line of the table. Returns its name, what it printed, and what is wrong."""
    suite, log, began = SUITES[name], work / name / "suite.log", time.monotonic()
    log.parent.mkdir()
    log.touch()
    wrong = []
    try:
        await run(suite, log, suites)
    except (AssertionError, Failure, OSError) as error:
        wrong.append(str(error))
    output = log.read_text(errors="replace")
    passed, failed = ({"".join(names) for names in outcome.findall(output)} for outcome in (PASSED, FAILED))
    # The clean-up of a case can fail after the case has passed.
    passed -= failed
    wrong += differences(suite, passed, failed)
    print(f"{name:12} {len(passed) + len(failed):5} {len(passed):7} {time.monotonic() - began:8.0f}", flush=True)
    return name, output, wrong


async def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--suites", type=Path, required=True)
    parser.add_argument("names", nargs="*", metavar="SUITE", help=", ".join(SUITES))
    arguments = parser.parse_args()
    names = arguments.names or list(SUITES)
    if unknown := set(names) - SUITES.keys():
        parser.error(f"no suite is called {', '.join(unknown)}. Suites: {', '.join(SUITES)}")

    # Cancelled tasks stop their processes.
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    work = Path(tempfile.mkdtemp(prefix="aspen-clients-"))
    failures = []
    try:
        print("suite        cases  passed  seconds", flush=True)
        checks = [check(name, arguments.suites, work) for name in names]
        failures = [(name, output, wrong) for name, output, wrong in await asyncio.gather(*checks) if wrong]
    finally:
        if not failures:
            shutil.rmtree(work)
    for name, output, _ in failures:
        print(f"\nThe output of {name}:\n{output}")
    for name, _, wrong in failures:
        print(*(f"FAIL  {name}: {what}" for what in wrong), sep="\n")
    if failures:
        sys.exit(f"The logs of suites and nodes are kept in {work}")


try:
    asyncio.run(main())
except (asyncio.CancelledError, KeyboardInterrupt):
    sys.exit("interrupted")
