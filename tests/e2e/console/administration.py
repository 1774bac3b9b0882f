"""The pages of join tickets, backups and the audit log."""

import subprocess

from person import DOWNLOADS
from host import PATIENCE_S, wait_for


def ticket_is_created_copied_and_revoked(person, node, *_):
    person.open(node.url, "#tickets")
    person.click("New ticket")
    person.fill("Number of nodes", "3")
    person.click("Create")
    command = person.copy().split()
    assert command[:2] == ["aspen-node", "--join"]
    _run(*command, "--check-config")
    person.photograph("tickets")
    person.answer("Done")
    [ticket] = node.call("/tickets")["tickets"]
    assert ticket["uses_left"] == 3
    person.click(f"Revoke {ticket['id']}")
    person.answer("Revoke")
    person.see("There are no active tickets")
    assert not node.call("/tickets")["tickets"]


def backup_is_downloaded_whole(person, node, *_):
    person.open(node.url, "#backup")
    person.see("Last backup None", ".figures")
    person.click("Download backup")
    file = DOWNLOADS / person.see_match(r"backup-\S+\.aspen")[0]
    wait_for("the download", lambda: file.stat().st_size, ignoring=FileNotFoundError)
    command = person.copy().split()
    assert command == ["aspen", "backup", "--check", file.name]
    _run(*command)
    person.photograph("backup")


def audit_log_is_filtered(person, node, *_):
    person.open(node.url, "#audit")
    person.see_match("client revoke dashboard 1 done .* client add dashboard .* backup", "table")
    person.photograph("audit")
    person.fill("Filter", "Backup")
    person.see_no("dashboard", "table")
    person.see("node token backup", "table")


def audit_log_has_room_for_errors(person, node, *_):
    role = "long" * 50
    node.call("/v3/auth/role/add", {"name": role})
    node.call("/v3/auth/role/grant", {"name": role, "perm": {"key": "YQ=="}})
    with node.cli("refused", "member", "promote", "99") as refused:
        assert refused.process.wait(PATIENCE_S) != 0
    person.open(node.url, "#audit")
    person.see_match("99 .* error", "tbody tr:first-child")
    person.photograph("audit-error")
    width = person.driver.execute_script("return document.querySelector('td span.muted').offsetWidth")
    assert width >= 250, f"the error is only {width} pixels wide"
    hidden = person.driver.execute_script("const it = document.querySelector('.scroll'); return it.scrollWidth - it.clientWidth")
    assert hidden == 0, f"{hidden} pixels of the outcome are out of view"


def _run(*command):
    subprocess.run(command, cwd=DOWNLOADS, check=True, stdout=subprocess.DEVNULL, timeout=PATIENCE_S)
