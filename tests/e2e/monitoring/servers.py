"""Three nodes with TLS and a token, and a Prometheus that scrapes them as docs/operating/monitoring.md describes."""

import json
import ssl
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

from host import Host, wait_for
from stores import Aspen, write_secret

TIMEOUT_S = 60
PROMETHEUS = "127.0.0.1:9090"
SETTINGS = """
http_token_file = "token"
tls_cert = "cert.pem"
tls_key = "key.pem"
storage_options.scrub_interval_s = 1
"""


def wait_until_none(what, problems):
    """Waits until `problems()` returns an empty list. A server that does not answer yet is a problem too."""

    def has_none() -> bool:
        found = problems()
        assert not found, "\n  ".join(map(str, found))
        return True

    wait_for(f"this to be true: {what}", has_none, TIMEOUT_S, poll_s=0.3, ignoring=(AssertionError, OSError))
    print(f"ok  {what}", flush=True)


class Cluster(Aspen):
    scheme = "https"

    def __init__(self, host: Host):
        self.token = write_secret("token")
        host.run(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=aspen"
            " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -keyout key.pem -out cert.pem"
        )
        self.tls = ssl.create_default_context(cafile="cert.pem")
        super().__init__(host, settings=SETTINGS)

    def _serves(self, member: int) -> bool:
        # Neither this method nor `leader` may use etcd's API, because the test counts its calls.
        return self.request(member, "/readyz") is not None

    def leader(self) -> int:
        return wait_for("a leader", lambda: (self.request(1, "/cluster") or {}).get("leader"))

    def aspen(self, command: str) -> str:
        return self.host.run(f"aspen --addr {self.urls()} --ca-cert cert.pem --token-file token {command}")

    def metrics(self, member: int) -> str:
        headers = {"authorization": f"Bearer {self.token}"}
        request = urllib.request.Request(f"https://{self.address(member)}/metrics", headers=headers)
        with urllib.request.urlopen(request, timeout=TIMEOUT_S, context=self.tls) as answer:
            return answer.read().decode()


class Prometheus:
    def __init__(self, cluster, rules):
        token = Path("prometheus.token")
        token.write_text(cluster.aspen("client add prometheus --read-only --prefix prometheus/ --token"))
        job = {
            "job_name": "aspen",
            "scheme": "https",
            "tls_config": {"ca_file": "cert.pem"},
            "authorization": {"credentials_file": str(token)},
            "static_configs": [{"targets": list(map(cluster.address, cluster.members))}],
        }
        intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        config = Path("prometheus.yml")
        config.write_text(json.dumps({"global": intervals, "rule_files": [str(rules)], "scrape_configs": [job]}))
        cluster.host.start("prometheus", f"prometheus --config.file={config} --web.listen-address={PROMETHEUS}")

    def api(self, path, **parameters):
        url = f"http://{PROMETHEUS}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            with urllib.request.urlopen(url, timeout=TIMEOUT_S) as answer:
                return json.load(answer)["data"]
        except urllib.error.HTTPError as error:
            assert error.code not in (400, 422), f"Prometheus refuses {parameters}: {error.read().decode()}"
            raise

    def labels(self, query):
        """The labels of each series for which the query returns a number."""
        return [series["metric"] for series in self.api("query", query=query)["result"] if series["value"][1] != "NaN"]

    def untrue(self, *conditions: str) -> list[str]:
        return [condition for condition in conditions if not self.labels(condition)]

    def expect(self, what: str, *conditions: str) -> None:
        """Waits until all conditions hold."""
        wait_until_none(what, lambda: self.untrue(*conditions))

    def rules(self):
        return [rule for group in self.api("rules")["groups"] for rule in group["rules"]]
