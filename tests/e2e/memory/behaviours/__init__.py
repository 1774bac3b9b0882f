"""The ways in which clients misbehave.

Each is a coroutine that takes a `Client`. Its calls and connections stay open after it returns. At the end of the seed
it is cancelled, and its connections are dropped.
"""

from . import connections, leases, lists, watches, writes

BEHAVIOURS = {
    behaviour.__name__: behaviour
    for module in (writes, lists, watches, leases, connections)
    for behaviour in module.BEHAVIOURS
}
