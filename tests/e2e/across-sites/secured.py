"""The two clusters that are compared. Their clients use TLS and log in, with the files in the directory `app`."""

import json
import secrets
from pathlib import Path
from typing import Self

from host import wait_for
from members import POLL_S, Members
from routers import GATEWAY
from testbed import Site

CLIENT_URL = "https://127.0.0.1:4600"


def write_private(name: str, text: str) -> None:
    Path(name).touch(mode=0o600)
    Path(name).write_text(text)


class SecuredMembers(Members):
    """The loads log in as `app`, which may use all keys. Other requests carry the administrator's header."""

    def __init__(self, sites: list[Site]):
        super().__init__(sites)
        Path("app").mkdir()
        write_private("admin-header", "")
        for site in sites:
            site.url = CLIENT_URL
            site.curl_flags = "--cacert app/ca.pem --header @admin-header"
            site.load_flags = "--credentials app"


class Aspen(SecuredMembers):
    """The cluster of docs/operating/secured-cluster.md."""

    name = "aspen"

    def __init__(self, sites: list[Site], flags: str):
        super().__init__(sites)
        self.flags = flags
        write_private("secret", secrets.token_urlsafe(32))
        token = sites[0].host.run("aspen token --cluster-secret-file secret")
        write_private("admin-token", token)
        write_private("admin-header", f"authorization: Bearer {token}\n")
        Path("app/ca.pem").write_text(sites[0].host.run("aspen ca --cluster-secret-file secret"))

    def __enter__(self) -> Self:
        super().__enter__()
        leader, _ = self.leadership()
        # `aspen` remembers a cluster by its address, which all clusters here share.
        aspen = f"env -u HOME aspen --addr {CLIENT_URL} --ca-cert app/ca.pem --token-file admin-token"

        def all_vote() -> bool:
            roles = [member["role"] for member in json.loads(leader.host.run(f"{aspen} --json member list"))]
            return roles.count("follower") == len(self.sites) - 1

        wait_for("all members to vote", all_vote, poll_s=POLL_S)
        write_private("app/token", leader.host.run(f"{aspen} client add app --token"))
        return self

    def command(self, site: Site) -> str:
        hosts = ",".join(other.address for other in self.sites)
        return (
            f"aspen-node --data-dir aspen{site.number} --initial-cluster {hosts}"
            f" --cluster-secret-file secret --auto-tls {self.flags}"
        )


class Etcd(SecuredMembers):
    """Its peers use TLS, and BBR if the kernel has it."""

    name = "etcd"

    def __init__(self, sites: list[Site], program: str):
        super().__init__(sites)
        self.program = program
        for site in sites:
            site.host.attempt(f"ip route change default via {GATEWAY} dev uplink onlink congctl bbr")
        sites[0].host.run(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=etcd"
            " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out app/ca.pem"
        )

    def __enter__(self) -> Self:
        super().__enter__()
        leader, _ = self.leadership()

        def auth(path: str, **body: object) -> dict:
            reply = leader.request(f"/v3/auth/{path}", body)
            assert reply, f"etcd has refused /v3/auth/{path}"
            return reply

        password = secrets.token_urlsafe(32)
        auth("role/add", name="app")
        auth("role/grant", name="app", perm={"permType": "READWRITE", "key": "AA==", "range_end": "AA=="})
        for name in ("root", "app"):
            auth("user/add", name=name, password=password)
            auth("user/grant", user=name, role=name)
        auth("enable")
        login = auth("authenticate", name="root", password=password)
        write_private("admin-header", f"authorization: {login['token']}\n")
        write_private("app/token", password)
        return self

    def command(self, site: Site) -> str:
        urls = {other: f"https://{other.address}:2380" for other in self.sites}
        cluster = ",".join(f"etcd{other.number}={url}" for other, url in urls.items())
        return (
            f"{self.program} --name etcd{site.number} --data-dir etcd{site.number} --initial-cluster {cluster}"
            f" --listen-client-urls {CLIENT_URL} --advertise-client-urls {CLIENT_URL}"
            " --cert-file app/ca.pem --key-file key.pem"
            f" --listen-peer-urls {urls[site]} --initial-advertise-peer-urls {urls[site]} --peer-auto-tls"
        )

    def uses_bbr(self) -> bool:
        return all("bbr:" in site.host.run("ss --tcp --info sport 2380") for site in self.sites)
