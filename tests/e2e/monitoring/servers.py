"""Three nodes with TLS and a token, and a Prometheus that scrapes them as docs/operating/monitoring.md describes."""

import json
import os
import secrets
import socket
import ssl
import subprocess
import urllib.error
import urllib.parse
import urllib.request

from host import wait_for
from stores import start_joined

TIMEOUT_S = 60


def wait_until_none(what, problems):
    """Waits until `problems()` returns an empty list. A server that does not answer yet is a problem too."""

    def has_none() -> bool:
        found = problems()
        assert not found, "\n  ".join(map(str, found))
        return True

    wait_for(f"this to be true: {what}", has_none, TIMEOUT_S, poll_s=0.3, ignoring=(AssertionError, OSError))
    print(f"ok  {what}", flush=True)


def run(*command, **options):
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE, timeout=TIMEOUT_S, **options).stdout


def start(stack, log, *command):
    """Starts a server, which ends with the ExitStack."""
    with log.open("w") as output:
        process = stack.enter_context(subprocess.Popen(command, stdout=output, stderr=output))
    stack.callback(process.kill)
    return process


class Cluster:
    def __init__(self, stack, home):
        self.home = home
        self.cert, self.key, self.token = home / "cert.pem", home / "key.pem", home / "token"
        self.token.touch(mode=0o600)
        self.token.write_text(secrets.token_hex(32))
        (home / "node.toml").write_text("storage_options.scrub_interval_s = 1\n")
        run(
            *"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=aspen".split(),
            *("-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"),
            *("-keyout", self.key, "-out", self.cert),
            stderr=subprocess.STDOUT,
        )
        flags = ["--config", home / "node.toml", "--http-token-file", self.token]
        flags += ["--tls-cert", self.cert, "--tls-key", self.key]
        self.client_flags = ["--ca-cert", self.cert, "--token-file", self.token]
        self.nodes = {node.address: node for node in start_joined(stack, home, [flags] * 3, self.client_flags)}

    def aspen(self, *words):
        addresses = ",".join(f"https://{address}" for address in self.nodes)
        flags = ("--addr", addresses, *self.client_flags)
        return run("aspen", *flags, *words, env={**os.environ, "XDG_STATE_HOME": str(self.home)})

    def get(self, address, path):
        headers = {"authorization": f"Bearer {self.token.read_text()}"}
        request = urllib.request.Request(f"https://{address}{path}", headers=headers)
        context = ssl.create_default_context(cafile=self.cert)
        with urllib.request.urlopen(request, timeout=TIMEOUT_S, context=context) as answer:
            return answer.read().decode()


class Prometheus:
    def __init__(self, stack, home, cluster, rules):
        token = home / "prometheus.token"
        token.write_text(cluster.aspen(*"client add prometheus --read-only --prefix prometheus/ --token".split()))
        job = {
            "job_name": "aspen",
            "scheme": "https",
            "tls_config": {"ca_file": str(cluster.cert)},
            "authorization": {"credentials_file": str(token)},
            "static_configs": [{"targets": list(cluster.nodes)}],
        }
        intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        config = home / "prometheus.yml"
        config.write_text(json.dumps({"global": intervals, "rule_files": [str(rules)], "scrape_configs": [job]}))
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.address = f"127.0.0.1:{free.getsockname()[1]}"
        flags = f"--config.file={config}", f"--storage.tsdb.path={home}/tsdb", f"--web.listen-address={self.address}"
        start(stack, home / "prometheus.log", "prometheus", *flags)

    def api(self, path, **parameters):
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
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
