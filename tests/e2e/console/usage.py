"""The pages of load and of space."""


def load_of_another_member_is_shown(person, node, other, *_):
    with other.cli("watch", "watch", "--prefix", "queue/mail/"):
        person.open(node.url, "#load")
        person.see_match("By client .* node token .* By prefix .* queue/mail/ .* By connection")
        person.photograph("load")
        person.click("queue/mail/")
        person.see_no("no key")
        person.see_match(r"By connection .* 127.0.0.1 \d+ \d+ node token queue/mail/ .* 1$", "main")


def space_leads_to_the_largest_key(person, node, *_):
    for key in "files/logs/today", "files/logs/today", "files/readme":
        node.put(key, "x" * (2048 - len(key)))
    person.open(node.url, "#space")
    person.fill("Prefix", "files/")
    person.click("Show")
    person.see("files/logs/ 1 2 KiB 1 2 KiB keys at this level 1 2 KiB 0 0 B Total 2 4 KiB 1 2 KiB")
    person.photograph("space")
    person.click("files/logs/")
    person.see("Total 1 2 KiB 1 2 KiB")
    for key in "files/logs/today", "files/readme":
        node.call("/write", {"delete": {"key": key}})
    person.click("Measure again")
    person.see("files/logs/today deleted 3 4 KiB")
