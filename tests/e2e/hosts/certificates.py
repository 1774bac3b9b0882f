"""The scenario `certificates`: moves a cluster of 0.1.6's recipe to `auto_tls`, and back to certificate files."""

from pathlib import Path

from driver import Driver, subtest
from machines import Host
from manual import blocks, fill_in
from secured import (
    CLUSTER_NAME,
    DESK,
    MEMBERS,
    SECRETS,
    TLS_GUIDE,
    WAIT_S,
    SecuredCluster,
    await_chain,
    fresh_hosts,
    invocation,
    run_in,
    write,
)
from writers import writing

EARLIER_RECIPE = str(Path(__file__).with_name("recipe-0.1.6.md"))
OWN_CA = "Your own CA or ACME"


def hosts() -> dict[str, Host]:
    return fresh_hosts((*MEMBERS, DESK))


class EarlierCluster(SecuredCluster):
    """A cluster with its own CA, a token file and declared users. The program's file `token` holds its password."""

    def create(self) -> None:
        with subtest("the recipe of 0.1.6 sets up three members"):
            secrets, directories, install, start, finish = blocks(EARLIER_RECIPE, "The recipe of 0.1.6", "sh")
            self.at_desk(secrets + directories)
            for member in self.members:
                self.at_desk(f"scp -r {member.name} root@{member.name}:")
                run_in(member, f"/root/{member.name}", install + fill_in(start, "host=berlin", f"host={member.name}"))
            for member in self.members:
                run_in(member, "/root", finish)
            self.at_desk("mkdir app; cp ca.pem app/; cp aspen.password.app app/token")

    def login(self) -> str:
        # That recipe's certificates have only the members' own names.
        login = fill_in(super().login(), CLUSTER_NAME, ":4600,https://".join(MEMBERS))
        return fill_in(login, "ASPEN_TOKEN_FILE", "ASPEN_USER=app ASPEN_PASSWORD_FILE")


def switch_ca(cluster: SecuredCluster, name: str, ca_file: str, commands: str) -> None:
    """Has the program trust both CAs while each member runs the commands, and afterwards only the new one."""
    token = cluster.members[0].succeed("aspen token")
    cluster.at_desk(f"cp app/ca.pem previous-ca.pem; cat {ca_file} >>app/ca.pem")
    with writing(cluster, name):
        for member in cluster.members:
            run_in(member, "/root", commands.replace("host=berlin", f"host={member.name}"))
    cluster.at_desk(f"cp {ca_file} app/ca.pem")
    cluster.await_members()
    for member in cluster.members:
        assert cluster.status_with(member.name, ca_file, token) == "200"
        assert cluster.status_with(member.name, "previous-ca.pem", token) == "000"
        member.succeed("systemctl start aspen-backup")
    await_chain(cluster.members[0], name)


def use_auto_tls(cluster: SecuredCluster) -> None:
    with subtest("the move to auto_tls fails no write, and keeps the token and the backups"):
        print_ca, switch = blocks(TLS_GUIDE, "Move to auto_tls", "sh")
        write(cluster.desk, f"{SECRETS}/derived-ca.pem", cluster.members[0].succeed(print_ca))
        switch_ca(cluster, "auto", "derived-ca.pem", switch)


def issue_certificates(cluster: SecuredCluster) -> None:
    issue, install, _ = blocks(TLS_GUIDE, OWN_CA, "sh")
    cluster.at_desk(cluster.with_names(issue))
    for member in cluster.members:
        run_in(member, "/root", install)


def use_own_ca(cluster: SecuredCluster) -> None:
    with subtest("the move to an own CA fails no write, and keeps the token and the backups"):
        issue_certificates(cluster)
        switch_ca(cluster, "own", "own-ca.pem", blocks(TLS_GUIDE, OWN_CA, "sh")[2])
        for secret in ("/etc/aspen-tls/node-key.pem", "/etc/credstore/aspen.http-token"):
            cluster.members[0].fail(f"runuser -u nobody -- cat {secret}")
    with subtest("the members serve renewed certificates without a restart"), writing(cluster, "renew"):
        before = [invocation(member) for member in cluster.members]
        issue_certificates(cluster)
        for member in cluster.members:
            served = f"openssl s_client -connect {member.name}:4600 </dev/null | openssl x509"
            member.wait_until_succeeds(f"{served} | cmp - /root/fullchain.pem", WAIT_S)
            member.succeed("systemctl start aspen-backup")
        assert [invocation(member) for member in cluster.members] == before
        await_chain(cluster.members[0], "renewed")


def check(machines: dict[str, Driver]) -> None:
    cluster = EarlierCluster(machines)
    cluster.members[0].succeed("systemctl start aspen-backup-follow")
    use_auto_tls(cluster)
    with subtest("the move back to the old certificates fails no write"):
        switch_ca(cluster, "back", "ca.pem", blocks(TLS_GUIDE, OWN_CA, "sh")[2])
