# The driver and common.py define the other names. scripts/check/nix.sh checks them.
# ruff: noqa: F821
#
# examples/secured.nix is deployed to one machine at a time, and later gets a new secret under a running program.
FLEET = [berlin, paris, rome]
SECRET = "/etc/aspen-cluster-secret"
CA = "/var/lib/aspen-ca/ca.pem"
OLD = "for-tests-alone-as-everyone-can-read-it"
NEW = "another-secret-that-everyone-can-read-too"
# The program runs on berlin and writes through rome, so that its CA and its server change at different moments.
PROGRAM = f"ASPEN_ADDR=https://rome.example.com:4600 ASPEN_CA_CERT={CA} ASPEN_TOKEN_FILE=/root/app/token"


def deploy(*secrets: str) -> None:
    for machine in FLEET:
        machine.succeed(f"printf '%s\\n' {' '.join(secrets)} >{SECRET}")
        switch_without_restart(machine, "running")
        machine.succeed(f"aspen ca --cluster-secret-file {SECRET} | cmp - {CA}")
        check_continuous_backups(machine)


with subtest("each machine's first switch succeeds before the next machine has a node"):
    start_all()
    for machine in FLEET:
        machine.wait_for_unit("multi-user.target")
        machine.succeed(switch_command("secured"), f"test -s {CA}")
    wait_until_serving(*FLEET)
    for machine in FLEET:
        machine.succeed(switch_command("running"))

with subtest("three rounds of switches change the secret, restart no node, and fail no write"):
    berlin.succeed("aspen client add app --prefix load/ --token --out /root/app")
    berlin.succeed("(umask 077; aspen token >/root/old-token)", "aspen --token-file /root/old-token status")
    start_load(berlin, "rotation", PROGRAM)
    deploy(OLD, NEW)
    deploy(NEW, OLD)
    deploy(NEW)
    stop_load(berlin)

with subtest("the old CA and the old token of the nodes no longer work"):
    assert "certificate" in berlin.fail(f"{PROGRAM} ASPEN_CA_CERT=/root/app/ca.pem aspen get load/rotation/1 2>&1")
    berlin.succeed("aspen --token-file /root/old-token get load/rotation/1 && exit 1; test $? = 4")

with subtest("a switch that changes nothing leaves the backups running"):
    run = unit_property(paris, "aspen-backup-follow", "InvocationID")
    switch_without_restart(paris, "running")
    check_continuous_backups(paris)
    assert unit_property(paris, "aspen-backup-follow", "InvocationID") == run

with subtest("a refused secret leaves the CA as it is"):
    ca = paris.succeed(f"cat {CA}")
    paris.succeed(f"echo short >{SECRET}")
    paris.fail(switch_command("running"))
    assert paris.succeed(f"cat {CA}") == ca

with subtest("a reload without a switch also updates the CA and the backups"):
    paris.succeed(f"printf '%s\\n' {NEW} {OLD} >{SECRET}", "systemctl reload aspen")
    assert paris.succeed(f"cat {CA}").count("BEGIN CERTIFICATE") == 2
    wait(paris, f"cmp {SECRET} /run/credentials/aspen-backup-follow.service/cluster-secret")
