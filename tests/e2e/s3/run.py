"""The scenario of tests/e2e/s3/run.sh."""

import base64
import json
import os
import pty
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

from host import PATIENCE_S, Host, wait_for
from scenario import note, phase, run
from servers import BUCKET, TLS_PORT, Proxy, Request, SeaweedFS, once
from stores import Aspen

ROOT = Path(__file__).resolve().parents[3]
S3 = f"s3://{BUCKET}"
OTHER_CLUSTER = "7ab6271e-ca92-46c2-865a-39464a5ce2dd"
MIB = 1024 * 1024
# Longer than a node waits for a reader.
STALL_S = 45
MEMORY_MAX_BYTES = 200 * 10**6


def old_name(number: int, cluster: str) -> str:
    return f"aspen-2020-01-01T00-00-{number // 1000:02}.{number % 1000:03}Z-{cluster}.backup.age"


def attempt(words: str, **variables: str) -> subprocess.CompletedProcess:
    command = ["aspen", *shlex.split(words)]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=10 * PATIENCE_S)
    leaked = re.search("-secret|X-Amz-|AGE-SECRET-KEY-1", done.stdout + done.stderr)
    assert not leaked, f"`aspen {words}` printed a secret: {done.stdout}{done.stderr}"
    return done


def aspen(words: str, **variables: str):
    done = attempt(f"--json {words}", **variables)
    assert done.returncode == 0, f"`aspen {words}` exited with {done.returncode}: {done.stderr}"
    return json.loads(done.stdout)


def fails(words: str, exit_code: int, text: str, **variables: str) -> None:
    done = attempt(words, **variables)
    assert done.returncode == exit_code and text in done.stderr, f"`aspen {words}`: {done.returncode}, {done.stderr}"


class Scenario:
    def __init__(self, size: int):
        self.host = Host(os.getpid())
        with ThreadPoolExecutor() as pool:
            starting = pool.submit(Aspen, self.host, size)
            self.store, self.proxy, self.cluster = SeaweedFS(self.host), Proxy(self.host), starting.result()
        for name in ("first", "second", "other"):
            self.host.run(f"age-keygen -o {name}.key")
        self.first, self.second = (self.host.run(f"age-keygen -y {name}.key") for name in ("first", "second"))
        Path("s3.credentials").write_text("[default]\naws_access_key_id=writer\naws_secret_access_key=writer-secret\n")
        os.environ.update(
            ASPEN_ADDR=self.cluster.urls(),
            AWS_ENDPOINT_URL=f"https://127.0.0.1:{TLS_PORT}",
            AWS_CA_BUNDLE=str(Path("ca.pem").resolve()),
            AWS_SHARED_CREDENTIALS_FILE="s3.credentials",
        )
        aspen("put greeting hello")
        self.id = aspen("status")["cluster_id"]

    def fill(self, mebibytes: int) -> None:
        for number in range(mebibytes):
            put = {"key": f"large/{number}".encode(), "value": os.urandom(MIB)}
            body = {name: base64.b64encode(value).decode() for name, value in put.items()}
            wait_for("a put", lambda body=body: self.cluster.request(1, "/v3/kv/put", body))

    def await_metric(self, what: str, holds) -> None:
        def of(member: int) -> float | None:
            with urlopen(f"http://{self.cluster.address(member)}/metrics", timeout=PATIENCE_S) as page:
                found = re.search(r"^aspen_backup_last_success_timestamp_seconds (\S+)", page.read().decode(), re.M)
            return found and float(found[1])

        wait_for(what, lambda: all(value is not None and holds(value) for value in map(of, self.cluster.members)))

    @staticmethod
    def reported() -> list[dict]:
        return [record for record in aspen("audit")["records"] if record["action"] == "backup stored"]


def refusals(s: Scenario) -> None:
    s.await_metric("the metric to say that there is no backup", lambda value: value == 0)
    old = f"refused/{old_name(0, s.id)}"
    s.store.put(old, b"old")
    backup = f"backup {S3}/refused/ --keep 1"
    for key, secret, code in [
        ("writer", "wrong-secret", "SignatureDoesNotMatch"),
        ("nobody", "writer-secret", "InvalidAccessKeyId"),
        ("reader", "reader-secret", "AccessDenied"),
    ]:
        fails(backup, 4, code, AWS_ACCESS_KEY_ID=key, AWS_SECRET_ACCESS_KEY=secret)
    fails(f"restore {S3}/{old}", 4, "S3 credentials", AWS_ACCESS_KEY_ID="writer", AWS_SECRET_ACCESS_KEY="wrong-secret")
    fails(backup, 2, "no S3 credentials", AWS_SHARED_CREDENTIALS_FILE="")
    fails(backup, 2, "AWS_SECRET_ACCESS_KEY is not set", AWS_ACCESS_KEY_ID="writer")
    Path("empty").touch()
    fails(backup, 2, "no CA certificates", AWS_CA_BUNDLE="", SSL_CERT_FILE="empty")
    fails(f"{backup} --recipients-file empty", 2, "contains no key")
    fails(f"{backup} --recipients-file first.key", 2, "it is a secret key")
    fails(f"{backup} --identity first.key", 2, "--identity")
    fails("backup new --identity first.key", 2, "--check")
    fails(f"backup {S3}/refused --keep 1", 2, "does not end with /")
    fails(f"backup {S3}/{old}", 2, "already exists")
    fails(f"restore {S3}/refused/", 2, "--list")
    fails(f"restore {S3}/absent", 2, "NoSuchKey")
    fails("backup --list s3://absent", 4, "NoSuchBucket")
    assert s.store.keys("refused/") == {old} and not s.reported()


def encryption(s: Scenario) -> None:
    Path("recipients").write_text(f"# operations\r\n{s.second}\r\n", encoding="utf-16")
    recipients, key = f"--recipient {s.first} --recipients-file recipients", "a b/ü+%41.age"
    aspen(f"backup '{S3}/{key}' {recipients}")
    aspen(f"backup local.age {recipients}")
    Path("remote.age").write_bytes(s.store.get(key))
    for file, identity in [("remote.age", "first"), ("local.age", "second")]:
        assert b"hello" not in Path(file).read_bytes()
        s.host.run(f"age --decrypt -i {identity}.key -o plain {file}")
        assert aspen("backup --check plain")["keys"] == 1
    s.host.run(f"age --encrypt -r {s.first} -o by-age.age plain")
    assert aspen("backup --check by-age.age --identity other.key --identity first.key")["keys"] == 1

    aspen("put greeting changed")
    restore = f"restore '{S3}/{key}' --replace"
    fails(restore, 2, "no key was given")
    fails(f"{restore} --identity other.key", 2, "not encrypted to any")
    s.store.put("cut.age", Path("remote.age").read_bytes()[:-1])
    fails(f"restore {S3}/cut.age --replace --identity first.key", 2, "corrupt or incomplete")
    assert attempt("get greeting").stdout == "changed"
    aspen(f"{restore} --identity second.key")
    assert attempt("get greeting").stdout == "hello"


def retention(s: Scenario) -> None:
    # The other cluster's backups fill the listing's first page, so that a single request would find nothing to delete.
    others = {f"many/{old_name(number, OTHER_CLUSTER)}" for number in range(1000)}
    own = [f"many/{old_name(number, s.id)}" for number in range(1000, 1020)]
    foreign = {f"many/aspen-sub/{old_name(0, s.id)}", f"many2/{old_name(0, s.id)}", f"{own[0]}.keep", "many/notes"}
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(s.store.put, [*others, *own, *foreign]))

    def listed() -> set[str]:
        return {backup["file"].removeprefix(f"{S3}/") for backup in aspen(f"backup --list {S3}/many")}

    with s.proxy.injecting(once("deny", lambda request: request.method == "DELETE" and "01.003Z" in request.path)):
        fails(f"backup {S3}/many/ --keep 10", 4, "the new backup is stored, but older ones may remain")
    [first] = listed() - others - {own[3], *own[-9:]}
    with s.proxy.injecting(lambda _: None) as seen:
        second = aspen(f"backup {S3}/many/ --keep 3")["file"].removeprefix(f"{S3}/")
    assert any("continuation-token" in request.path for request in seen)
    assert listed() == others | {own[-1], first, second}
    for key in foreign:
        s.store.get(key)


def timer(s: Scenario) -> None:
    def script(**variables: str) -> None:
        clean = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        clean |= {"BACKUP_DIRECTORY": "timer", "BACKUP_KEEP": "2", "CREDENTIALS_DIRECTORY": f"{Path.cwd()}/credentials"}
        command = ["sh", ROOT / "nixos/units/aspen-backup.sh"]
        subprocess.run(command, env=clean | variables, check=True, capture_output=True, timeout=PATIENCE_S)

    for directory in ("timer", "credentials"):
        Path(directory).mkdir()
    shutil.copy("s3.credentials", "credentials/s3-credentials")
    shutil.copy("ca.pem", "credentials/s3-ca-cert")
    # Earlier releases left the cluster ID out of the name. Only the first of these is this cluster's.
    earlier, foreign = (Path(f"timer/aspen-2020-01-0{day}T00-00-00.000Z.backup") for day in (2, 1))
    shutil.copy("plain", earlier)
    shutil.copy(ROOT / "fuzz/corpus/backup_file/seed-some", foreign)
    script()
    assert earlier.exists()
    script(BACKUP_RECIPIENTS=s.first)
    kept = sorted(Path("timer").glob("aspen-*"))
    assert [path.suffix for path in kept] == [".backup", ".backup", ".age"] and kept[0] == foreign, kept

    endpoint = os.environ["AWS_ENDPOINT_URL"]
    for _ in range(3):
        script(BACKUP_S3_URL=f"{S3}/timer", AWS_ENDPOINT_URL=endpoint, BACKUP_RECIPIENTS=f"{s.first},{s.second}")
    _, newest = sorted(s.store.keys("timer/"))
    assert aspen(f"backup --check {S3}/{newest} --identity second.key")["cluster_id"] == s.id
    assert sorted(Path("timer").glob("aspen-*")) == kept


def transient_faults(s: Scenario) -> None:
    s.fill(9)
    rules = [
        once("cut request", lambda request: request.is_part(1)),
        once("flip", lambda request: request.is_part(2)),
        once("late error", Request.is_completion),
        once("lose response", Request.is_completion),
    ]
    with s.proxy.injecting(lambda request: next(filter(None, (rule(request) for rule in rules)), None)) as seen:
        aspen(f"backup {S3}/faults")
    assert (sum(request.method == "PUT" for request in seen), sum(map(Request.is_completion, seen))) == (4, 3), seen
    before = attempt("--json get large/8").stdout
    aspen("del --all")
    with s.proxy.injecting(lambda request: None if "range" in request.headers else "cut response") as seen:
        assert aspen(f"restore {S3}/faults")["keys"] == 10
    assert sum("range" in request.headers for request in seen) == 2, seen
    [value] = re.findall(r'"value":"[^"]+"', before)
    assert value in attempt("--json get large/8").stdout

    def replace_on_resume(request: Request) -> str | None:
        return s.store.put("faults", os.urandom(10 * MIB)) if "range" in request.headers else "cut response"

    with s.proxy.injecting(replace_on_resume):
        fails(f"backup --check {S3}/faults", 4, "replacing the object")


def lasting_faults(s: Scenario) -> None:
    old, reported = f"lasting/{old_name(0, s.id)}", s.reported()
    s.store.put(old, b"old")
    backup = f"backup {S3}/lasting/ --keep 1"
    with s.proxy.injecting(lambda request: "cut request" if request.is_part(2) else None):
        fails(f"{backup} --timeout 2", 3, "cannot upload part 2")
    with s.proxy.injecting(lambda request: "false success" if request.is_completion() else None):
        fails(f"{backup} --timeout 5", 3, "does not show the object")
        fails(f"backup {S3}/{old} --force", 3, "differs from what was uploaded")
    with s.proxy.injecting(lambda request: "cut request" if request.is_part(2) else None) as seen:
        # On a terminal, which shows the progress.
        ours, theirs = pty.openpty()
        uploading = subprocess.Popen(["aspen", *backup.split()], stderr=theirs, env=os.environ | {"TERM": "xterm"})
        wait_for("the second part", lambda: any(request.is_part(2) for request in seen))
        assert s.store.incomplete_uploads()
        uploading.send_signal(signal.SIGTERM)
        assert uploading.wait(PATIENCE_S) == 4
        assert b"of 10 keys" in os.read(ours, MIB)
    assert s.store.keys("lasting/") == {old} and s.store.get(old) == b"old"
    assert not s.store.incomplete_uploads() and s.reported() == reported


def metric(s: Scenario) -> None:
    aspen(f"backup {S3}/last", ASPEN_ADDR=f"http://{s.cluster.address(3)}")
    last = s.reported()[-1]
    assert last["detail"] == f"{S3}/last" and last["node_id"] == 3, last
    # A download alone is no stored backup.
    with urlopen(f"http://{s.cluster.address(1)}/backup", timeout=PATIENCE_S) as download:
        download.read()
    s.await_metric("all members to show the backup", lambda value: round(value * 1000) == last["at_ms"])
    for program in s.cluster.programs.values():
        program.crash()
    s.cluster.start(s.cluster.members)
    s.await_metric("all members to show it after a restart", lambda value: round(value * 1000) == last["at_ms"])


def with_memory_limit(words: str) -> None:
    program = subprocess.Popen(["aspen", *words.split()], stdout=subprocess.DEVNULL)
    peak = 0
    while program.poll() is None:
        found = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{program.pid}/status").read_text())
        peak = int(found[1]) * 1024 if found else peak
        time.sleep(0.05)
    note(f"aspen {words.split()[0]}: at most {peak // 10**6} MB")
    assert program.returncode == 0 and peak < MEMORY_MAX_BYTES


def large(s: Scenario, mebibytes: int) -> None:
    s.fill(mebibytes)
    resumed = threading.Event()

    def stall(request: Request) -> None:
        if request.is_part(1):
            threading.Timer(STALL_S, resumed.set).start()
        if request.method == "PUT":
            resumed.wait(PATIENCE_S)

    with s.proxy.injecting(stall):
        with_memory_limit(f"backup {S3}/large --recipient {s.first}")
    with_memory_limit(f"restore {S3}/large --replace --identity first.key")


def play() -> None:
    with phase("the nodes and SeaweedFS start"):
        s = Scenario(1 if sys.argv[1:] else 3)
    if sys.argv[1:]:
        with phase("a large backup outlasts a stalled store and is restored, within the memory limit"):
            return large(s, int(sys.argv[2]))
    for name, check in {
        "wrong credentials and settings are refused, and nothing is deleted": refusals,
        "age decrypts backups, and only the right key restores one": encryption,
        "retention reads all pages, and deletes only this cluster's older backups": retention,
        "the timer's script encrypts, uploads and keeps": timer,
        "cut and corrupted transfers are repeated": transient_faults,
        "an upload that fails leaves nothing, deletes nothing and is not reported": lasting_faults,
        "every member shows the last stored backup, also after a restart": metric,
    }.items():
        with phase(name):
            check(s)


run(play)
