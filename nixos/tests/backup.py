DIRECTORY = "/var/lib/aspen-backup"

start_all()
wait_until_serving(source, fresh, node)
for number in range(10):
    put(source, f"key/{number}", number)

with subtest("the timer makes backups"):
    source.succeed("systemctl is-active aspen-backup.timer")
    source.succeed(f"rm -f {DIRECTORY}/*")
    wait(source, f"ls {DIRECTORY}/aspen-*.backup")

with subtest("no more are kept than shall be"):
    first = source.succeed(f"ls {DIRECTORY} | head -n 1").strip()
    wait(source, f"! test -e {DIRECTORY}/{first}")
    source.succeed("systemctl stop aspen-backup.timer")
    wait(source, "systemctl show --value --property=ActiveState aspen-backup.service | grep -x inactive")
    assert len(source.succeed(f"ls {DIRECTORY}").split()) == 2

with subtest("each of them is whole, and nobody else can read it"):
    source.succeed(f"for file in {DIRECTORY}/*.backup; do aspen backup --check $file || exit 1; done")
    source.succeed(f"test \"$(stat --format=%a {DIRECTORY})\" = 700")
    source.succeed(f"test -z \"$(find {DIRECTORY} -type f -perm /077)\"")

with subtest("a fresh machine has all of it after a restore"):
    expected = json.loads(content(source))
    latest = source.succeed(f"ls {DIRECTORY} | tail -n 1").strip()
    copied = source.succeed(f"base64 --wrap=0 {DIRECTORY}/{latest}")
    fresh.succeed(f"echo {copied} | base64 --decode > /tmp/restored.backup")
    fresh.succeed("aspen --timeout 60 restore /tmp/restored.backup")
    for number in range(10):
        assert get(fresh, f"key/{number}") == str(number)
    restored = json.loads(content(fresh))
    assert [(kv["key"], kv["value"]) for kv in restored] == [(kv["key"], kv["value"]) for kv in expected]

with subtest("the restored cluster takes writes"):
    put(fresh, "after", "restore")
    assert get(fresh, "after") == "restore"

with subtest("the service refuses another cluster, and its advice helps"):
    known = f"{DIRECTORY}/.state/aspen/clusters/127.0.0.1:4600"
    source.succeed(f"test -s {known}", f"cat /proc/sys/kernel/random/uuid > {known}")
    source.fail("systemctl start aspen-backup.service")
    wait(source, f"journalctl --unit aspen-backup | grep --fixed-strings 'delete {DIRECTORY}/.state'")
    source.succeed(f"rm -r {DIRECTORY}/.state", "systemctl start aspen-backup.service")

with subtest("an invalid setting is explained in the service's terms"):
    override = "/run/systemd/system/aspen-backup.service.d"
    source.succeed(f"mkdir -p {override}", f"printf '[Service]\\nEnvironment=BACKUP_KEEP=0\\n' > {override}/zero.conf")
    source.succeed("systemctl daemon-reload")
    source.fail("systemctl start aspen-backup.service")
    wait(source, "journalctl --unit aspen-backup | grep 'takes no flags.*BACKUP_KEEP'")

with subtest("a chain has the last write before its service stops"):
    wait(node, "journalctl --unit aspen-backup-follow | grep 'started.*chain-'")
    put(node, "followed", "yes")
    node.succeed("systemctl stop aspen-backup-follow.service")
    assert unit_property(node, "aspen-backup-follow", "Result") == "success"
    node.succeed(f"test -z \"$(find {DIRECTORY} -type f -perm /077)\"")
    put(node, "followed", "no")
    node.succeed(f"aspen --timeout 60 restore {DIRECTORY}/ --replace")
    assert get(node, "followed") == "yes"
