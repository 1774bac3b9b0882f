# The driver and common.py define the other names. scripts/check/nix.sh checks them.
# ruff: noqa: F821
#
# Secret files are missing at a boot, a switch and a reload.
SECRETS = "/var/lib/secrets"
LOGIN = "curl --silent --fail http://127.0.0.1:4600/v3/auth/authenticate --data '{}'".format(
    json.dumps({"name": "app", "password": "app-password"})
)


def missing(option: str, file: str) -> str:
    return f"services.aspen.{option} is {SECRETS}/{file}, which is missing"


def wait_for_message(message: str) -> None:
    wait(node, f"journalctl --unit=aspen --output=cat | grep --fixed-strings '{message}'")


def start_new_cluster() -> None:
    node.succeed("systemctl stop aspen", "rm -rf /var/lib/private/aspen ~/.local/state/aspen", switch_command())
    put(node, "key", "kept")


with subtest("a node without its key names the option and the path, and a switch fails"):
    start_all()
    wait_for_message(missing("secretKeyFile", "key"))
    node.wait_for_unit("aspen-switch.target")
    assert missing("secretKeyFile", "key") in node.fail(f"{switch_command()} 2>&1")

with subtest("it starts by itself once the key is there"):
    node.succeed(f"mkdir -m 700 {SECRETS}", f"aspen-node keygen --out {SECRETS}/key")
    wait(node, "systemctl is-active aspen && systemctl is-system-running")
    put(node, "key", "kept")
    pid = unit_property(node, "aspen", "MainPID")

with subtest("a switch to a missing token fails, names it, and leaves the node running"):
    assert missing("httpTokenFile", "token") in node.fail(f"{switch_command('token')} 2>&1")
    assert unit_property(node, "aspen", "MainPID") == pid
    assert get(node, "key") == "kept"

with subtest("the same switch succeeds with the token"):
    node.succeed(f"umask 077; echo for-tests-alone-as-everyone-can-read-it >{SECRETS}/token", switch_command("token"))
    node.succeed(f"aspen --token-file {SECRETS}/token --timeout {PATIENCE} get key")

with subtest("root's commands find the token by themselves"):
    node.succeed("aspen status")
    assert get(node, "key") == "kept"

with subtest("continuous backups follow each new token, and no switch fails"):
    node.succeed(switch_command("chains"))
    for _ in range(5):
        node.succeed(f"head -c 32 /dev/urandom | base64 >{SECRETS}/token")
        switch_without_restart(node, "chains")
        check_continuous_backups(node)
    node.succeed(switch_command("token"))

with subtest("a reload without the token fails, and does not open the port"):
    node.succeed(f"rm {SECRETS}/token")
    node.fail("systemctl reload aspen")
    wait_for_message(missing("httpTokenFile", "token"))
    wait_for_message("cannot reload the configuration")
    node.succeed("setpriv --reuid=nobody env --unset=HOME aspen get key && exit 1; test $? = 4")

with subtest("a missing password is named, and stops neither a switch nor a restart"):
    node.succeed(switch_command("users"), "systemctl restart aspen")
    wait_for_message(missing("users.app.passwordFile", "app"))
    wait_until_serving(node)
    node.fail(LOGIN)

with subtest("the next switch creates the user once its password is there"):
    node.succeed(f"umask 077; echo app-password >{SECRETS}/app")
    switch_without_restart(node, "users")
    wait(node, LOGIN)

with subtest("a member starts and reloads with an empty ticket, and without the secrets of another backend"):
    start_new_cluster()
    node.succeed(f"umask 077; : >{SECRETS}/ticket", switch_command("ticket"))
    node.succeed("systemctl restart aspen", "systemctl reload aspen")
    wait_for_message(missing("joinTicketFile", "ticket"))
    assert get(node, "key") == "kept"

with subtest("a new node waits for its ticket, and then joins"):
    wait(joiner, f"journalctl --unit=aspen --output=cat | grep '{missing('joinTicketFile', 'ticket')}'")
    joiner.fail("systemctl is-active aspen")
    ticket = node.succeed("aspen ticket new").split()[0]
    joiner.succeed(f"umask 077; mkdir {SECRETS}; echo {ticket} >{SECRETS}/ticket")
    wait_until_applied(joiner, "key", "kept")

with subtest("a switch reloads a member in memory, which could not start again"):
    joiner.succeed(f": >{SECRETS}/ticket")
    switch_without_restart(joiner)
    wait(joiner, "journalctl --unit=aspen --output=cat | grep 'reloaded the configuration'")
    joiner.succeed("systemctl stop aspen")

with subtest("another cluster's ticket passes a reload, but fails each switch"):
    start_new_cluster()
    node.succeed(switch_command("ticket"), f"echo {ticket} >{SECRETS}/ticket")
    run = unit_property(node, "aspen", "InvocationID")
    for _ in range(2):
        assert "would not start again" in node.fail(f"{switch_command('ticket')} 2>&1")
    wait(node, f"journalctl _SYSTEMD_INVOCATION_ID={run} | grep 'reloaded the configuration'")
    node.succeed("systemctl reload aspen", "systemctl is-failed aspen-switch")
    node.succeed(f": >{SECRETS}/ticket", "systemctl reload aspen", "systemctl is-system-running")
    switch_without_restart(node, "ticket")

with subtest("a switch waits for readiness if only the content of a secret restarts the node"):
    node.succeed(switch_command("ready"), "systemctl is-active aspen-ready")
    override = "/run/systemd/system/aspen-ready.service.d/failing.conf"
    lines = '[Service]\nExecStart=\nExecStart=/bin/sh -c "sleep 5; exit 1"'
    node.succeed(f"mkdir -p $(dirname {override})")
    # multi-user.target waits for readiness too, but is not active until a boot has ended.
    for action in ["start", "stop"]:
        node.succeed("systemctl restart aspen-ready", f"systemctl {action} multi-user.target")
        node.succeed(f"echo '{lines}' >{override}", f"echo >>{SECRETS}/key")
        assert "aspen-ready.service" in node.fail(f"{switch_command('ready')} 2>&1")
        node.succeed(f"rm {override}", "systemctl daemon-reload")
