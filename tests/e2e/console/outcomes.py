"""What the console says about a change whose request or reply is lost: the true outcome, or that it is unknown."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from selenium.webdriver.common.keys import Keys

from host import PATIENCE_S, wait_for
from lossy_proxy import Loss, LossyProxy
from nodes import Node, Program, encoded
from person import Person

UNKNOWN = "The outcome is unknown"
LOST_REPLIES = [Loss.REPLY, Loss.BODY, Loss.TIMEOUT]


def write_of_a_key_takes_effect_once_and_says_so(person: Person, *_: Node) -> None:
    def write(button: str, loss: Loss, once: bool, toast: str) -> None:
        revision = _revision(node)
        with proxy.losing(loss, "/write", once=once):
            person.click(button)
            person.see(toast if once else UNKNOWN)
        person.see(toast, "#toast")
        wait_for("the form to finish", lambda: not person.text("dialog, [aria-busy]"))
        assert UNKNOWN not in person.text() and "while you were editing" not in person.text()
        assert _revision(node) == revision + 1

    with _behind_proxy(person, "lost-writes", "#keys") as (node, proxy):
        for loss, once in [(Loss.REPLY, True), *((loss, False) for loss in [*LOST_REPLIES, Loss.REQUEST])]:
            key = f"{loss.name}-{once}"
            person.click("New key")
            person.fill("Key", key)
            person.fill("Value", "first")
            write("Create", loss, once, "Created")
            person.see("v1 first", ".history")
            person.fill("Value", "second")
            write("Save", loss, once, "Saved")
            person.click("Restore version 1")
            write("Replace", loss, once, "Restored")
            person.see_value("first")
            person.click("Delete")
            write("Delete", loss, once, "Deleted")
            assert node.get(key) is None


def write_gets_its_outcome_once_the_killed_node_is_back(person: Person, *_: Node) -> None:
    with _behind_proxy(person, "killed", "#keys?key=motd") as (node, proxy):
        node.put("motd", "first")
        person.see_value("first")
        person.fill("Value", "second")
        with proxy.losing(Loss.REPLY, "/write"):
            person.click("Save")
            # A read can see the write before the node has replied.
            wait_for("the write and its reply", lambda: proxy.lost and node.get("motd") == b"second")
            node.kill()
        person.see(UNKNOWN, ".detail")
        person.photograph("unknown")
        with Node("killed") as restarted:
            restarted.wait_until_ready()
            proxy.target = restarted.address
            person.see("Saved", "#toast")
            person.see_match("^History .* v2 second .* v1 first", ".history")
            person.see_no("not responding")
            person.driver.get("about:blank")


def lost_reply_of_an_administration_is_never_called_a_refusal(person: Person, *_: Node) -> None:
    def send_and_lose(loss: Loss, path: str, button: str, verb: str, **fields: str) -> None:
        person.click(button)
        for label, text in fields.items():
            person.fill(label, text)
        with proxy.losing(loss, path, once=True):
            person.click(verb)
            person.see(UNKNOWN, "dialog")
        person.answer("Cancel")

    with _behind_proxy(person, "lost-changes", "") as (node, proxy):
        for loss in LOST_REPLIES:
            lose = partial(send_and_lose, loss)
            person.visit("Clients")
            lose("/clients", "New client", "Create", Name="app")
            lose("/clients", "Revoke app", "Revoke")
            assert not node.call("/clients")["clients"]

            person.visit("Users and roles")
            lose("/v3/auth/role/add", "New role", "Create", Name="app")
            lose("/v3/auth/user/add", "New user", "Create", Name="ann", Password="first")
            node.call("/v3/auth/user/grant", {"user": "ann", "role": "app"})
            node.call("/v3/auth/role/grant", {"name": "app", "perm": {"key": encoded("a")}})
            lose("/v3/auth/role/revoke", "Revoke read key a from app", "Revoke")
            lose("/v3/auth/user/revoke", "Revoke app from ann", "Revoke")
            lose("/v3/auth/user/delete", "Delete user ann", "Delete")
            lose("/v3/auth/role/delete", "Delete role app", "Delete")
            person.see("There are no roles")

            ticket = node.call("/tickets", {"ttl_s": 600, "uses": 1})["id"]
            person.visit("Join tickets")
            lose("/tickets", f"Revoke {ticket}", "Revoke")

            for lease, page, verb in [(1, "Leases", "Revoke"), (2, "Locks and elections", "Evict")]:
                node.call("/leases", {"ttl_s": 600, "lease": lease})
                node.put(f"lock/{lease}", "", lease=lease)
                person.visit(page)
                lose("/leases", f"{verb} {lease}", verb)
                assert node.get(f"lock/{lease}") is None

        # A repeated request for a ticket succeeds twice.
        person.visit("Join tickets")
        person.click("New ticket")
        with proxy.losing(Loss.REPLY, "/tickets", once=True):
            person.click("Create")
            person.see_match(f"Another ticket was created meanwhile|{UNKNOWN}", "dialog")
        person.press(Keys.ESCAPE)

        # A name that was taken before is a certain refusal.
        node.as_client("taken")
        person.visit("Clients")
        person.click("New client")
        person.fill("Name", "taken" + Keys.ENTER)
        person.see("already exists", "dialog")
        assert UNKNOWN not in person.text()


def outcome_is_shown_after_its_dialog_has_closed(person: Person, *_: Node) -> None:
    with _behind_proxy(person, "closed", "#keys?key=motd") as (node, proxy):
        node.put("motd", "first")
        person.see_value("first")
        person.click("Delete")
        node.put("motd", "second")
        with proxy.losing(Loss.DELAY, "/write"):
            person.click("Delete")
            person.see_match("Close Delete$", "dialog")
            person.answer("Close")
            person.visit("Leases")
        person.see_match("^Delete this key.* so it was not deleted", "dialog")
        person.answer("Done")

        # Closing the dialog ends the attempts.
        person.open(proxy.url, "#keys?key=motd")
        person.see_value("second")
        person.click("Delete")
        with proxy.losing(Loss.REQUEST, "/write"):
            person.click("Delete")
            person.see("keeps sending", "dialog")
            person.click("Close")
            person.see_match(f"{UNKNOWN}.* may or may not have taken effect", "dialog")
        assert node.get("motd") == b"second"


def typing_on_during_a_save_is_no_conflict(person: Person, *_: Node) -> None:
    with _behind_proxy(person, "typing", "#keys?key=motd") as (node, proxy):
        node.put("motd", "a")
        person.see_value("a")
        with proxy.losing(Loss.DELAY, "/write"):
            person.field("Value").send_keys(Keys.END, "b", Keys.CONTROL, Keys.ENTER, Keys.NULL, "c")
            person.see("v2 ab", ".history")
            assert "while you were editing" not in person.text()
        person.see("Saved", "#toast")
        person.see_no("Save", "[aria-busy]")
        person.click("Save")
        person.see("v3 abc", ".history")


def write_succeeds_after_a_restore_has_ended_all_sessions(person: Person, *_: Node) -> None:
    with Node("restored") as node:
        node.wait_until_ready()
        node.put("motd", "first")
        for words in [["backup", "sessions.aspen"], ["restore", "sessions.aspen", "--replace"]]:
            with Program(words[0], "aspen", "--addr", node.url, *words) as program:
                assert program.process.wait(PATIENCE_S) == 0
        person.open(node.url, "#keys?key=motd")
        person.see_value("first")
        # The first attempt names a revision from before the restore.
        outdate = """(send, options) => send(window.isSent ? options : (window.isSent = true) &&
            { ...options, body: options.body.replace(/"since":\\d+/, '"since":1') })"""
        person.intercept("/write", outdate)
        person.fill("Value", "second")
        person.click("Save")
        person.see("Saved", "#toast")
        # The revision has jumped, and the watch must still begin right after it.
        node.put("motd", "third")
        person.see_value("third")
        person.driver.get("about:blank")


@contextmanager
def _behind_proxy(person: Person, name: str, page: str) -> Iterator[tuple[Node, LossyProxy]]:
    with Node(name) as node, LossyProxy(node.address) as proxy:
        node.wait_until_ready()
        person.open(proxy.url, page)
        person.see("serving", "#node")
        yield node, proxy
        person.driver.get("about:blank")


def _revision(node: Node) -> int:
    return node.call("/read", {"get": {"key": "any"}})["revision"]
