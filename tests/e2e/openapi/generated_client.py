"""Uses a new node through `aspen_api`, the client that tests/e2e/openapi/run.sh has generated."""

import importlib
import os
import pkgutil
import sys

import aspen_api
from aspen_api import AuthenticatedClient, Client, models
from aspen_api.api.access import get_caller, login
from aspen_api.api.cluster import get_cluster, get_diagnosis, init_cluster
from aspen_api.api.keys import history, read, write
from aspen_api.api.leases import get_lease, grant_lease
from host import wait_for

TIMEOUT_S = 40
PASSWORD = "correct horse"


def set_up(operator):
    init_cluster.sync(client=operator)
    wait_for("a leader", lambda: get_cluster.sync(client=operator).state == "serving")
    assert get_diagnosis.sync(client=operator).findings
    # Users are managed through etcd's API, which the description leaves out.
    for path, body in [
        ("user/add", {"name": "root", "password": PASSWORD}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("enable", {}),
    ]:
        operator.get_httpx_client().post(f"/v3/auth/{path}", json=body).raise_for_status()


def log_in(url):
    anonymous = Client(url, timeout=TIMEOUT_S)
    assert get_caller.sync(client=anonymous).error.code == "unauthorized"
    refused = login.sync(client=anonymous, body=models.LoginRequest(name="root", password="wrong"))
    assert "authentication failed" in refused.message, refused
    token = login.sync(client=anonymous, body=models.LoginRequest(name="root", password=PASSWORD)).token
    user = AuthenticatedClient(url, token=token, timeout=TIMEOUT_S)
    assert get_caller.sync(client=user).name == "root"
    return user


def use_keys(user):
    city = models.OneKey(key="city")
    lease = grant_lease.sync(client=user, body=models.GrantLeaseBody(ttl_s=600)).lease
    written = write.sync(client=user, body=models.PutRequest(put=models.Put(key="city", value="Köln", lease=lease)))
    assert get_lease.sync(lease, client=user).keys == ["city"]
    for request in [models.GetRequest(get=city), models.RangeRequest(range_=models.PrefixRange(prefix="c"))]:
        [found] = read.sync(client=user, body=request).kvs
        assert (found.value, found.mod_revision) == ("Köln", written.revision), found

    unchanged = models.NumberCompare(
        key="city", target=models.NumberCompareTarget.MOD_REVISION, op=models.CompareOp.EQUAL, number=written.revision
    )
    operations = [models.GetOperation(get=city), models.DeleteOperation(delete=city)]
    take = models.TxnRequest(txn=models.Txn(compare=[unchanged], success=operations))
    got, deleted = write.sync(client=user, body=take).results
    assert (got.range_.kvs[0].value, deleted.delete.deleted) == ("Köln", 1)
    assert not write.sync(client=user, body=take).succeeded
    assert len(history.sync(client=user, body=models.KeyHistoryRequest(key="city")).changes) == 2


def main(url):
    for module in pkgutil.walk_packages(aspen_api.__path__, "aspen_api."):
        importlib.import_module(module.name)
    set_up(AuthenticatedClient(url, token=os.environ["OPENAPI_TOKEN"], timeout=TIMEOUT_S))
    use_keys(log_in(url))
    print("ok    a generated client logs in, writes, reads and runs a transaction")


if __name__ == "__main__":
    main(*sys.argv[1:])
