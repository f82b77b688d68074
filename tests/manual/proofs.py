"""What must work for a reader who has followed a block. The mark `then` names these functions."""

import base64
import re
import signal
import socket
import ssl
import urllib.request
from functools import partial

import redis
from pages import Block
from redis.backoff import NoBackoff
from redis.retry import Retry
from stage import PATIENCE, Stage, eventually


def _refuses(client, *command):
    try:
        client.execute_command(*command)
    except redis.exceptions.NoPermissionError:
        return
    raise AssertionError(f"the user may run {command}")


def _application(user, password):
    login = {"username": user, "password": password, "socket_timeout": PATIENCE}
    plain = redis.Redis("10.0.0.2", db=1, client_name="shop", **login)
    sentinel = redis.Sentinel([("10.0.0.3", 26379)], **login)
    for client in plain, sentinel.master_for("mymaster"):
        assert client.ping() and client.info() and client.role()[0] == b"master"
        with client.lock("shop:lock"), client.pipeline() as pipeline:
            pipeline.watch("shop:a")
            pipeline.multi()
            assert pipeline.set("shop:a", 1).get("shop:a").execute() == [True, b"1"]
        client.publish("shop:news", "text")
        assert client.execute_command("CACHE.GET", "shop:page")[0] == b"miss"
        _refuses(client, "CONFIG", "GET", "masterauth")
    assert redis.RedisCluster("10.0.0.1", 7000, **login).get("shop:a") == b"1"
    return plain


def default_user(stage: Stage, _block: Block) -> None:
    client = _application("default", stage.variable("APP_PASSWORD"))
    # Job queues list their workers, and frameworks clear their cache.
    assert client.client_list() and client.flushdb()
    # The chart's Sentinel port wants a login.
    stage.run("larder cli 10.0.0.3:7000 config set sentinel-anonymous no")
    sentinel = redis.Redis("10.0.0.3", 26379, password=stage.variable("APP_PASSWORD"), socket_timeout=PATIENCE)
    assert sentinel.sentinel_masters() and sentinel.sentinel_slaves("mymaster") and sentinel.sentinel_sentinels("mymaster")


def shop_user(stage: Stage, _block: Block) -> None:
    client = _application("shop", (stage.home / "shop.txt").read_text().strip())
    _refuses(client, "GET", "other")
    _refuses(client, "FLUSHALL")
    _refuses(client, "FUNCTION", "FLUSH")
    _refuses(client, "SCRIPT", "FLUSH")
    stage.run("larder cli -n 1 10.0.0.1:6379 set session:other 1")
    assert {key[:5] for key in client.scan_iter()} == {b"shop:"}


def generated_logins(stage: Stage, _block: Block) -> None:
    """Prometheus, the backup service, and Sentinel and cluster clients get in with the files of `init`."""
    profile = stage.home / "prod"
    _scrape((profile / "monitoring/password").read_text().strip(), ssl.create_default_context(cafile=profile / "monitoring/ca.crt"))
    backup = "larder cluster backup $BACKUP_ADDRESS saved --yes $BACKUP_OPTIONS"
    stage.run(f"(unset LARDER_PROFILE; set -a; . prod/backup.env; {backup})", 1)
    assert not stage.run("larder cli --user backup config get masterauth").strip()
    tls = {"ssl": True, "ssl_ca_certs": str(profile / "application/ca.crt"), "ssl_check_hostname": True, "socket_timeout": PATIENCE}
    login = {"password": (profile / "passwords/default").read_text().strip(), **tls}
    sentinel = redis.Sentinel([("10.0.0.3", 26379)], sentinel_kwargs=tls)
    for client in sentinel.master_for("mymaster", **login), redis.RedisCluster("10.0.0.2", 7000, **login):
        assert client.set("kept", "value")


def replaced_at_old_address(stage: Stage, _block: Block) -> None:
    """The first machine returns with an empty disk, and with the files from before the passwords were rotated."""
    stage.run("kill -9 $(cat 10.0.0.1.pid); rm -r 10.0.0.1.pid /var/lib/larder/*", 1)
    stage.run("ssh 10.0.0.1 sudo systemctl restart larder")
    # It may have been the primary, and `apply` refuses to change a cluster until the failover has ended.
    for host in "10.0.0.2", "10.0.0.4":
        eventually(partial(stage.run, f"larder cli {host}:6379 set probe 1 | grep -x OK || exit 1"))
    stage.run("larder cluster apply --yes")
    eventually(lambda: stage.run("larder cluster status"))
    assert stage.run("larder cli get kept").strip() == "value"


def _scrape(password: str, tls: ssl.SSLContext | None = None) -> None:
    login = base64.b64encode(f"monitor:{password}".encode()).decode()
    scheme = "https" if tls else "http"
    request = urllib.request.Request(f"{scheme}://10.0.0.1:8080/metrics", headers={"Authorization": f"Basic {login}"})

    def is_healthy() -> None:
        metrics = urllib.request.urlopen(request, timeout=PATIENCE, context=tls).read().decode()
        assert "\nredis_cluster_verdict 0" in metrics, re.findall(r"(?m)^redis_cluster_(?:verdict|findings).*", metrics)
        assert "\nredis_cluster_state 1" in metrics and "\nredis_slowlog_length" in metrics

    eventually(is_healthy)


def monitor_user(stage: Stage, _block: Block) -> None:
    _scrape(stage.variable("MONITOR_PASSWORD"))


def sizes_user(stage: Stage, _block: Block) -> None:
    stage.run("larder cli 10.0.0.1:6379 mset page:1 a page:2 b")
    printed = stage.run("larder keys redis://sizes:PASSWORD@10.0.0.1:7000")
    assert "page:" in printed, printed


def backup_user(stage: Stage, block: Block) -> None:
    rules = block.text.strip().replace("|", r"\|")
    stage.run(f"larder cluster user set 10.0.0.1:7000 backup on '>secret' {rules}")
    stage.run("larder cluster backup redis://backup:secret@10.0.0.1:7000 limited; larder check limited")
    manifest = (stage.home / "limited/manifest.json").read_text()
    assert "monitor" in manifest and "maxmemory-policy" in manifest, "the backup lacks users or options"


def _from_address(source: str, password: str) -> tuple[int, redis.Redis]:
    """Connects to the balancer. Returns the number of the machine that it reaches, and a client that never reconnects."""

    class Bound(redis.Connection):
        def _connect(self) -> socket.socket:
            return socket.create_connection(("127.0.0.1", 6379), PATIENCE, (source, 0))

    pool = redis.ConnectionPool(Bound, password=password, retry=Retry(NoBackoff(), 0), socket_timeout=PATIENCE)
    client = redis.Redis(connection_pool=pool)
    try:
        return socket.inet_aton(client.client_info()["laddr"].split(":")[0])[3], client
    except redis.ConnectionError as error:
        raise AssertionError("HAProxy does not serve") from error


def _through_balancer(stage: Stage, password: str) -> dict[int, redis.Redis]:
    """One connection to each node, by the number of its machine. Each is made while its node is the primary."""
    clients = {}

    def connect(primary: int) -> None:
        reached = dict(_from_address(f"127.1.0.{low}", password) for low in range(1, 11))
        assert list(reached) == [primary], f"HAProxy sends new connections to {list(reached)}, but {primary} is the primary"
        clients.update(reached)

    first = _primary(stage, [1, 2, 3])
    eventually(partial(connect, first))
    for number in {1, 2, 3} - {first}:
        eventually(partial(_follows, stage, number, list(clients)[-1]))
        stage.run(f"larder cli 10.0.0.{number}:7000 cluster failover")
        eventually(partial(connect, number))
    for number in list(clients)[:-1]:
        eventually(partial(_follows, stage, number, list(clients)[-1]))
    return clients


def _follows(stage: Stage, replica: int, primary: int) -> None:
    role = stage.run(f"larder cli 10.0.0.{replica}:7000 role").split()
    assert role[1].endswith(f".{primary}") and "connected" in role, f"node {replica} reports {role}"


def _primary(stage: Stage, numbers: list[int]) -> int:
    found = [number for number in numbers if stage.run(f"larder cli 10.0.0.{number}:7000 role").startswith("master")]
    assert found, "no primary"
    return found[0]


def balancer(stage: Stage, _block: Block) -> None:
    """New clients go to the primary. Those of a silent node are closed, and the others stay through a long failover."""
    password = stage.variable("APP_PASSWORD")
    clients = _through_balancer(stage, password)
    before = {number: client.client_id() for number, client in clients.items()}
    primary = _primary(stage, list(clients))
    stranded = clients.pop(primary)

    def on_replicas(command: str) -> None:
        for number in clients:
            stage.run(f"larder cli 10.0.0.{number}:7000 {command}")

    # The replicas stay without a primary until HAProxy has judged all nodes.
    on_replicas("config set cluster-replica-no-failover yes")
    dict(stage.servers)[primary].send_signal(signal.SIGSTOP)
    on_replicas("client kill type master")
    try:
        stranded.ping()
    except redis.ConnectionError:
        pass
    except redis.TimeoutError:
        raise AssertionError("HAProxy leaves a client on a silent node") from None
    else:
        raise AssertionError("the node is not silent")
    reached = {_from_address("127.0.0.2", password)[0] for _ in range(10)}
    assert len(reached) == 1, "without a primary, HAProxy spreads the connections of one machine"
    on_replicas("config set cluster-replica-no-failover no")
    eventually(lambda: _primary(stage, list(clients)))
    for number, client in clients.items():
        assert client.client_id() == before[number], "HAProxy has closed the client of a healthy node"
        assert client.set("after", "failover")

    servers, successor = dict(stage.servers), _primary(stage, list(clients))
    servers[primary].send_signal(signal.SIGCONT)
    eventually(partial(_follows, stage, primary, successor))
    servers[successor].kill()
    servers[successor].wait()
    # HAProxy still takes the dead node for healthy, and has to try another.
    for low in range(1, 201):
        _from_address(f"127.2.0.{low}", password)
