"""The cluster of docs/operating/secured-cluster.md, set up on fresh hosts by the commands of that page.

The host `desk` is the reader's own computer. The test only copies files between hosts, and fills in names.
"""

import re
import shlex
from pathlib import Path

from driver import Driver, subtest
from machines import DISK_RESERVE_BYTES, FIREWALL, Host
from manual import DOCS, blocks, fill_in
from network import address

RECIPE = "operating/secured-cluster.md"
MEMBERS = ("berlin", "paris", "rome")
DESK = "desk"
# The directory with the secrets, on the desk.
SECRETS = "/root/secrets"
# The limit of every wait, with much to spare for busy machines.
WAIT_S = 180
PACKAGING = DOCS.parent / "scripts/packages"
# By default, etcdctl waits only two seconds for its login.
ETCDCTL_TIMEOUTS = f"export ETCDCTL_DIAL_TIMEOUT={WAIT_S}s ETCDCTL_COMMAND_TIMEOUT={WAIT_S}s\n"
MEMORY_MIB = 512
# With version 1 of control groups, a container cannot apply the recipe's MemoryMax=. A resource limit works everywhere.
DROP_IN = f"""\
[Service]
LimitDATA={MEMORY_MIB}M
Environment=ASPEN_STORAGE_OPTIONS__DISK_RESERVE_BYTES={DISK_RESERVE_BYTES}
"""


class FreshHost(Host):
    """A host that has no settings of Aspen yet."""

    def all_files(self) -> dict[str, str | bytes]:
        return {"/etc/nftables.conf": FIREWALL % self.open_ports} | self.files


def fresh_hosts(names: tuple[str, ...], more_ports: tuple[int, ...] = ()) -> dict[str, Host]:
    """Hosts that know each other's names, and open the ports of the recipe's table and these TCP ports."""
    ports = re.findall(r"^\| (UDP|TCP) (\d+) \|", (DOCS / RECIPE).read_text(), re.MULTILINE)
    ports += [("TCP", port) for port in more_ports]
    rules = "; ".join(f"{protocol.lower()} dport {port} accept" for protocol, port in ports)
    numbers = {name: number for number, name in enumerate(names, 1)}
    files: dict[str, str | bytes] = {
        "/etc/hosts": "127.0.0.1 localhost\n" + "".join(f"{address(1, numbers[name])} {name}\n" for name in names),
        "/etc/apt/apt.conf.d/answer": 'APT::Get::Assume-Yes "true";\n',
        "/etc/systemd/system/aspen.service.d/test.conf": DROP_IN,
    }
    return {
        name: FreshHost(number, {}, starts=False, open_ports=rules, files=files | {"/etc/hostname": f"{name}\n"})
        for name, number in numbers.items()
    }


def run_in(host: Driver, directory: str, commands: str) -> str:
    return host.succeed(f"mkdir -p {directory}; cd {directory}\n{commands}", timeout=WAIT_S)


def write(host: Driver, path: str, text: str) -> None:
    run_in(host, str(Path(path).parent), f"printf %s {shlex.quote(text)} >{path}")


def copy(source: Driver, path: str, target: Driver, directory: str) -> None:
    """Does what `scp -r` would."""
    archive = source.succeed(f"tar -C {Path(path).parent} -cz {Path(path).name} | base64")
    run_in(target, directory, f"base64 -d <<<'{archive}' | tar -xz")


def install_package(host: Driver, commands: str) -> None:
    """Runs commands that install a .deb, after building it with the real settings and maintainer scripts.

    The programs and units are on the host already, and are the same in each version. tests/e2e/upgrade changes them.
    """
    file, version = re.search(r"\./(aspen_([\d.]+)_\w+\.deb)", commands).groups()
    control = f"Package: aspen\nVersion: {version}\nArchitecture: all\nMaintainer: test\nDescription: test\n"
    write(host, "/root/package/DEBIAN/control", control)
    write(host, "/root/package/DEBIAN/conffiles", "/etc/aspen/aspen.toml\n")
    write(host, "/root/package/etc/aspen/aspen.toml", (PACKAGING / "aspen.toml").read_text())
    for script in (PACKAGING / "debian").iterdir():
        write(host, f"/root/package/DEBIAN/{script.name}", script.read_text())
    run_in(host, "/root", f"chmod +x package/DEBIAN/p*; dpkg-deb --build package {file}\n{commands}")


class SecuredCluster:
    def __init__(self, machines: dict[str, Driver]):
        self.machines = machines
        self.desk = machines[DESK]
        self.names = list(MEMBERS)
        for machine in machines.values():
            machine.power_on()
        for machine in machines.values():
            machine.start()
        with subtest("the recipe sets up three members"):
            self.at_desk(blocks(RECIPE, "Make the secrets", "sh")[0])
            self.set_up(self.members)
        with subtest("its checks pass on each member"):
            on_member, probe = blocks(RECIPE, "Check the cluster", "sh")
            for member in self.members:
                member.wait_until_succeeds("aspen doctor", WAIT_S)
                assert "aspen-" in run_in(member, "/root", on_member)
                assert '"ready":true' in self.at_desk(fill_in(probe, "berlin", member.name))
                assert int(member.succeed("systemctl show -P MemoryMax aspen")) == MEMORY_MIB << 20
                member.succeed(f"journalctl -u aspen | grep -F 'with {MEMORY_MIB}.0 MiB of memory'")

    @property
    def members(self) -> list[Driver]:
        return [self.machines[name] for name in self.names]

    def with_names(self, text: str) -> str:
        """Puts the present members in place of the manual's."""
        for example, name in zip(MEMBERS, self.names, strict=True):
            text = text.replace(example, name)
        return text

    def at_desk(self, commands: str) -> str:
        return run_in(self.desk, SECRETS, commands)

    def fill_directories(self) -> None:
        """Makes a directory with a new certificate for each member, on the desk."""
        self.at_desk(self.with_names(blocks(RECIPE, "Make the secrets", "sh")[1]))

    def run_in_copy(self, machine: Driver, commands: str) -> None:
        """Copies the machine's directory to it, runs the commands there, and deletes the copy."""
        copy(self.desk, f"{SECRETS}/{machine.name}", machine, "/root")
        run_in(machine, f"/root/{machine.name}", commands)
        machine.succeed(f"rm -r /root/{machine.name}")

    def set_up(self, machines: list[Driver]) -> None:
        """Follows the recipe with the secrets and the CA that the desk has."""
        self.fill_directories()
        start, finish = blocks(RECIPE, "Start under systemd", "sh")
        for machine in machines:
            self.run_in_copy(machine, blocks(RECIPE, "Install the secrets", "sh")[0])
            install_package(machine, blocks("install.md", "Debian and Ubuntu", "sh")[0])
            run_in(machine, "/root", fill_in(self.with_names(start), "host=berlin", f"host={machine.name}"))
        for machine in machines:
            run_in(machine, "/root", finish)

    def login(self, user: str) -> str:
        """The recipe's variables for the operator `root` or the program `app`."""
        block = dict(zip(("root", "app"), blocks(RECIPE, "Log in", "sh"), strict=True))[user]
        exports = "".join(re.findall(r"^export .*\n", self.with_names(block), re.MULTILINE))
        return exports + ETCDCTL_TIMEOUTS

    def start_at_desk(self, unit: str, commands: str) -> None:
        """Runs commands in the background, as a unit that keeps its result."""
        write(self.desk, f"/root/{unit}.sh", commands)
        self.desk.succeed(
            f"systemd-run --unit {unit} --remain-after-exit --working-directory {SECRETS} --setenv HOME=/root"
            f" bash -euo pipefail /root/{unit}.sh"
        )

    def await_at_desk(self, unit: str, condition: str) -> None:
        """Waits until a shell condition holds, and fails if the unit does."""
        self.desk.wait_until_succeeds(f"cd {SECRETS}; systemctl is-failed {unit} || {{ {condition}; }}", WAIT_S)
        is_failed = self.desk.execute(f"systemctl is-failed {unit}")[0] == 0
        assert not is_failed, f"{unit} has failed:\n{self.desk.succeed(f'journalctl -u {unit} -n 30')}"

    def finish_at_desk(self, unit: str) -> None:
        """Waits until the unit's commands have succeeded."""
        self.await_at_desk(unit, f"test $(systemctl show -P SubState {unit}) = exited")
        self.desk.succeed(f"systemctl stop {unit}")


def invocation(member: Driver) -> str:
    """An ID that changes with each start of the node."""
    return member.succeed("systemctl show -P InvocationID aspen").strip()


def restart(member: Driver) -> None:
    before = invocation(member)
    run_in(member, "/root", blocks("operating/membership.md", "Restart the nodes", "sh")[0])
    assert invocation(member) != before, f"the old node still runs on {member.name}"
