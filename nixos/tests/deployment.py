# The driver and common.py define the other names. scripts/check/nix.sh checks them.
# ruff: noqa: F821
#
# The guide's one deployment: the machines only boot, and no command admits the program.
FLEET = [berlin, paris, rome]


def as_program(command: str, password_file: str = "/run/agenix/app-password") -> str:
    """Returns a command line that runs `aspen` with the address, the CA and the login of the program's unit."""
    variables = [word for word in unit_property(paris, "app", "Environment").split() if word.startswith("ASPEN_")]
    login = f"env {' '.join(variables)} ASPEN_PASSWORD_FILE={password_file}"
    return f"{login} aspen --json --timeout {PATIENCE} {command} 2>&1"


def wait_for_program(machine: Any) -> None:
    # The unit starts again after each failure, so it becomes inactive only by a success.
    wait(machine, "test $(systemctl show --value --property=ExecMainExitTimestampMonotonic app) -gt 0")
    wait(machine, "test $(systemctl show --value --property=ActiveState app) = inactive")
    assert unit_property(machine, "app", "ExecMainStatus") == "0"


with subtest("the program of each machine writes its prefix"):
    start_all()
    for machine in FLEET:
        wait_for_program(machine)
    assert get(berlin, "/app/greeting") == "hello"
    changes = berlin.succeed(f"aspen --json --timeout {PATIENCE} history /app/greeting").splitlines()
    assert len(changes) >= len(FLEET)
    assert {json.loads(change)["author"]["name"] for change in changes} == {"app"}

with subtest("the program is refused elsewhere"):
    put(berlin, "/other/key", "private")
    before = content(berlin)
    assert "hello" in paris.succeed(as_program("get /app/greeting"))
    for command in ["put /other/key stolen", "put /apple pie", "get /other/key", "del /other/key", "user list"]:
        assert "permission_denied" in paris.fail(as_program(command)), command
    assert content(berlin) == before

with subtest("the program needs its password"):
    paris.succeed("(umask 077; echo wrong >/root/wrong)")
    assert "unauthenticated" in paris.fail(as_program("get /app/greeting", "/root/wrong"))

with subtest("the program goes on while the member on its machine is down"):
    paris.succeed("systemctl stop aspen")
    paris.succeed(as_program("put /app/without paris"))
    assert get(berlin, "/app/without") == "paris"

with subtest("backups still run with authentication on"):
    berlin.succeed("systemctl start aspen-backup", "ls /var/lib/aspen-backup/aspen-*.backup")
