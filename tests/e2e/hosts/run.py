#!/usr/bin/env python3
"""Runs the scenarios of nixos/tests on Debian hosts under systemd-nspawn or QEMU, one after the other.

tests/e2e/hosts/run.sh makes what this needs, and calls it.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from dataclasses import dataclass
from pathlib import Path

import certificates
import guest_check
import homes
import jobs
import procedures
import programs
import replacement
import rotation
import untidy
from driver import Driver, run, subtest
from guest import Guest
from machine import Machine
from machines import NIXOS_TESTS, SCENARIOS, Host
from network import Network, bridge, interface_files

# The exit code for hosts that cannot be run.
CANNOT = 77
UNIT_DIRECTORY = "/etc/systemd/system"
WANTED_BY = {"aspen-backup.timer": "timers.target", "aspen-ready.service": "aspen.service"}
# Scenarios for virtual machines. The first checks the machines themselves.
GUEST_CHECK = "guests"
GUEST_SCENARIOS = (GUEST_CHECK, "cluster", "partition", "crash")
UNTIDY = "untidy"
# Scenarios that run the manual's own commands on the secured cluster.
SECURED = {it.__name__: it for it in (jobs, procedures, replacement, rotation, certificates, programs)}
CONTAINER_SCENARIOS = (*SCENARIOS, UNTIDY, *SECURED)
HOSTS = SCENARIOS | {GUEST_CHECK: guest_check.hosts, UNTIDY: untidy.hosts}
# tests/e2e/sites/run.sh runs this one, so here it runs only by name.
HOMES = "homes"
RECIPES = SECURED | {HOMES: homes}
HOSTS |= {name: scenario.hosts for name, scenario in RECIPES.items()}


@dataclass
class Result:
    scenario: str
    seconds: float
    error: str | None


def place(layer: Path, package: Path, units: Path) -> None:
    """Makes the disk's second layer: what the package installs."""
    for name in ("aspen-node", "aspen"):
        target = layer / "usr/bin" / name
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(package / name, target)
    target = layer / "usr/lib/systemd/system"
    target.mkdir(parents=True)
    for unit in [*units.glob("*.service"), *units.glob("*.timer")]:
        shutil.copy2(unit, target)
    (layer / "usr/libexec").mkdir()
    for source in units.glob("*.sh"):
        script = layer / "usr/libexec" / source.stem
        shutil.copy2(source, script)
        script.chmod(0o755)


def prepare(machine: Driver, host: Host) -> None:
    for path in host.needs:
        assert machine.has_file(path), f"{machine.name} has no {path}"
    links = [(name, vlan) for name, vlan in zip(machine.links, host.vlans, strict=True)]
    files = host.all_files() | interface_files(links, host.number, host.routes)
    for path, text in files.items():
        machine.write_file(path, text, 0o600 if "credstore" in path else 0o755 if "/bin/" in path else 0o644)
    for unit in ("systemd-networkd.service", *host.all_units()):
        target = WANTED_BY.get(unit, "multi-user.target")
        machine.link_file(f"{UNIT_DIRECTORY}/{target}.wants/{unit}", f"/usr/lib/systemd/system/{unit}")


def run_script(scenario: str, machines: dict[str, Driver]) -> None:
    def start_all() -> None:
        for machine in machines.values():
            machine.power_on()
        for machine in machines.values():
            machine.start()

    source = (NIXOS_TESTS / "common.py").read_text() + (NIXOS_TESTS / f"{scenario}.py").read_text()
    code = compile(source, f"nixos/tests/common.py + {scenario}.py", "exec")
    exec(code, machines | {"start_all": start_all, "subtest": subtest})  # noqa: S102


def play(scenario: str, kind: type[Driver], debian: Path, package: Path, scratch: Path, logs: Path) -> Result:
    """Runs one scenario on fresh hosts. They are gone afterwards; their journals stay if it failed."""
    print(f"{scenario}:", flush=True)
    began = time.monotonic()
    hosts = HOSTS[scenario]()
    state = Path(tempfile.mkdtemp(prefix=f"{scenario}-", dir=scratch))
    machines: dict[str, Driver] = {}
    error = None
    with Network({vlan for host in hosts.values() for vlan in host.vlans}) as network:
        try:
            for name, host in hosts.items():
                links = {f"eth{index}": bridge(vlan) for index, vlan in enumerate(host.vlans, kind.FIRST_INTERFACE)}
                machines[name] = kind(name, links, network.name, [package, debian], state / name)
                prepare(machines[name], host)
            if scenario == GUEST_CHECK:
                guest_check.check(machines)
            elif scenario == UNTIDY:
                run_script("cluster", machines)
                untidy.check(machines)
            elif scenario in RECIPES:
                RECIPES[scenario].check(machines)
            else:
                run_script(scenario, machines)
        except Exception as failure:
            error = str(failure) or type(failure).__name__
            traceback.print_exc()
            for name, machine in machines.items():
                journal = logs / f"{scenario}-{name}.log"
                journal.write_text(machine.journal())
                print(f"  the journal of {name}: {journal}", flush=True)
        finally:
            for machine in machines.values():
                machine.crash()
    run("rm", "-rf", "--one-file-system", state)
    return Result(scenario, time.monotonic() - began, error)


def probe(kind: type[Driver], debian: Path, scratch: Path) -> str | None:
    """Why a host cannot be booted here, if it cannot."""
    state = Path(tempfile.mkdtemp(prefix="probe-", dir=scratch))
    try:
        with Network({1}) as network:
            machine = kind("probe", {"eth1": bridge(1)}, network.name, [debian], state / "probe")
            try:
                machine.start()
            finally:
                machine.crash()
    except (AssertionError, OSError, subprocess.CalledProcessError) as failure:
        return str(failure)
    return None


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--debian", type=Path, required=True, help="a Debian system's root directory")
    parser.add_argument("--binaries", type=Path, required=True, help="where aspen-node and aspen are")
    parser.add_argument("--units", type=Path, required=True, help="where the units are")
    parser.add_argument("--scratch", type=Path, required=True, help="where the hosts' disks are kept meanwhile")
    parser.add_argument("--logs", type=Path, required=True, help="where journals go if a scenario fails")
    parser.add_argument("--vm", action="store_true", help="boot virtual machines instead of containers")
    parser.add_argument("--probe", action="store_true", help="boot one host, and run no scenario")
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"of {', '.join(HOSTS)}; all if none")
    arguments = parser.parse_args()
    kind, usual = (Guest, GUEST_SCENARIOS) if arguments.vm else (Machine, CONTAINER_SCENARIOS)
    known = usual if arguments.vm else (*usual, HOMES)
    unknown = [name for name in arguments.scenarios if name not in known]
    if unknown:
        parser.error(f"no scenario is called {', '.join(unknown)}; there are {', '.join(known)}")
    if arguments.probe:
        reason = probe(kind, arguments.debian, arguments.scratch)
        if reason is not None:
            print(f"hosts cannot be run here: {reason.splitlines()[0]}", file=sys.stderr)
        return CANNOT if reason is not None else 0
    arguments.logs.mkdir(parents=True, exist_ok=True)
    results = []
    with tempfile.TemporaryDirectory(prefix="package-", dir=arguments.scratch) as package:
        place(Path(package), arguments.binaries, arguments.units)
        for scenario in arguments.scenarios or usual:
            results.append(play(scenario, kind, arguments.debian, Path(package), arguments.scratch, arguments.logs))
    print(f"\n{'SCENARIO':<12} {'SECONDS':>8}  RESULT")
    for result in results:
        summary = "ok" if result.error is None else "FAIL: " + result.error.splitlines()[0][:100]
        print(f"{result.scenario:<12} {result.seconds:>8.1f}  {summary}")
    return 1 if any(result.error for result in results) else 0


if __name__ == "__main__":
    sys.exit(main())
