# The driver and common.py define the other names. scripts/check/nix.sh checks them.
# ruff: noqa: F821
#
# examples/monitoring.nix: the Prometheus on one machine notices the death of another machine's member.
FLEET = [berlin, paris, rome]
TARGETS = {f"{machine.name}.example.com:2381" for machine in FLEET}
DEAD = "rome.example.com:2381"
# AspenNodeDown fires after five minutes.
PATIENCE += 5 * 60


def query(expression: str) -> str:
    return f"curl --silent --fail http://127.0.0.1:9090/api/v1/query --data-urlencode 'query={expression}'"


def instances(expression: str) -> set[str]:
    return {row["metric"]["instance"] for row in json.loads(berlin.succeed(query(expression)))["data"]["result"]}


def wait_for_row(expression: str) -> None:
    wait(berlin, f"{query(expression)} | grep '\"value\"'")


with subtest("Prometheus scrapes all members, without a secret"):
    start_all()
    wait_for_row(f"count(aspen_is_serving == 1) == {len(FLEET)}")
    assert instances('up{job="aspen"}') == TARGETS
    # A member that booted late may have raised the alert.
    wait_for_row('absent(ALERTS{alertname="AspenNodeDown"})')
    berlin.fail("test -e /run/credentials/prometheus.service/aspen-token")

with subtest("a member that stops raises an alert, which names it alone"):
    rome.succeed("systemctl stop aspen")
    firing = 'ALERTS{alertname="AspenNodeDown", alertstate="firing"}'
    wait_for_row(firing)
    assert instances(firing) == {DEAD}

with subtest("the alert ends when the member returns"):
    rome.succeed("systemctl start aspen")
    wait_for_row(f"absent({firing})")
