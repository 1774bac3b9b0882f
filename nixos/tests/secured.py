# The driver and common.py define the other names. scripts/check/nix.sh checks them.
# ruff: noqa: F821
#
# The reference deployment, examples/secured.nix: one secret forms the cluster, and secures its client port.
FLEET = [berlin, paris, rome]
CA = "/var/lib/aspen-ca/ca.pem"
NOBODY = "setpriv --reuid=nobody env --unset=HOME"


def read_status(member: str, key: str, token: str) -> str:
    """Returns the HTTP status that an unprivileged program on paris gets for a read from the member."""
    body = json.dumps({"get": {"key": key}})
    header = f"--oauth2-bearer {token}" if token else ""
    # A member has no leader for a moment after another has crashed, which --retry outlasts.
    return paris.succeed(
        f"{NOBODY} curl --silent --show-error --retry 8 --write-out '\\n%{{http_code}}' --cacert {CA} "
        f"{header} --json '{body}' https://{member}.example.com:4600/read"
    ).split()[-1]


with subtest("the machines form one cluster, which root uses without flags"):
    start_all()
    for machine in FLEET:
        machine.wait_for_unit("aspen-ready.service")
    first_voters = voters(berlin)
    assert len(first_voters) == 3
    put(berlin, "/app/greeting", "hello")
    assert get(rome, "/app/greeting") == "hello"

with subtest("one command admits a program, and every machine has its CA"):
    berlin.succeed(f"aspen --timeout {PATIENCE} client add app --prefix /app/ --token --out /root/app")
    token = berlin.succeed("cat /root/app/token").strip()
    ca = berlin.succeed("cat /root/app/ca.pem")
    for machine in FLEET:
        assert machine.succeed(f"cat {CA}") == ca
        assert read_status(machine.name, "/app/greeting", token) == "200"

with subtest("a program needs TLS and its token, and gets only its own keys"):
    assert read_status("paris", "/app/greeting", "") == "401"
    assert read_status("paris", "/other", token) == "403"
    paris.fail("curl --silent --fail http://127.0.0.1:4600/readyz")
    paris.fail(f"{NOBODY} aspen token")

with subtest("a backup needs no settings"):
    berlin.succeed("systemctl start aspen-backup", "ls /var/lib/aspen-backup/aspen-*.backup")

with subtest("a machine that lost its data replaces its old member"):
    rome.succeed("systemctl stop aspen", f"test -s {CA}", "rm -r /var/lib/private/aspen /var/lib/aspen-ca")
    rome.succeed("systemctl start --no-block aspen")
    wait(rome, "systemctl is-active aspen-ready")
    wait(berlin, "test $(aspen --json member list | grep -o '\"node_id\"' | wc -l) = 3")
    assert len(set(voters(berlin)) - set(first_voters)) == 1
    assert rome.succeed(f"cat {CA}") == ca

with subtest("the program's files work on the new member, whose vote keeps the cluster going"):
    berlin.crash()
    put(rome, "/app/without", "berlin")
    assert read_status("rome", "/app/without", token) == "200"
