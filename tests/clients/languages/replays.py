"""The commands of clients that no package gives us, on three shards. Each scene runs through the proxy and on every node."""

from cluster import Cluster, Wire, eventually

SCRIPT = "EVAL \"return redis.call('INCR', KEYS[1])\" 1"
# One key of each shard.
KEYS = ["b", "c", "a"]


def stack_exchange(client: Wire) -> None:
    """StackExchange.Redis follows each script and each unknown command with a SELECT, also within a transaction."""
    assert client.ask("CLIENT SETNAME app; CLIENT SETINFO lib-name SE.Redis; SELECT 3; ECHO tracer") == "tracer"
    assert "valkey_version" in client.ask("INFO server")
    for key in KEYS:
        assert client.ask(f"DEL {key}; MULTI; {SCRIPT} {key}; SELECT 3; EXEC") == [1, "OK"]
        # A transaction with a condition.
        lines = f"WATCH {key}; GET {key}; MULTI; JSON.SET {{{key}}}:json $ 1; SELECT 3; {SCRIPT} {key}; SELECT 3; EXEC"
        assert client.ask(lines) == ["OK", "OK", 2, "OK"]
    assert client.ask("MSETEX 3 a 1 b 2 c 3 EX 600") == 1
    assert client.ask("MGET a b c") == ["1", "2", "3"]
    assert all(client.ask(f"TTL {key}") > 0 for key in KEYS)


def laravel_flexible(client: Wire) -> None:
    """Laravel 11 stores a value together with its time. phpredis raises an error only if it answers a queued command."""
    names = ["page", "illuminate:cache:flexible:created:page"]
    client.ask(f"SELECT 1; DEL {' '.join(names)}; MULTI")
    queued = [client.ask(f"SETEX {name} 600 new") for name in names]
    client.ask("EXEC")
    assert client.ask(f"MGET {' '.join(names)}") == ["new", "new"] or str(queued[-1]).startswith("CROSSSLOT")


def rueidis(client: Wire) -> None:
    """Its cached read is a transaction, after which the key's change must be reported."""
    client.ask("HELLO 3; CLIENT TRACKING ON OPTIN")
    for key in KEYS:
        assert client.ask(f"SET {key} old; CLIENT CACHING YES; MULTI; PTTL {key}; GET {key}; EXEC") == [-1, "old"]
        client.send(f"SET {key} new")
        assert sorted([client.read(), client.read()], key=str) == ["OK", ["invalidate", [key]]]


def redisson(client: Wire) -> None:
    """It confirms each lock, and waits for its release on a channel with the lock's hash tag."""
    for key in KEYS:
        assert client.ask(f"DEL {key}; {SCRIPT} {key}; WAIT 1 10000") == 1
        assert client.ask(f"EVAL \"return redis.call('PUBLISH', KEYS[2], 0)\" 2 {key} redisson_lock__channel:{{{key}}}") == 0


def shared_connection(cluster: Cluster) -> None:
    """Lettuce and rueidis use one connection for all threads, so in a shard's outage some request is always waiting."""
    entry, silent = cluster.stage.owner("b").forwarding, cluster.stage.owner("a")
    writer = cluster.connect(entry, "MSET a old b old c old")
    client = cluster.connect(entry, "HELLO 3", "CLIENT TRACKING ON", "GET a", "GET b", "GET c")
    silent.pause()
    try:
        client.send("GET a")
        for key in "b", "c":
            writer.ask(f"SET {key} new")
            assert client.read() == ["invalidate", [key]]
    finally:
        silent.resume()
    assert [client.read() for _ in range(3)] == ["old", ["invalidate", ["b"]], ["invalidate", ["c"]]]


def frozen_sentinel(cluster: Cluster) -> None:
    """StackExchange.Redis listens to one Sentinel. If that freezes with the primary, only the end of a replica's connection wakes it."""
    cluster.stage.heal()
    primary = cluster.stage.owner("06S")
    other = next(it.sentinel for it in cluster.nodes if it != primary)
    replicas = [dict(zip(row[::2], row[1::2], strict=True)) for row in Wire(other).ask("SENTINEL REPLICAS mymaster")]
    (replica,) = (cluster.connect(int(it["port"])) for it in replicas)
    primary.pause()
    try:
        assert replica.input.read() == b""
        successor = str(cluster.stage.owner("06S").forwarding)
        eventually("the successor is named", lambda: Wire(other).ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")[1] == successor)
    finally:
        primary.resume()


def play(cluster: Cluster) -> None:
    for scene in stack_exchange, laravel_flexible, rueidis, redisson:
        for port in [0, *(node.forwarding for node in cluster.nodes)]:
            scene(cluster.connect(port))
    shared_connection(cluster)
    frozen_sentinel(cluster)
    print("replays: StackExchange.Redis, Laravel 11, rueidis, Lettuce and Redisson")
