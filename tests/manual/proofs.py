"""What must work for a reader who has followed a block. The mark `then` names these functions."""

import base64
import contextlib
import http.client
import os
import re
import runpy
import shlex
import signal
import socket
import ssl
import sys
import time
import urllib.request
from functools import partial
from unittest import mock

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


def _application(user, password, **tls):
    login = {"username": user, "password": password, "socket_timeout": PATIENCE, **tls}
    plain = redis.Redis("10.0.0.2", db=1, client_name="shop", **login)
    sentinel = redis.Sentinel([("10.0.0.3", 26379)], sentinel_kwargs={"socket_timeout": PATIENCE, **tls}, **login)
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
    tls = {"ssl": True, "ssl_ca_certs": str(stage.home / "prod/application/ca.crt")}
    client = _application("shop", (stage.home / "shop.txt").read_text().strip(), **tls)
    _refuses(client, "GET", "other")
    _refuses(client, "FLUSHALL")
    _refuses(client, "FUNCTION", "FLUSH")
    _refuses(client, "SCRIPT", "FLUSH")
    stage.run("larder cli -n 1 10.0.0.1:6379 set session:other 1")
    assert {key[:5] for key in client.scan_iter()} == {b"shop:"}


def viewer_user(stage: Stage, _block: Block) -> None:
    url = f"rediss://viewer:{(stage.home / 'viewer.txt').read_text().strip()}@10.0.0.2:6379/1"
    client = redis.Redis.from_url(url, ssl_ca_certs=str(stage.home / "prod/application/ca.crt"), socket_timeout=PATIENCE)
    assert client.get("session:other") == b"1" and b"session:other" in list(client.scan_iter())
    _refuses(client, "SET", "session:other", "2")
    _refuses(client, "DEL", "session:other")
    _refuses(client, "FLUSHALL")


def rotation_plans(stage: Stage, _block: Block) -> None:
    """The plan says whether the command ends a rotation or makes another password."""
    rotate = "larder cluster rotate-password --for-user monitor --yes"
    stage.run(f"{rotate} --keep-old")
    assert "only removes the old password" in stage.run(f"{rotate} 2>&1")
    assert "replaces the password" in stage.run(f"{rotate} --dry-run 2>&1")


def administrator_logs_in(stage: Stage, _block: Block) -> None:
    """The status needs a login on every node."""
    eventually(lambda: stage.run("larder cluster status"))


def stopped_by_ctrl_c(stage: Stage, _block: Block) -> None:
    _, server = stage.servers.pop()
    server.send_signal(signal.SIGINT)
    assert server.wait() == 0


def flush_is_undone(stage: Stage, _block: Block) -> None:
    assert stage.run("larder cli exists before after").split()[-1] == "2"


def generated_logins(stage: Stage, _block: Block) -> None:
    """Prometheus, the backup service, and plain, Sentinel and cluster clients get in with the files of `init`."""
    profile = stage.home / "prod"
    _scrape((profile / "monitoring/password").read_text().strip(), ssl.create_default_context(cafile=profile / "monitoring/ca.crt"))
    backup = "larder cluster backup $BACKUP_ADDRESS saved --yes $BACKUP_OPTIONS"
    stage.run(f"(unset LARDER_PROFILE; set -a; . prod/backup.env; {backup})", 1)
    # Nothing listens on that port, as when the machine's own node is down.
    stage.run(f"(unset LARDER_PROFILE; set -a; . prod/backup.env; BACKUP_ADDRESS=127.0.0.1:7999; {backup})", 1)
    # Without the profile's TLS, the node would close the connection instead.
    assert "WRONGPASS" in stage.run("LARDER_SOURCE_PASSWORD=wrong larder compare 10.0.0.1:7000 10.0.0.2:7000 2>&1 || true")
    assert not stage.run("larder cli --user backup config get masterauth").strip()
    tls = {"ssl": True, "ssl_ca_certs": str(profile / "application/ca.crt"), "ssl_check_hostname": True, "socket_timeout": PATIENCE}
    login = {"password": (profile / "passwords/default").read_text().strip(), **tls}
    sentinel = redis.Sentinel([("10.0.0.3", 26379)], sentinel_kwargs=tls)
    plain = redis.Redis.from_url((profile / "application/proxy-url").read_text().strip(), socket_timeout=PATIENCE)
    for client in plain, sentinel.master_for("mymaster", **login), redis.RedisCluster("10.0.0.2", 7000, **login):
        # An open connection would stop a later rotation of its password.
        with client:
            assert client.set("kept", "value")


def proxy_serves(stage: Stage, _block: Block) -> None:
    """The proxy has found the new machine without a reload."""
    with redis.Redis.from_url((stage.home / "prod/application/proxy-url").read_text().strip(), socket_timeout=PATIENCE) as client:
        assert client.get("kept") == b"value"
    eventually(lambda: stage.run("larder cli 10.0.0.4:7000 info proxies | grep proxy_"))


def reloaded_balancer(stage: Stage, _block: Block) -> None:
    """No client stays with the old process of HAProxy, which checks no nodes."""
    application = stage.home / "prod/application"
    url = f"{(application / 'url').read_text().strip()}?ssl_ca_certs={application / 'ca.crt'}"
    client = redis.Redis.from_url(url, socket_timeout=PATIENCE)
    before = client.client_id()
    stage.run("haproxy -D -p haproxy.pid -f prod/application/haproxy-zone-a.cfg -sf $(cat haproxy.pid)")

    def has_reconnected() -> None:
        with contextlib.suppress(redis.ConnectionError):
            client.ping()
        assert client.client_id() != before, "the client is still on its old connection"

    eventually(has_reconnected)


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


def _through_balancer(stage: Stage, port: int = 6379) -> redis.Redis:
    """A client that repeats no request."""
    return redis.Redis("127.0.0.1", port, password=stage.variable("APP_PASSWORD"), retry=Retry(NoBackoff(), 0), socket_timeout=PATIENCE)


def _reaches(client: redis.Redis, *machines: int) -> None:
    try:
        reached = socket.inet_aton(client.client_info()["laddr"].split(":")[0])[3]
    except redis.ConnectionError as error:
        raise AssertionError("HAProxy does not serve") from error
    assert reached in machines, f"the client is on node {reached}, and not on one of {machines}"


def _follows(stage: Stage, replica: int, primary: int) -> None:
    role = stage.run(f"larder cli 10.0.0.{replica}:7000 role").split()
    assert role[1].endswith(f".{primary}") and "connected" in role, f"node {replica} reports {role}"


def _primary(stage: Stage, numbers: list[int]) -> int:
    found = [number for number in numbers if stage.run(f"larder cli 10.0.0.{number}:7000 role").startswith("master")]
    assert found, "no primary"
    return found[0]


def zone_reads(stage: Stage, _block: Block) -> None:
    """Reads stay on node 2, go on while it is silent or stopped, and return to it."""
    client, node = _through_balancer(stage, 6380), dict(stage.servers)[2]

    def are_local() -> None:
        _reaches(client, 2)
        before = client.info("stats")["reader_local_reads"]
        assert all(_through_balancer(stage, 6380).get("zoned") == b"1" for _ in range(10))
        assert client.info("stats")["reader_local_reads"] == before + 10, "reads have left their zone"

    assert _through_balancer(stage).set("zoned", 1)
    eventually(are_local)
    for stop in signal.SIGSTOP, signal.SIGTERM:
        node.send_signal(stop)
        eventually(partial(_reaches, client, 1, 3))
        assert client.get("zoned") == b"1"
        if stop == signal.SIGSTOP:
            node.send_signal(signal.SIGCONT)
        else:
            node.wait(PATIENCE)
            stage.serve("larder server /etc/larder/larder.conf", 2)
        eventually(are_local)


def stopped_sentinel(stage: Stage, _block: Block) -> None:
    """The block's client does not wait for the first node in its list."""
    # host.sh holds the lock until the node has exited.
    stage.run("kill $(cat 10.0.0.1.pid); rm 10.0.0.1.pid; flock 10.0.0.1.log.lock true")
    eventually(partial(_primary, stage, [2, 3]))
    environment = {"LARDER_URL": stage.variable("LARDER_URL")}
    with mock.patch.dict(os.environ, environment), mock.patch("redis.retry.sleep") as backoff, contextlib.chdir(stage.home):
        runpy.run_path(str(stage.home / "sentinel_client.py"))
    assert not backoff.called, "the client waits for a stopped node"


def _probe(number: int, query: str) -> int:
    with contextlib.closing(http.client.HTTPConnection(f"10.0.0.{number}", 8080, PATIENCE)) as connection:
        connection.request("GET", f"/readyz?{query}")
        return connection.getresponse().status


def broken_path(stage: Stage, _block: Block) -> None:
    """A replica that alone cannot reach the primary turns unready, and `status` names the path."""
    primary = _primary(stage, [1, 2, 3])
    replica, third = {1, 2, 3} - {primary}

    def shows(is_broken: bool) -> None:
        for query in "forwarding", "member":
            assert [_probe(number, query) for number in (primary, third, replica)] == [200, 200, 503 if is_broken else 200]
        status = stage.run(f"larder cluster status 10.0.0.{third}:7000 || true")
        assert (f"10.0.0.{replica}:7000 cannot reach 10.0.0.{primary}:7000" in status) == is_broken, status

    for verb in "add", "delete":
        stage.run(f"ip route {verb} blackhole 10.0.0.{primary}", replica)
        eventually(partial(shows, verb == "add"))


def balancer(stage: Stage, _block: Block) -> None:
    """Clients follow the primary through planned failovers, and through a long one after it falls silent."""
    client, primary = _through_balancer(stage), _primary(stage, [1, 2, 3])
    eventually(partial(_reaches, client, primary))
    for number in {1, 2, 3} - {primary}:
        eventually(partial(_follows, stage, number, primary))
        stage.run(f"larder cli 10.0.0.{number}:7000 cluster failover")
        former, primary = primary, number
        eventually(partial(_reaches, client, primary))
        # HAProxy still takes the former primary for one, and has to try another node.
        for _ in range(10):
            _reaches(_through_balancer(stage), primary)
        # Marking a node down also ends an attempt to connect to it, so that must not coincide with the next round.
        eventually(partial(stage.run, f"larder cli 10.0.0.{former}:6379 ping"))
    replicas = sorted({1, 2, 3} - {primary})
    for number in replicas:
        eventually(partial(_follows, stage, number, primary))

    def on_replicas(command: str) -> None:
        for number in replicas:
            stage.run(f"larder cli 10.0.0.{number}:7000 {command}")

    on_replicas("config set cluster-replica-no-failover yes")
    dict(stage.servers)[primary].send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, dict(stage.servers)[primary].pid, os.WSTOPPED)
    try:
        client.ping()
    except redis.ConnectionError:
        pass
    except redis.TimeoutError:
        raise AssertionError("HAProxy leaves a client on a silent node") from None
    else:
        raise AssertionError("the node is not silent")
    # The failover now outlasts two node timeouts, which must not look like a broken path.
    time.sleep(3)
    assert all(_probe(number, "forwarding") == 200 for number in replicas)
    on_replicas("config set cluster-replica-no-failover no")
    eventually(lambda: _reaches(client, _primary(stage, replicas)))
    assert client.set("after", "failover")
    dict(stage.servers)[primary].send_signal(signal.SIGCONT)


def greeting_survives(stage: Stage, _block: Block) -> None:
    eventually(lambda: stage.run("larder cli -p 6380 get greeting | grep -x hello"))


def two_shards(stage: Stage, _block: Block) -> None:
    eventually(lambda: stage.run("larder cluster status | grep 'healthy: 6 nodes, 2 shards, 3 zones'"))
    stage.run("larder cli 10.0.0.4:6379 mset $(seq -f 'page:%g text' 100)")
    assert stage.run("larder cli 10.0.0.4:6379 -n 2 msetnx jobs 1 workers 2").strip() == "1"


def unsharded_database(stage: Stage, _block: Block) -> None:
    assert stage.run("larder cli rename jobs queue").strip() == "OK"
    stage.run("larder cluster database list | grep '0 *unsharded *2 '")
    stage.run("larder down")


def compressed_values(stage: Stage, _block: Block) -> None:
    stage.run(f"larder cli set page {'text' * 500}")
    for number in 1, 2, 3:
        assert stage.run(f"larder cli 10.0.0.{number}:7000 config get value-compression").split()[1] == "zstd"
    assert stage.run("larder cli get page").strip() == "text" * 500


def _script(stage: Stage, interpreter: str, text: str) -> str:
    (stage.home / "proof").write_text(text)
    return stage.run(shlex.join([interpreter, "proof"]))


DJANGO = """
import os
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
settings.SECRET_KEY = "secret"
assert cache.get_or_set("a", 1) == 1 and cache.set_many({"b": 2, "c": 3}) == [] and cache.get("c") == 3
SessionStore().create()
"""


def django_cache(stage: Stage, _block: Block) -> None:
    _script(stage, sys.executable, DJANGO)
    stage.run("larder cli keys ':1:django.contrib.sessions*' | grep sessions")


CELERY = """
from celery.contrib.testing.worker import start_worker
from tasks import add, app
with start_worker(app, perform_ping_check=False, shutdown_timeout=90):
    assert add.delay(1, 2).get(timeout=90) == 3
"""


def celery_job(stage: Stage, _block: Block) -> None:
    _script(stage, sys.executable, CELERY)
    stage.run("larder cli keys 'celery-task-meta-*' | grep celery")


def bullmq_job(stage: Stage, _block: Block) -> None:
    """BullMQ's warnings about the eviction policy come first."""
    assert stage.run("node mail.mjs").endswith("\nSent to Ada\n")


RAILS = """
require "active_support/all"
require "ostruct"
config = OpenStruct.new
eval(File.read("cache.rb"))
ActiveSupport::Cache.lookup_store(*config.cache_store).write("page", "text")
"""


def rails_cache(stage: Stage, _block: Block) -> None:
    _script(stage, "ruby", RAILS)
    assert int(stage.run("larder cli -n 2 ttl page")) > 80_000


SIDEKIQ = """
require "sidekiq"
require "./jobs"
class Mail
  include Sidekiq::Worker
  def perform = File.write("sent", "")
end
Mail.perform_async unless Sidekiq.server?
"""


def sidekiq_job(stage: Stage, _block: Block) -> None:
    (stage.home / "mail.rb").write_text(SIDEKIQ)
    stage.run("ruby mail.rb")
    assert stage.run("larder cli -n 1 llen queue:default").strip() == "1"
    stage.run("sidekiq --require ./mail.rb > sidekiq.log 2>&1 & echo $! > sidekiq.pid")
    eventually((stage.home / "sent").stat)


LARAVEL = r"""<?php
function env($name) { return getenv($name); }
require 'Illuminate/Redis/autoload.php';
$config = (require 'database.php')['redis'];
$redis = new Illuminate\Redis\RedisManager(null, $config['client'], $config);
foreach (['default', 'cache', 'sessions'] as $name) {
    $redis->connection($name)->set('name', $name);
}
"""


def laravel_connections(stage: Stage, _block: Block) -> None:
    _script(stage, "php", LARAVEL)
    for database, name in enumerate(["default", "cache", "sessions"]):
        assert stage.run(f"larder cli -n {database} get name").strip() == name
