# The driver and common.py define the other names. scripts/check/nix.sh checks them.
# ruff: noqa: F821
#
# examples/patroni.nix keeps its primary through a new token, a new cluster secret, and the loss of any member.
FLEET = [berlin, paris, rome]
DATABASES = [berlin, paris]
SECRET = "/etc/aspen-cluster-secret"
# The test's shell began before the switch that sets PATRONICTL_CONFIG_FILE.
PATRONICTL = "patronictl --config-file /etc/patroni-main-*.yaml"


def admit(client: str) -> None:
    directory = f"/etc/aspen-clients/{client}"
    berlin.succeed(f"aspen --timeout {PATIENCE} client add {client} --prefix /service/ --token --out {directory}")
    token = berlin.succeed(f"cat {directory}/token").strip()
    paris.succeed(f"(umask 077; mkdir -p {directory}; echo {token} >{directory}/token)")


def sql(statement: str) -> str:
    return f'psql --host=/tmp --username=postgres --tuples-only --no-align --command="{statement}"'


def primary_start() -> str:
    return berlin.succeed(sql("select pg_postmaster_start_time()"))


def check_primary() -> None:
    """Checks that both Patronis still use the store, and that berlin's PostgreSQL takes writes and never restarted."""
    for machine, state in [(berlin, "the leader with the lock"), (paris, "following a leader")]:
        cycles = f"journalctl --unit=patroni --output=cat | grep --count '{state}'"
        # The first further cycle may have begun before this check.
        wait(machine, f"test $({cycles}) -ge {int(wait(machine, cycles)) + 2}")
    berlin.succeed(sql("insert into marks values (1)"))
    assert primary_start() == started


with subtest("Patroni starts a primary and a replica, which patronictl lists"):
    start_all()
    for machine in FLEET:
        machine.wait_for_unit("aspen-ready.service")
    admit("patroni")
    for machine, state in [(berlin, "Leader"), (paris, "streaming")]:
        machine.succeed(switch_command("patroni"))
        wait(machine, f"{PATRONICTL} list | grep {state}")
    berlin.succeed(sql("create table marks (mark int)"))
    started = primary_start()

with subtest("the primary outlasts the loss of its local member, and of each other one"):
    for machine in FLEET:
        machine.succeed("systemctl stop aspen")
        check_primary()
        machine.succeed("systemctl start aspen", "systemctl start aspen-ready")

with subtest("a switch gives Patroni a new token, and the old one is revoked"):
    admit("patroni-2")
    berlin.succeed(f"{PATRONICTL} pause --wait")
    for machine in DATABASES:
        machine.succeed(switch_command("renewed"))
    wait(berlin, "aspen get /service/main/leader | grep berlin")
    berlin.succeed(f"{PATRONICTL} resume --wait", "aspen client revoke patroni")
    check_primary()

with subtest("Patroni follows a new cluster secret without a restart"):
    old = berlin.succeed(f"cat {SECRET}").strip()
    new = "another-secret-that-everyone-can-read-too"
    for lines in [f"{old} {new}", f"{new} {old}", new]:
        for machine in FLEET:
            machine.succeed(f"printf '%s\\n' {lines} >{SECRET}", "systemctl reload aspen")
    # Only a new connection checks the certificate.
    for machine in FLEET:
        machine.succeed("systemctl restart aspen", "systemctl start aspen-ready")
    check_primary()

with subtest("the replica takes over when the primary's machine crashes"):
    berlin.crash()
    wait(paris, f"{PATRONICTL} list | grep 'paris.*Leader'")
    wait(paris, sql("insert into marks values (2)"))
