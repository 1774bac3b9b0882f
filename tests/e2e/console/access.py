"""The ways to sign in, and the browser's protections."""

from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

from selenium.webdriver.common.keys import Keys

from nodes import TOKEN, Node, Program
from host import PATIENCE_S, wait_for


def token_is_asked_for_once(person, node, *_):
    person.open(node.url)
    person.fill("Token", "not the right token" + Keys.ENTER)
    person.see("does not accept this token")
    person.photograph("sign-in")
    stored = lambda: person.driver.execute_script("return [sessionStorage.length, localStorage.length]")
    person.click("Stay signed in on this device")
    person.sign_in(TOKEN)
    assert stored() == [0, 1]
    person.click("Sign out")
    assert stored() == [0, 0]
    person.sign_in(TOKEN)
    person.driver.refresh()
    person.see("Node 1 · serving")
    person.see("Signed in with the node's token")
    assert stored() == [1, 0] and not person.driver.get_cookies() and TOKEN not in person.driver.current_url


def policy_blocks_html_and_other_hosts(person, node, other, _):
    for path in ["/", "/console/main.js"]:
        with urlopen(node.url + path, timeout=PATIENCE_S) as response:
            assert "frame-ancestors 'none'" in response.headers["content-security-policy"]
            assert response.headers["x-content-type-options"] == "nosniff"
            assert "aspen-cluster-id" not in response.headers
    person.open(node.url)
    for attack in ["document.body.innerHTML = '<b>'", f"fetch('{other.url}/livez', {{mode: 'no-cors'}})"]:
        assert person.driver.execute_script(f"return (async () => {attack})().then(() => false, () => true)"), attack


def client_has_its_own_rights_until_it_is_revoked(person, node, other, _):
    node.put("builds/latest", "1042")
    person.open(node.url, "#clients")
    person.click("New client")
    person.fill("Name", "dashboard")
    person.choose("Credential", "a token")
    person.fill("Prefix", r"builds\xff")
    person.click("Create")
    person.see("must be UTF-8", "dialog")
    person.fill("Prefix", r"builds\x2f")
    person.click("Read-only")
    person.click("Create")
    token = person.copy()
    assert {node.url, other.url} < set(person.copy().split(","))
    assert "CA" not in person.text("dialog")
    person.answer("Done")
    person.see("dashboard prefix builds/ read-only token")
    person.photograph("clients")

    person.open(other.url, "#tickets")
    person.sign_in(token)
    person.see("dashboard", ".notice")
    person.see("Signed in as client dashboard")
    person.visit("Keys")
    person.see("latest 1042", ".keys")
    person.fill("Prefix", "secrets/")
    person.see("Enter a prefix that you have permission to read")
    person.photograph("denied")
    person.click("builds/")
    person.click("builds/latest")
    person.see_value("1042")
    person.fill("Value", "0")
    person.click("Save")
    person.see("read-only", ".detail .notice")

    person.open(node.url, "#clients")
    person.click("Revoke dashboard")
    person.answer("Revoke")
    person.open(other.url, "#keys")
    person.see("You were signed out")


def permissions_change_and_the_token_stays(person, node, *_):
    client = node.as_client("grower", prefixes=["old/", "kept/"])
    person.open(node.url, "#clients")
    person.click("Change the permissions of grower")
    person.click("prefix old/")
    person.fill("Add keys to read", "services/")
    person.answer("Save")
    person.see("prefix services/ (read)")
    [rights] = [entry["rights"] for entry in node.call("/clients")["clients"] if entry["name"] == "grower"]
    assert (rights["prefixes"], rights["read_prefixes"]) == (["kept/"], ["services/"])
    assert client.call("/read", {"get": {"key": "services/a"}})["kvs"] == []


def token_is_shown_before_it_is_rotated(person, node, other, _):
    def is_accepted(token):
        try:
            return node.with_token(token).call("/whoami")["name"] == "rotor"
        except HTTPError as error:
            assert error.code == 401
            return False

    def rotate():
        person.click("Rotate the token of rotor")
        token = person.copy()
        assert not is_accepted(token)
        person.photograph("rotate")
        person.click("Rotate")
        person.see(f"{token} Copy The program reaches the cluster at", "dialog")
        person.answer("Done")
        wait_for("the new token to be accepted", lambda: is_accepted(token))
        return token

    first = node.as_client("rotor", roles=["root"]).token
    person.open(node.url, "#clients")
    person.click("Rotate the token of rotor")
    person.answer("Cancel")
    assert is_accepted(first)
    second = rotate()
    assert not is_accepted(first)

    # A person who rotates their own token stays signed in.
    person.open(other.url, "#clients")
    person.sign_in(second)
    rotate()
    assert not is_accepted(second)
    person.driver.refresh()
    person.see("Signed in as client rotor")
    person.click("Sign out")


def interrupted_rotation_keeps_the_person_signed_in(person, node, other, _):
    def stored():
        return person.driver.execute_script("return [Object.values(sessionStorage), Object.values(localStorage)]")

    def rotate(handler):
        person.driver.refresh()
        person.intercept("/token", handler)
        person.click("Rotate the token of unlucky")
        token = person.copy()
        person.click("Rotate")
        return token

    person.open(other.url, "#clients")
    person.click("Stay signed in on this device")
    person.sign_in(node.as_client("unlucky", roles=["root"]).token)
    token = rotate("(send, options) => send(options).then((reply) => (window.isBack ? reply : Promise.reject()))")
    wait_for("the new token to be adopted", lambda: stored() == [[], [token]])
    person.see("The outcome is unknown. The node is not responding", "dialog")
    person.driver.execute_script("window.isBack = true")
    person.see("Client unlucky has a new token", "dialog")
    person.answer("Done")
    person.click("Sign out")

    # A reply that comes after the person has signed out stores nothing.
    person.sign_in(token)
    rotate("(send, options) => send(options).then((reply) => new Promise((it) => (window.go = () => it(reply))))")
    wait_for("the reply", lambda: person.driver.execute_script("return Boolean(window.go)"))
    person.answer("Close")
    person.click("Sign out")
    person.see("Sign in to Aspen")
    person.driver.execute_script("go()")
    person.see("Client unlucky has a new token", "dialog")
    assert stored() == [[], []]


def rotation_opens_one_dialog_on_its_own_page(person, node, *_):
    def click_twice_and_answer_after(step):
        person.visit("Clients")
        person.see("Signed in")
        person.driver.execute_script("window.held = []")
        person.click("Rotate the token of twice")
        person.click("Rotate the token of twice")
        step()
        # The timer fires once the page has handled the replies.
        return person.driver.execute_script("""held.forEach((go) => go());
            window.held = null;
            return new Promise((it) => setTimeout(it)).then(() => document.querySelectorAll("dialog").length)""")

    node.as_client("twice")
    person.open(node.url, "#clients")
    person.intercept("/whoami", """(send, options) => {
        const reply = { ok: true, headers: new Headers(), text: async () => '{"kind": "node_token"}' };
        return window.held ? new Promise((it) => held.push(() => it(reply))) : send(options);
    }""")
    assert click_twice_and_answer_after(lambda: person.visit("Leases")) == 0
    assert click_twice_and_answer_after(lambda: None) == 1


def tunnel_needs_no_token(person, node, *_):
    person.open(node.url, "#clients")
    person.click("New client")
    person.fill("Name", "laptop" + Keys.ENTER)
    with Program("connect", *person.copy().split(), "--listen", "127.0.0.1:0") as tunnel:
        person.open(tunnel.printed(r"(http://\S+) is connected"), "#keys?prefix=tunnel")
        person.see("Live")
        person.see_match("^Signed in as client laptop .* Switch user$", "#session")
        node.put("tunnel", "open")
        person.see("tunnel open", ".keys")
        person.driver.get("about:blank")


def user_signs_in_once_authentication_is_on(person, *_):
    with Node("single") as node:
        node.wait_until_ready()
        node.put("app/colour", "green")
        person.open(node.url)
        person.see("1 of 1")
        person.see_match("^Not signed in .* Sign in$", "#session")
        person.visit("Users and roles")
        person.see("Password authentication off")
        assert "Tokens required" not in person.text()
        _add_users(person)
        person.photograph("users")
        person.click("Turn on")
        person.answer("Turn on")

        person.click("Use a password")
        _enter_password(person, "ann", "first")
        person.see("Authentication failed")
        _enter_password(person, "ann", "second")
        person.see("Permission denied")
        person.see("Signed in as user ann")
        person.visit("Keys")
        person.see("colour green", ".keys")
        person.click("Sign out")

        person.click("Use a password")
        _enter_password(person, "root", "first")
        person.see("Sign out")
        person.visit("Users and roles")
        for label in ["Revoke read and write prefix app/ from app", "Revoke app from ann", "Delete user ann", "Delete role app"]:
            person.click(label)
            person.answer(label.split()[0])
        person.see("There are no roles")
        person.click("Turn off")
        person.answer("Turn off")
        assert node.call("/v3/auth/user/list", {})["users"] == ["root"]
        person.driver.get("about:blank")


def declared_users_are_marked_and_keep_their_roles(person, *_):
    settings = Path.home() / "declaring.toml"
    settings.write_text('users.shop.roles = ["orders"]\nroles.orders.read = ["orders/"]\n')
    with Node("declaring", "--config", str(settings)) as node:
        node.wait_until_ready()
        node.call("/v3/auth/user/add", {"name": "ann", "password": "first"})
        person.open(node.url, "#users")
        person.see("shop declared orders")
        person.see("orders declared read prefix orders/")
        person.see("ann none")
        person.photograph("users-declared")
        person.click("Revoke orders from shop")
        person.click("Revoke")
        person.see("would undo this change", "dialog")
        person.driver.get("about:blank")


def _add_users(person):
    person.click("New role")
    person.fill("Name", "app")
    person.answer("Create")
    person.click("Add permission to app")
    person.choose("Access", "read and write")
    person.fill("Prefix or key", "app/")
    person.answer("Add")
    for name, role in [("root", "root"), ("ann", "app")]:
        person.click("New user")
        person.fill("Name", name)
        person.fill("Password", "first")
        person.answer("Create")
        person.click(f"Grant role to {name}")
        person.choose("Role", role)
        person.answer("Grant")
    person.click("Change password of ann")
    person.fill("Password", "second")
    person.answer("Change")


def _enter_password(person, user, password):
    person.fill("User", user)
    person.fill("Password", password + Keys.ENTER)
