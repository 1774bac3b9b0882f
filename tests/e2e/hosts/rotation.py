"""The scenario `rotation`: changes the secrets of the secured cluster, by the manual's own commands."""

from certificates import use_own_ca
from driver import Driver, subtest
from interruptions import paste
from machines import Host
from manual import blocks, fill_in
from secured import (
    DESK,
    MEMBERS,
    RECIPE,
    SECRETS,
    SPARE,
    WAIT_S,
    SecuredCluster,
    await_chain,
    fresh_hosts,
    restart,
    write,
)
from writers import await_more, retrying, writing

GUIDE = "operating/secrets.md"
CREDENTIALS = """\
[Service]
LoadCredential=aspen.password.ann
LoadCredential=aspen.password.bob:/root/bob
LoadCredentialEncrypted=aspen.password.eve:/root/eve
"""
SECRETS_DIFFER = "different cluster secrets"
RANDOM = "head -c 32 /dev/urandom | base64"
# The command that writes the secrets gets no input, and all other commands run as usual.
DROPPED_INPUT = 'ssh() { [[ $* != *umask* ]] || exec </dev/null; command ssh "$@"; }\n'
ENCRYPT = f"{RANDOM} | systemd-creds encrypt --with-key=host --name=aspen.password.eve - /root/eve"


def hosts() -> dict[str, Host]:
    return fresh_hosts((*MEMBERS, SPARE, DESK))


class MistakenCluster(SecuredCluster):
    """The secured cluster of an operator who has made mistakes first, and then repeats the recipe."""

    def set_up(self) -> None:
        make_secret, install_secret, start = blocks(RECIPE, "Set up the members", "sh")
        [settings] = blocks(RECIPE, "Set up the members", "toml")
        with subtest("one machine runs as a single node, and all start with a typo in the list"):
            self.members[0].succeed(blocks("install.md", "Debian and Ubuntu", "sh")[-1])
            self.at_desk(make_secret + install_secret)
            write(self.desk, f"{SECRETS}/aspen.toml", fill_in(settings, '"paris"', '"parsi"'))
            self.at_desk(start.partition("done\n")[0] + "done)")
        with subtest("the first step replaces no secret, neither here nor from another directory"):
            secret = self.at_desk("cat cluster-secret")
            self.desk.fail(make_secret)
            # A terminal goes on after a failed command.
            self.desk.fail("set +e\n" + fill_in(make_secret, "/home", "/other") + install_secret)
            assert self.at_desk("cat cluster-secret") == secret
            for member in self.members:
                assert member.succeed("cat /etc/credstore/aspen.cluster-secret") == secret
        write(self.desk, f"{SECRETS}/aspen.toml", settings)
        self.at_desk(start)
        for member in self.members:
            member.wait_until_succeeds("ls /var/lib/private/aspen-member/aspen/members/*", WAIT_S)


def reloads(member: Driver, source: str) -> bool:
    """Whether a reload succeeds. If it fails, the journal must name the changed file and the way out."""
    since = member.succeed("date +@%s.%6N").strip()
    if member.execute("systemctl reload aspen")[0] == 0:
        return True
    advice = f"{source} has changed.*systemctl restart aspen"
    member.wait_until_succeeds(f"journalctl -u aspen --since {since} | grep '{advice}'", WAIT_S)
    return False


def check_reloads(cluster: SecuredCluster) -> None:
    member = cluster.members[1]
    in_store = "umask 077; cd /etc/credstore; "
    with subtest("the check of a reload names each kind of changed credential, and no other"):
        write(member, "/etc/systemd/system/aspen.service.d/credentials.conf", CREDENTIALS)
        member.succeed(f"{in_store}{RANDOM} | tee aspen.password.ann >/root/bob", ENCRYPT, "systemctl daemon-reload")
        restart(member)
        member.succeed("tar -cPf /root/secrets.tar /etc/credstore /root/bob /root/eve")
        take_back = "rm -r /etc/credstore; tar -xPf /root/secrets.tar"
        for source in ("aspen.cluster-secret", "aspen.http-token", "aspen.password.ann", "/root/bob", "/root/eve"):
            member.succeed(ENCRYPT if source == "/root/eve" else f"{in_store}{RANDOM} >{source}")
            # Debian 12's systemd would apply these changes in a reload, so the check runs by itself.
            [line] = member.fail("/usr/libexec/aspen-check-credentials aspen.service 2>&1").splitlines()
            assert f"{source} has changed" in line, line
            member.succeed(take_back, "systemctl reload aspen")
    with subtest("a reload after a new secret, or a new or deleted token, takes effect or says to restart"):
        member.succeed(f"umask 077; {RANDOM} >/root/new")
        derived = member.succeed("aspen token --cluster-secret-file /root/new")
        token = member.succeed("cat /root/new")
        for source, change, credential, status in (
            ("aspen.cluster-secret", "cat /root/new >>", derived, "200"),
            ("aspen.cluster-secret", "sed -i 2d", derived, "401"),
            ("aspen.http-token", "cp /root/new", token, "200"),
            ("aspen.http-token", "rm", token, "401"),
        ):
            member.succeed(f"{in_store}{change} {source}")
            if not reloads(member, source):
                restart(member)
            assert cluster.status_with(member.name, "app/ca.pem", credential) == status, f"after {change} {source}"


def note_secrets(cluster: SecuredCluster) -> str:
    """Keeps the program's files in the directory `old`, and returns the node's token."""
    cluster.at_desk("rm -rf old; cp -r app old")
    return cluster.members[0].succeed("aspen token")


def assert_replaced(cluster: SecuredCluster, members: list[Driver], old_token: str) -> None:
    token = members[0].succeed("aspen token")
    assert cluster.at_desk("aspen ca --cluster-secret-file cluster-secret") == cluster.at_desk("cat app/ca.pem")
    for member in members:
        assert cluster.status_with(member.name, "app/ca.pem", token) == "200"
        assert cluster.status_with(member.name, "app/ca.pem", old_token) == "401"
        assert cluster.status_with(member.name, "old/ca.pem", token) == "000"
        member.succeed("systemctl start aspen-backup")


def installed_secrets(members: list[Driver]) -> list[list[str]]:
    return [member.succeed("cat /etc/credstore/aspen.cluster-secret").split() for member in members]


def fail_in_terminal(cluster: SecuredCluster, commands: str) -> None:
    """Expects a failure of the last command, in a shell that goes on after failed commands."""
    cluster.desk.fail(f"cd {SECRETS}; set +e +o pipefail\n{commands}")


def stop_at_second_member(cluster: SecuredCluster, step: str) -> None:
    """Runs a step while a member does not answer. Only the member before it may change, and no secret on the desk."""
    rest, on_desk = cluster.members[1:], "sha256sum *-secret"
    before = installed_secrets(rest), cluster.at_desk(on_desk)
    rest[0].succeed("systemctl stop ssh")
    fail_in_terminal(cluster, step)
    rest[0].succeed("systemctl start ssh")
    assert (installed_secrets(rest), cluster.at_desk(on_desk)) == before


def change_secret(cluster: SecuredCluster) -> None:
    make, add, swap, drop = blocks(GUIDE, "Change the secret", "sh")
    old_token = note_secrets(cluster)
    # A password manager returns a secret without its line end.
    cluster.at_desk(f"{make}truncate --size -1 cluster-secret new-secret")
    old, new = (cluster.at_desk(f"cat {file}") for file in ("cluster-secret", "new-secret"))

    def take(step: str, secrets: list[str]) -> None:
        stop_at_second_member(cluster, step)
        cluster.await_members()
        fail_in_terminal(cluster, make)
        cluster.at_desk(step)
        cluster.await_members()
        assert installed_secrets(cluster.members) == [secrets] * len(MEMBERS)

    with subtest("no step installs another cluster's secret, nor the new one alone before it was added"):
        other = fill_in(SECRETS, "/home", "/other")
        cluster.at_desk(f"mkdir -p {other}; cd {other}; {RANDOM} >cluster-secret; {RANDOM} >new-secret")
        for step in (drop, *(fill_in(step, "/home", "/other") for step in (add, swap, drop))):
            fail_in_terminal(cluster, step)
            assert installed_secrets(cluster.members) == [[old]] * len(MEMBERS)
    with subtest("a connection that drops before the secrets arrive keeps the member's file"):
        fail_in_terminal(cluster, DROPPED_INPUT + add)
        assert installed_secrets(cluster.members) == [[old]] * len(MEMBERS)
    with subtest("adding a second secret fails no write, though it stops and is repeated"), writing(cluster, "add"):
        take(add, [old, new])
    cluster.at_desk("cp ca.pem app/")
    with subtest("nor does putting it first, or dropping the old one"), writing(cluster, "swap"):
        take(swap, [new, old])
        take(drop, [new])
    with subtest("after the change, a repeated step replaces no secret"):
        for step in (add, swap, drop):
            fail_in_terminal(cluster, step)
        assert installed_secrets(cluster.members) == [[new]] * len(MEMBERS)
        assert cluster.at_desk("cat cluster-secret") == new
    cluster.at_desk("cp ca.pem app/")
    with subtest("the old token and CA are useless, and the backups go on"):
        assert_replaced(cluster, cluster.members, old_token)
        await_chain(cluster.members[0], "changed")


def survive_theft(cluster: SecuredCluster) -> None:
    make, install, remove, doctor, survey, rotate = blocks(GUIDE, "After a theft", "sh")
    *kept, stolen = cluster.members
    old_token = note_secrets(cluster)
    # The thief may also have the secret of an unfinished change.
    known = cluster.at_desk(blocks(GUIDE, "Change the secret", "sh")[0] + "cat cluster-secret new-secret").split()
    with subtest("the steps after a theft lose no write, while the stolen machine runs"), retrying(cluster, "theft"):
        await_more(cluster, "theft", "written")
        cluster.publish([member.name for member in kept])
        # The thief may also have the secret of an abandoned attempt at these steps.
        known += cluster.at_desk(make + "cat fresh-secret").split()
        stop_at_second_member(cluster, install)
        fresh = cluster.at_desk(make + "cat fresh-secret").strip()
        cluster.at_desk(install)
        cluster.desk.wait_until_succeeds(f"({doctor.strip()} || true) | grep '{SECRETS_DIFFER}'", WAIT_S)
        cluster.at_desk(remove + survey)
        report = cluster.desk.execute(doctor)[1]
        assert kept[0].name in report and SECRETS_DIFFER not in report, report
        paste(cluster.desk, rotate)
    with subtest("only the fresh secret is left, also if the step is repeated"):
        fail_in_terminal(cluster, install)
        assert fresh not in known and cluster.at_desk("cat *-secret").split() == [fresh]
        assert installed_secrets(kept) == [[fresh]] * len(kept)
    with subtest("its secrets are useless, and it cannot join again with a new key"):
        assert_replaced(cluster, kept, old_token)
        assert cluster.status_with(kept[0].name, "app/ca.pem", "$(cat old/token)") == "401"
        assert "permission denied" in cluster.at_desk(cluster.login() + "! etcdctl put /other value 2>&1")
        assert cluster.status_with(stolen.name, "app/ca.pem", old_token) == "000"
        stolen.succeed("systemctl stop aspen", "rm -r /var/lib/private/aspen/*", "systemctl start aspen")
        stolen.wait_until_succeeds("systemctl show -P StatusText aspen | grep secret", WAIT_S)
        assert stolen.name not in kept[0].succeed("aspen member list")
    with subtest("a new machine takes its place"), writing(cluster, "replace"):
        cluster.replace_last()
        await_chain(kept[0], "replaced")
    stolen.crash()


def check(machines: dict[str, Driver]) -> None:
    cluster = MistakenCluster(machines)
    cluster.members[0].succeed("systemctl start aspen-backup-follow")
    check_reloads(cluster)
    change_secret(cluster)
    survive_theft(cluster)
    use_own_ca(cluster)
