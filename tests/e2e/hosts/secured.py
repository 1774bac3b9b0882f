"""The cluster of docs/operating/secured-cluster.md, set up on fresh hosts by the commands of that page.

The host `desk` is the reader's own computer. It reaches the members by SSH. The test only fills in names.
"""

import json
import re
import shlex
from pathlib import Path

from driver import Driver, subtest
from machines import FIREWALL, Host
from manual import DOCS, blocks, fill_in
from network import address
from stores import DISK_RESERVE_BYTES

RECIPE = "operating/secured-cluster.md"
TLS_GUIDE = "tls.md"
MEMBERS = ("berlin", "paris", "rome")
SPARE = "oslo"
DESK = "desk"
CLUSTER_NAME = "aspen.example.com"
MEMBERSHIP = "operating/membership.md"
SSH_PORT = 22
# The directory with the secrets, on the desk. Both recipes begin by entering it.
SECRETS = "/root/clusters/home"
# The limit of every wait, with much to spare for busy machines.
WAIT_S = 180
PACKAGING = DOCS.parent / "scripts/packages"
# By default, etcdctl waits only two seconds for its login.
ETCDCTL_TIMEOUTS = f"export ETCDCTL_DIAL_TIMEOUT={WAIT_S}s ETCDCTL_COMMAND_TIMEOUT={WAIT_S}s\n"
# The exit code of curl for a certificate that it cannot verify.
CURL_UNTRUSTED = 60
MEMORY_MIB = 512
# With version 1 of control groups, a container cannot apply MemoryMax=. A resource limit works everywhere.
DROP_IN = f"""\
[Service]
LimitDATA={MEMORY_MIB}M
Environment=ASPEN_STORAGE_OPTIONS__DISK_RESERVE_BYTES={DISK_RESERVE_BYTES}
"""


class FreshHost(Host):
    """A host that has no settings of Aspen yet."""

    def all_files(self) -> dict[str, str | bytes]:
        return {"/etc/nftables.conf": FIREWALL % self.open_ports} | self.files


def open_ports(page: str, more_ports: tuple[int, ...] = ()) -> str:
    """The firewall's rules for the ports of a recipe's table, for SSH, and for these TCP ports."""
    ports = re.findall(r"^\| (UDP|TCP) (\d+) \|", (DOCS / page).read_text(), re.MULTILINE)
    ports += [("TCP", port) for port in (SSH_PORT, *more_ports)]
    return "; ".join(f"{protocol.lower()} dport {port} accept" for protocol, port in ports)


def fresh_files(name: str, etc_hosts: str) -> dict[str, str | bytes]:
    return {
        "/etc/hostname": f"{name}\n",
        "/etc/hosts": etc_hosts,
        "/etc/host.conf": "multi on\n",
        # The default key exchange takes much CPU time.
        "/etc/ssh/ssh_config.d/test.conf": "StrictHostKeyChecking accept-new\nKexAlgorithms curve25519-sha256\n",
        "/etc/apt/apt.conf.d/answer": 'APT::Get::Assume-Yes "true";\n',
        "/etc/systemd/system/aspen.service.d/test.conf": DROP_IN,
    }


def fresh_hosts(names: tuple[str, ...], more_ports: tuple[int, ...] = ()) -> dict[str, Host]:
    """Hosts that know each other's names, and open the ports of the recipe's table and these TCP ports."""
    numbers = {name: number for number, name in enumerate(names, 1)}
    etc_hosts = "127.0.0.1 localhost\n" + "".join(f"{address(1, numbers[name])} {name}\n" for name in names)
    rules = open_ports(RECIPE, more_ports)
    return {
        name: FreshHost(number, {}, starts=False, open_ports=rules, files=fresh_files(name, etc_hosts))
        for name, number in numbers.items()
    }


def renamed(text: str, names: dict[str, str]) -> str:
    return re.sub("|".join(names), lambda found: names[found[0]], text)


def run_in(host: Driver, directory: str, commands: str) -> str:
    return host.succeed(f"mkdir -p {directory}; cd {directory}\n{commands}", timeout=WAIT_S)


def write(host: Driver, path: str, text: str) -> None:
    run_in(host, str(Path(path).parent), f"printf %s {shlex.quote(text)} >{path}")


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


def boot(machines: dict[str, Driver]) -> None:
    """Starts the hosts, lets the desk log in to the others, and installs Aspen there."""
    for machine in machines.values():
        machine.power_on()
    for machine in machines.values():
        machine.start()
    key = run_in(machines[DESK], "/root/.ssh", "ssh-keygen -q -t ed25519 -N '' -f id_ed25519; cat id_ed25519.pub")
    for name, machine in machines.items():
        if name != DESK:
            write(machine, "/root/.ssh/authorized_keys", key)
            machine.succeed("systemctl enable --now ssh")
            install_package(machine, blocks("install.md", "Debian and Ubuntu", "sh")[0])


class SecuredCluster:
    """It is no `stores.Cluster`, because the manual's commands and the packaged units that start it are under test."""

    def __init__(self, machines: dict[str, Driver]):
        self.machines = machines
        self.desk = machines[DESK]
        self.names = list(MEMBERS)
        boot(machines)
        self.publish(self.names)
        self.create()

    def publish(self, names: list[str]) -> None:
        """Gives the cluster's name the addresses of these machines, on each host that runs."""
        for machine in self.machines.values():
            if machine.process is not None:
                text = (machine.root / "etc/hosts").read_text()
                known = [line for line in text.splitlines() if CLUSTER_NAME not in line]
                added = [f"{line.split()[0]} {CLUSTER_NAME}" for line in known if line.split()[1] in names]
                machine.replace_file("/etc/hosts", "\n".join([*known, *added, ""]))

    def create(self) -> None:
        with subtest("the recipe sets up three members, and admits a program"):
            self.set_up()
            self.admit_program()
        with subtest("its checks pass on each member"):
            [checks] = blocks(RECIPE, "Production checklist", "sh")
            for member in self.members:
                doctor, backup, probe = fill_in(checks, "berlin", member.name).splitlines()
                self.desk.wait_until_succeeds(doctor, WAIT_S)
                printed = self.at_desk(backup) + self.desk.wait_until_succeeds(probe, WAIT_S)
                assert ".backup" in printed and '"ready":true' in printed, printed
                member.succeed(f"journalctl -u aspen | grep -F 'with {MEMORY_MIB}.0 MiB of memory'")

    @property
    def members(self) -> list[Driver]:
        return [self.machines[name] for name in self.names]

    def with_names(self, text: str) -> str:
        """Puts the present members in place of the manual's."""
        return renamed(text, dict(zip(MEMBERS, self.names, strict=True)))

    def at_desk(self, commands: str) -> str:
        return run_in(self.desk, SECRETS, commands)

    def follow(self, block: str) -> None:
        """Runs one step of a replacement."""
        self.at_desk(block)

    def set_up(self) -> None:
        make_secret, install_secret, start = blocks(RECIPE, "Set up the members", "sh")
        self.at_desk(make_secret + install_secret)
        write(self.desk, f"{SECRETS}/aspen.toml", blocks(RECIPE, "Set up the members", "toml")[0])
        self.at_desk(start)

    def admit_program(self) -> None:
        self.at_desk(blocks(RECIPE, "Admit a program", "sh")[0])

    def replace(self, section: str, old: str, new: str) -> list[str]:
        """Follows the first four steps of a replacement. Returns the section's further blocks, with these names."""
        kept = [name for name in self.names if name != old]
        names = dict(zip((*MEMBERS, SPARE), (*kept, old, new), strict=True))
        install, reload, start, list_members, *rest = (renamed(it, names) for it in blocks(MEMBERSHIP, section, "sh"))
        self.publish(kept)
        self.at_desk(f"""sed -i 's/"{old}"/"{new}"/' aspen.toml""")
        for step in (install, reload, start):
            self.follow(step)
        self.desk.wait_until_succeeds(f"listed=$({list_members.strip()}); [[ $listed != *{old}* ]]", WAIT_S)
        self.names = [*kept, new]
        self.publish(self.names)
        self.await_members()
        return rest

    def replace_last(self) -> None:
        """Puts the spare machine in the place of the last member, which is dead."""
        self.replace("Replace a dead node", self.names[-1], SPARE)

    def await_members(self) -> None:
        """Waits until the members are exactly the cluster's machines, and all vote."""
        for member in self.members:
            member.wait_until_succeeds("aspen doctor", WAIT_S)
        first, command = self.members[0], "aspen --json member list"
        first.wait_until_succeeds(f"test $({command} | grep -o node_id | wc -l) = {len(MEMBERS)}", WAIT_S)
        listed = json.loads(first.succeed(command))
        assert sorted(entry["name"] for entry in listed if entry["role"] != "learner") == sorted(self.names), listed

    def login(self) -> str:
        """The variables with which etcdctl and `aspen` on the desk act as the program `app`."""
        block = self.with_names(blocks(RECIPE, "Admit a program", "sh")[1])
        for_etcdctl = "".join(re.findall(r"^export .*\n", block, re.MULTILINE))
        for_aspen = "export ASPEN_ADDR=$ETCDCTL_ENDPOINTS ASPEN_CA_CERT=$ETCDCTL_CACERT ASPEN_TOKEN_FILE=app/token\n"
        return for_etcdctl + for_aspen + ETCDCTL_TIMEOUTS

    def status_with(self, name: str, ca_file: str, token: str) -> str:
        """The HTTP status with which a member answers a token from the desk, or 000 if its certificate is refused."""
        curl = f"curl -s --http1.1 -o /dev/null -w '%{{http_code}}' --cacert {ca_file} --oauth2-bearer {token.strip()}"
        return self.at_desk(f"{curl} https://{name}:4600/metrics || test $? = {CURL_UNTRUSTED}")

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
    run_in(member, "/root", blocks(MEMBERSHIP, "Restart the nodes", "sh")[0])
    assert invocation(member) != before, f"the old node still runs on {member.name}"


def content(member: Driver) -> str:
    """All keys with their values."""
    return member.succeed("aspen export --prefix ''")


def await_chain(member: Driver, value: str, directory: str = "/var/lib/aspen-backup/") -> None:
    """Writes a value, and waits until the continuous backup has it."""
    member.succeed(f"aspen put /app/chained {value}")
    member.wait_until_succeeds(f"test $(aspen get /app/chained --backup {directory}) = {value}", WAIT_S)
