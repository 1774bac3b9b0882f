"""Checks the dashboard, the alerts and the documented metrics against real nodes. run.sh runs it."""

import json
import os
import re
import signal
from pathlib import Path

from etcd_metrics import check_etcd_metrics
from host import Host
from scenario import run
from servers import Cluster, Prometheus, wait_until_none

ROOT = Path(__file__).resolve().parents[3]
MONITORING = ROOT / "nixos/monitoring"

# A name with its matchers that is no function call. Keywords of PromQL look the same.
SELECTOR = re.compile(r"\b[a-z_]\w*\b(?:\{[^}]*\}|(?! *\())")
GROUPING = re.compile(r"\b(?:by|on|without|ignoring|group_left|group_right) ?\(([^)]*)\)")
KEYWORDS = {"and", "or", "unless", "bool", "offset", "group_left", "group_right"}

# A busy test machine may meet the conditions of these alerts for a moment.
DEPEND_ON_MACHINE = re.compile("Slow|Fail|FillsUp|ChangesOften")


def unexported(prometheus, query):
    """The selectors of a query that match no series with the labels by which the query groups."""
    grouped = set(re.findall(r"\w+", " ".join(GROUPING.findall(query))))
    selectors = set(SELECTOR.findall(GROUPING.sub("", query))) - KEYWORDS
    assert selectors, f"no metric was recognized in {query}"
    return [
        f"no series {selector} with the labels {sorted(grouped)}, in {query}"
        for selector in selectors
        if not any(grouped <= labels.keys() for labels in prometheus.labels(selector))
    ]


def dashboard_problems(prometheus, cluster):
    # Latencies exist only while requests arrive.
    cluster.aspen("put greeting hello")
    cluster.aspen("get greeting")
    dashboard = json.loads((MONITORING / "dashboard.json").read_text())
    variable = next(variable for variable in dashboard["templating"]["list"] if variable["name"] == "job")
    metric, label = re.fullmatch(r"label_values\((\w+), (\w+)\)", variable["query"]).groups()
    problems = prometheus.untrue(f'{metric}{{{label}="aspen"}}')
    # A collapsed row holds its panels.
    for panel in (panel for outer in dashboard["panels"] for panel in outer.get("panels", [outer])):
        assert panel["datasource"]["uid"] == "${datasource}", f"{panel['title']} has a fixed data source"
        for target in panel["targets"]:
            query = target["expr"].replace("$job", "aspen").replace("$__rate_interval", "1m")
            legend = set(re.findall(r"{{(\w+)}}", target.get("legendFormat", "")))
            if not any(legend <= labels.keys() for labels in prometheus.labels(query)):
                problems.append(f"{panel['title']}: no data with the labels {sorted(legend)} from {query}")
            problems += unexported(prometheus, query)
    return problems


def rule_problems(prometheus):
    problems = []
    for rule in prometheus.rules():
        problems += unexported(prometheus, rule["query"])
        if rule["health"] != "ok" or (rule["alerts"] and not DEPEND_ON_MACHINE.search(rule["name"])):
            problems.append(rule)
    return problems


def check_documented(prometheus, page):
    guide = (ROOT / "docs/operating/monitoring.md").read_text()
    reference = (ROOT / "docs/reference/metrics.md").read_text()
    alerts = {rule["name"] for rule in prometheus.rules()}
    tested = set(re.findall(r'alertname="(\w+)"', (MONITORING / "alerts.test.yml").read_text()))
    assert alerts == tested, f"alerts.yml and its tests differ in {alerts ^ tested}"
    unadvised = [rule["name"] for rule in prometheus.rules() if not rule["annotations"].get("description")]
    assert not unadvised, f"these alerts have no description that says what to do: {unadvised}"
    listed = set(re.findall(r"`(Aspen[A-Z]\w+)`", guide))
    assert alerts == listed, f"alerts.yml and docs/operating/monitoring.md differ in {alerts ^ listed}"
    copies = set(re.findall(r"# HELP (etcd_\w+) The same as (\S+)", page))
    listed = set(re.findall(r"^\| `(etcd_\w+)` \| `(\S+)` \|$", reference, re.MULTILINE))
    assert copies and copies == listed, f"/metrics and docs/reference/metrics.md differ in {copies ^ listed}"


def check_links():
    links = re.findall(r"(docs/[\w/]+\.md)#([\w-]+)", (MONITORING / "alerts.yml").read_text())
    assert links, "the alerts link to no page"
    for page, anchor in links:
        headings = re.findall(r"^#+ (.+)$", (ROOT / page).read_text(), re.MULTILINE)
        anchors = {re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings}
        assert anchor in anchors, f"an alert links to {page}#{anchor}, which has no such heading"


def check(cluster, prometheus):
    expect = prometheus.expect
    expect("Prometheus scrapes three voters", "count(etcd_server_is_learner == 0) == 3", "sum(aspen_is_serving) == 3")
    cluster.aspen("lease grant 3600")
    wait_until_none("every panel shows data", lambda: dashboard_problems(prometheus, cluster))
    wait_until_none("every alert finds its metrics and is quiet", lambda: rule_problems(prometheus))
    expect(
        "the values describe the cluster",
        "sum(etcd_server_is_leader) == 1",
        "sum(etcd_server_has_leader) == 3",
        "min(etcd_server_leader_changes_seen_total) >= 1",
        "min(etcd_disk_wal_fsync_duration_seconds_count) > 0",
        "count(etcd_server_proposals_applied_total == etcd_server_proposals_committed_total > 0) == 3",
        "count(etcd_debugging_mvcc_keys_total == 1) == 3",
        "min(aspen_store_leases) >= 1",
    )
    check_etcd_metrics(cluster, prometheus)
    for member in cluster.members:
        page = cluster.metrics(member)
        cluster.host.run("promtool check metrics", page)
        check_documented(prometheus, page)
    print("ok  promtool accepts /metrics, and the manual lists the alerts and the names of etcd")

    for member in set(cluster.members) - {cluster.leader()}:
        cluster.stop(member, signal.SIGKILL)
    raised = (f'ALERTS{{alertname="{name}"}}' for name in ("AspenNodeDown", "AspenNoLeader", "AspenNodeNotServing"))
    expect("the alerts notice a lost quorum", "sum(etcd_server_is_leader) == 0", *raised)
    expect("sends to both lost members fail", "count(rate(etcd_network_peer_sent_failures_total[10s]) > 0.01) == 2")


def main():
    check_links()
    cluster = Cluster(Host(os.getpid()))
    check(cluster, Prometheus(cluster, MONITORING / "alerts.yml"))


if __name__ == "__main__":
    run(main)
