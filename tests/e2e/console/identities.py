"""The console shows who acts, and what users, roles and clients may really do."""

from selenium.webdriver.common.keys import Keys

from nodes import TOKEN, Node, encoded
from person import Person


def tab_follows_a_sign_in_of_another_tab(person: Person, node: Node, other: Node, _: Node) -> None:
    person.open(other.url, "#keys")
    person.click("Stay signed in on this device")
    person.sign_in(node.as_client("bob").token)
    person.see("Signed in as client bob")
    first = person.driver.current_window_handle
    person.driver.switch_to.new_window("tab")
    person.open(other.url)
    person.click("Sign out")
    person.click("Stay signed in on this device")
    person.sign_in(TOKEN)
    person.driver.close()
    person.driver.switch_to.window(first)
    person.see("Signed in with the node's token")
    person.click("Sign out")


def permissions_and_names_are_shown_as_they_are(person: Person, *_: Node) -> None:
    with Node("roles") as node:
        node.wait_until_ready()
        for role in ["app", "app ", "root", "long" * 30]:
            node.call("/v3/auth/role/add", {"name": role})
            node.call("/v3/auth/role/grant", {"name": role, "perm": {"key": encoded("a/"), "range_end": encoded("a0")}})
        node.call("/v3/auth/user/add", {"name": "root", "password": "first"})
        node.call("/v3/auth/user/grant", {"user": "root", "role": "root"})
        person.open(node.url, "#users")
        person.see(r"app\x20 read prefix a/")
        person.see("root everything Delete")
        person.click("Add permission to app")
        person.choose("Access", "write")
        person.fill("Prefix or key", "a/")
        person.answer("Add")
        person.see("app read and write prefix a/")
        _assert_no_cell_is_squeezed(person, "long-role")

        node.call("/clients", {"name": "late", "rights": {}, "ttl_s": 1})
        node.as_client("long" * 15, prefixes=["a/"])
        person.visit("Clients")
        person.see("unused ticket expired")
        _assert_no_cell_is_squeezed(person, "long-client")

        node.call("/v3/auth/enable", {})
        # The form for signing in replaces the page as soon as a request is refused, so its heading may never show.
        person.click("Users and roles")
        person.click("Use a password")
        person.fill("User", "root")
        person.fill("Password", "first" + Keys.ENTER)
        person.see("Signed in as user root")
        person.click("Delete user root")
        person.see("your own access", "dialog")
        person.click("Delete")
        person.see("needed while authentication is on", "dialog")
        person.driver.get("about:blank")


def client_is_warned_of_its_own_revocation(person: Person, node: Node, other: Node, _: Node) -> None:
    person.open(other.url, "#clients")
    person.sign_in(node.as_client("self", roles=["root"]).token)
    person.click("Revoke bob")
    assert "your own access" not in person.text("dialog")
    person.answer("Revoke")
    person.click("Revoke self")
    person.see("your own access", "dialog")
    person.answer("Revoke")
    person.see("You were signed out")


def limited_client_is_told_to_enter_its_prefix(person: Person, node: Node, other: Node, _: Node) -> None:
    for lease, name in [(11, "mine"), (12, "theirs")]:
        node.call("/leases", {"ttl_s": 600, "lease": lease})
        node.put(f"{name}/lock/{lease:x}", "", lease=lease)
    person.open(other.url, "#locks")
    person.sign_in(node.as_client("limited", prefixes=["mine/"]).token)
    person.see("Enter a prefix that you have permission to read")
    person.fill("Prefix", "mine/")
    person.see("mine/lock", ".queue")
    person.visit("Leases")
    person.see("Enter the ID of a lease")
    person.click("Sign out")
    for lease in [11, 12]:
        node.call(f"/leases/{lease}", method="DELETE")


def _assert_no_cell_is_squeezed(person: Person, name: str) -> None:
    with person.at_width(1000):
        person.driver.save_screenshot(str(person.screenshots / f"{name}.png"))
        script = "return Math.max(...[...document.querySelectorAll(arguments[0])].map((it) => %s))"
        height = person.driver.execute_script(script % "it.offsetHeight", "td .chip")
        assert height < 60, f"a permission is broken into lines that are {height} pixels high"
        hidden = person.driver.execute_script(script % "it.scrollWidth - it.clientWidth", ".scroll")
        assert hidden == 0, f"{hidden} pixels of a row are out of view"
