# The driver and common.py define the other names. scripts/check/nix.sh checks them.
# ruff: noqa: F821
sites = {"paris": paris, "home": home, "berlin": berlin}


def wait_for_direct_path():
    for machine, peer_id in [(paris, 3), (home, 2)]:
        wait(machine, f"aspen --timeout 10 status | grep -E '^ *{peer_id} .*direct'")


start_all()

with subtest("a public machine and two behind NAT form one cluster"):
    wait_until_serving(berlin, paris, home)
    assert voters(berlin) == [1, 2, 3]

# berlin comes last, so that the other two have had to find each other again after their restarts.
for name, lost in sites.items():
    others = [machine for machine in sites.values() if machine is not lost]

    with subtest(f"the other two write and read without {name}"):
        wait_for_direct_path()
        lost.crash()
        for number, (writer, reader) in enumerate([others, others[::-1]]):
            put(writer, f"without/{name}", number)
            assert get(reader, f"without/{name}") == str(number)

    with subtest(f"{name} returns and catches up"):
        lost.start()
        wait_until_serving(lost)
        wait_until_applied(lost, f"without/{name}", "1")

with subtest("all three have every write"):
    assert content(berlin) == content(paris) == content(home)
    assert len(json.loads(content(berlin))) == len(sites)
