"""redis-py finds the primary and a replica on the Sentinel port, in RESP2 and RESP3. No acknowledged write may be lost."""

import itertools
import sys
import time

import redis
from redis.sentinel import Sentinel

address = [("127.0.0.1", int(sys.argv[1]))]
sentinels = [Sentinel(address, sentinel_kwargs={"protocol": it}, protocol=it) for it in (2, 3)]
primaries = [sentinel.master_for("mymaster") for sentinel in sentinels]
acknowledged: set[bytes] = set()
errors = 0
for number in itertools.count():
    primary = primaries[number % 2]
    try:
        primary.sadd("written", number)
        acknowledged.add(b"%d" % number)
        if primary.exists("changed"):
            break
    except (redis.ConnectionError, redis.TimeoutError):
        errors += 1
    time.sleep(0.005)

primary.wait(1, 0)
deadline = time.monotonic() + 60
for sentinel in sentinels:
    # The cluster bus may tell of the replica later than its replication link stands.
    while len(found := sentinel.discover_slaves("mymaster")) != 1:
        assert time.monotonic() < deadline, found
        time.sleep(0.05)
    replica = sentinel.slave_for("mymaster")
    assert replica.info("replication")["role"] == "slave"
    assert acknowledged <= set(replica.smembers("written"))
print(f"{len(acknowledged)} writes, none lost, {errors} connection errors")
