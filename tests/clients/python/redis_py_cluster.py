"""redis-py in cluster mode, as an application uses it, while a node dies: it is served again at once, and no value is wrong."""

import sys
import time

import redis
from redis.cluster import ClusterNode, RedisCluster

port, seconds = int(sys.argv[1]), float(sys.argv[2])
client = RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", port)])
until = time.time() + seconds
counts: dict[str, int] = {}
done, pause = 0, 0.0


def count(name: str) -> int:
    """Increments; redis-py does not wait between its own attempts, so it leaves that to the application."""
    global pause
    begun = time.time()
    while True:
        try:
            return client.incr(name)
        except redis.RedisError:
            pause = max(pause, time.time() - begun)
            assert pause < 60, "no node takes over"
            time.sleep(0.02)


while time.time() < until:
    for number in range(20):
        name = f"py:{number}"
        now = count(name)
        # The last increments before the death may be missing, since replication is asynchronous, or be there twice, since what was
        # not answered is sent again. Anything more is wrong.
        assert abs(now - counts.get(name, 0)) < 10, (name, counts.get(name), now)
        counts[name] = now
        done += 1
names = list(counts)
assert [int(value) for value in client.mget_nonatomic(names)] == list(counts.values())
with client.pipeline() as pipeline:
    for name in names:
        pipeline.get(name)
    assert [int(value) for value in pipeline.execute()] == list(counts.values())
print(f"{done} commands, {pause:.1f} s without an answer")
