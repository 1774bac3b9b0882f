"""The page of the cluster, while it is healthy and while its members die."""

import re

from selenium.webdriver.common.keys import Keys

from host import wait_for


def members_connections_and_activity_are_shown(person, node, other, _):
    person.open(node.url)
    person.see("Healthy")
    person.see_match(r"(?i)Last backup\s*(None|.+ ago)\s*Chain restorable up to", ".figures")
    person.see("Node 2 (paris.example.com)")
    person.see_match(r"Node \d leader Lag \d+ Disk .+ Version \d", ".member.leader text")
    person.see_match(r"direct · [\d.,]+ ms", ".link-label")
    person.see_match(r"relayed · [\d.,]+ ms", ".link-label")

    def plots_show_load_of_other_node():
        other.put("load", "1")
        other.get("load")
        figures = person.text(".readout strong").split()
        return len(figures) == 5 and all(re.search("[1-9]", figure) for figure in figures)

    with other.cli("watch", "watch", "load"):
        wait_for("puts, gets, latencies and watchers", plots_show_load_of_other_node)
        person.photograph("cluster")
    person.tab_to("Puts")
    person.press(Keys.ARROW_LEFT)
    person.see_match(r"Puts \d+:\d+:\d+", "figcaption")

    sample = lambda at, puts, ms: dict(at_ms=at, puts_per_s=puts, put_ms=ms, gets_per_s=0, get_ms=None, watchers=0)
    script = "return import('/console/activity.js').then(({combine}) => combine(arguments[0]))"
    combined = person.driver.execute_script(script, [[sample(2, 30, 1), sample(4, 9, 9)], [sample(2, 10, 5)]])
    assert combined == [sample(2, 40, 2)], combined
    with_slow_clock = person.driver.execute_script(script, [[sample(900_000, 30, 1)], [sample(2_000, 10, 5)]])
    assert with_slow_clock == [sample(900_000, 40, 2)], with_slow_clock


def failures_are_explained(person, node, second, third):
    third.kill()
    person.open(node.url)
    person.see_match(r"rome\.example\.com Node 3 unreachable", ".member.down text")
    script = "return [...document.querySelectorAll('.member.down :is(.id, .role)')].map((text) => text.getBBox())"
    node_id, role = person.driver.execute_script(script + ".map(({x, width}) => [x, x + width])")
    assert role[0] - node_id[1] >= 8, "the ID and the role run together"
    person.see("1 member needs attention")
    person.see_match(r"The cluster does not survive the loss of node 1 \(.+\) or node 2", ".doctor")
    person.see_match(r"Voter 3 \(.+\) does not answer node 1", ".doctor")
    person.see("The plots do not include node 3")
    second.kill()
    person.see("Writes need a majority of the voters")
    person.see("1 of 3")
    person.see_match(r"(?i)Leader\s*None", ".figures")
    person.photograph("no-quorum")
    person.open(node.url, "#keys?prefix=features/")
    person.see("May be out of date")
    person.see("features/dark-mode on", ".keys")
    node.kill()
    person.see("The node is not responding")
    person.see("Not live")
