"""The program `app`, which uses the secured cluster from the desk while a procedure runs."""

import contextlib
import re
from collections.abc import Iterator

from secured import WAIT_S, SecuredCluster, content

# It ends with an error if a write fails.
WRITER = """\
{login}
number=0
until [ -e {name}.stop ]; do
  key=/app/{name}/$((++number))
  aspen --timeout {timeout_s} put $key written
  echo $key >>{name}.written
  sleep 0.5
done
"""
# It reads its files again for each write, and does not notice which cluster answers.
RETRYING_WRITER = """\
number=0
until [ -e {name}.stop ]; do
  {login}
  export ETCDCTL_DIAL_TIMEOUT=3s ETCDCTL_COMMAND_TIMEOUT=3s
  key=/app/{name}/$((++number))
  if etcdctl put $key written; then echo $key >>{name}.written; else echo $key >>{name}.failed; fi
  sleep 0.5
done
"""


def await_more(cluster: SecuredCluster, name: str, outcome: str) -> None:
    """Waits until a write that begins after this call has the outcome `written` or `failed`."""
    count = int(cluster.at_desk(f"touch {name}.{outcome}; wc -l <{name}.{outcome}"))
    cluster.await_at_desk(name, f"test $(wc -l <{name}.{outcome}) -ge {count + 2}")


def finish(cluster: SecuredCluster, name: str) -> list[str]:
    """Ends a writer after further writes, and returns the keys of all its acknowledged writes."""
    await_more(cluster, name, "written")
    cluster.at_desk(f"touch {name}.stop")
    cluster.finish_at_desk(name)
    return cluster.at_desk(f"cat {name}.written").split()


def keys_in(text: str, name: str) -> list[str]:
    return re.findall(rf"/app/{name}/\d+", text)


@contextlib.contextmanager
def writing(cluster: SecuredCluster, name: str, variables: str = "") -> Iterator[None]:
    """Has the program write from before the block until after it. No write may fail, or be missing on any member.

    One process of etcdctl, which reads its CA file only once, must see every write in its watch.
    """
    login, watch = cluster.login() + variables, f"{name}-watch"
    revision = re.search(r"revision (\d+)", cluster.at_desk(f"{login}aspen put /app/writer {name}"))[1]
    cluster.start_at_desk(watch, f"{login}exec etcdctl watch --rev {revision} --prefix /app/{name}/ >{name}.seen")
    cluster.start_at_desk(name, WRITER.format(login=login, name=name, timeout_s=WAIT_S))
    cluster.await_at_desk(watch, f"test -s {name}.seen")
    yield
    written = finish(cluster, name)
    for member in cluster.members:
        stored = keys_in(content(member), name)
        assert sorted(stored) == sorted(written), f"{member.name} has {stored}, and the program wrote {written}"
    cluster.await_at_desk(watch, f"grep -x {written[-1]} {name}.seen")
    seen = keys_in(cluster.at_desk(f"systemctl stop {watch}; cat {name}.seen"), name)
    assert seen == written, f"the watch saw {seen}, and the program wrote {written}"


@contextlib.contextmanager
def retrying(cluster: SecuredCluster, name: str) -> Iterator[None]:
    """Has the program try to write during an outage. It must succeed afterwards, and lose no acknowledged write."""
    cluster.start_at_desk(name, RETRYING_WRITER.format(login=cluster.login(), name=name))
    yield
    lost = set(finish(cluster, name)) - set(keys_in(content(cluster.members[0]), name))
    assert not lost, f"these acknowledged writes are lost: {lost}"
