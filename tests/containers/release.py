"""An installation of the chart, and the client that checks it."""

import itertools
import json
import random
import signal
import threading
import time
from collections.abc import Callable
from subprocess import Popen
from typing import Any

import redis
from control_plane import NAMESPACE, Object
from kubelet import Kubelet, Pod
from redis.backoff import NoBackoff
from redis.retry import Retry
from sandbox import PACKAGING, until

CHART = str(PACKAGING / "helm")
# `helm template` cannot keep generated passwords, so the chart refuses it without these.
OWN_SECRETS = "--set=auth.existingSecret=login,nodes.existingSecret=nodes"
FILLER_BYTES = 16000


class Release:
    """One installation of the chart."""

    def __init__(self, kubelet: Kubelet, name: str, values: Object, chart: str = CHART) -> None:
        self.kubelet, self.plane, self.name, self.values = kubelet, kubelet.plane, name, values
        self.host, self.chart = f"{name}.{NAMESPACE}.svc", chart
        assert f"@{self.host}:6379" in self.upgrade()
        assert kubelet.behind(self.host), "Helm has returned before the Service has a ready pod"
        self.password = self.plane.secret(values.get("auth", {}).get("existingSecret", f"{name}-auth"))["password"]

    def helm(self, values: Object, succeeds: bool, timeout: str = "10m") -> str:
        file = self.plane.folder / "values.json"
        file.write_text(json.dumps(values))
        words = ["upgrade", "--install", self.name, self.chart, f"--values={file}", "--wait", f"--timeout={timeout}"]
        return self.plane.helm(*words, succeeds=succeeds)

    def upgrade(self, **values: Any) -> str:
        self.values = self.values | values
        return self.helm(self.values, succeeds=True)

    def uninstall(self) -> None:
        self.plane.helm("uninstall", self.name)
        until("the pods are gone", lambda: not any(self.pods(one) for one in ["node", "apply", "haproxy", "watch"]))

    def pods(self, component: str = "node") -> list[Pod]:
        labels = {"app.kubernetes.io/instance": self.name, "app.kubernetes.io/name": f"larder-{component}"}
        return [pod for pod in list(self.kubelet.pods.values()) if labels.items() <= pod.metadata["labels"].items()]

    def plans(self) -> str:
        """All that `apply` has printed, in any of its pods."""
        pods = [one for one in self.kubelet.sandbox.containers if one.names[0].startswith(f"{self.name}-apply")]
        return "".join(pod.log.read_text() for pod in pods if pod.log.exists())

    def connect(self, port: int = 6379, pod: Pod | None = None, password: str = "") -> Any:
        """A plain client of one pod, or of the Service."""
        pods = [pod] if pod else self.kubelet.behind(self.host)
        if not pods:
            raise redis.ConnectionError("the Service has no ready pod")
        if port == 7000:
            # A removed pod stays behind the Service until its probe fails, and closes only the ports that forward.
            pods = [min(pods, key=lambda one: one.name)]
        options: Object = {"socket_timeout": 60, "socket_connect_timeout": 30, "retry": Retry(NoBackoff(), 0)}
        if "tls" in self.values:
            options |= {"ssl": True, "ssl_ca_certs": str(self.plane.ca), "ssl_check_hostname": False}
        return redis.Redis(random.choice(pods).address, port, password=password or self.password, **options)

    def primaries(self) -> list[Pod]:
        return [pod for pod in self.pods() if self.connect(7000, pod).info("replication")["role"] == "master"]

    def has_shape(self) -> bool:
        shards, replicas = self.values.get("shards", 1), self.values.get("replicas", 2)
        nodes = self.connect(7000).execute_command("CLUSTER NODES").values()
        sizes = [sum(one["master_id"] == owner["node_id"] for one in nodes) for owner in nodes if owner["slots"]]
        return sizes == [replicas] * shards and len(nodes) == len(self.pods()) == shards * (replicas + 1)

    def assert_apart(self) -> None:
        """No machine has two copies of a shard."""
        places = [(self.connect(7000, pod).info()["master_replid"], pod.spec["nodeName"]) for pod in self.pods()]
        assert len(set(places)) == len(places), places

    def await_whole(self) -> None:
        def is_whole() -> bool:
            are_ready = all(pod.is_ready for pod in self.pods() + self.pods("apply"))
            # The Service learns of ready pods a moment later.
            return are_ready and bool(self.kubelet.behind(self.host)) and self.has_shape()

        until("the cluster is as declared", is_whole, seconds=400, pause=1)

    def fill(self) -> None:
        """Writes until every shard evicts."""
        client, primaries = self.connect(), [self.connect(7000, pod) for pod in self.primaries()]
        for primary, evicted in [(one, one.info("stats")["evicted_keys"]) for one in primaries]:
            while primary.info("stats")["evicted_keys"] == evicted:
                pipeline = client.pipeline(transaction=False)
                for _ in range(20):
                    pipeline.set(f"filler:{random.getrandbits(64)}", bytes(FILLER_BYTES), ex=86400)
                pipeline.execute()

    def filler_bytes(self) -> int:
        return len(self.connect().keys("filler:*")) * FILLER_BYTES


class Checker(threading.Thread):
    """Increments each of many keys once, through every pod of the Service. An acknowledged key must hold 1 for good."""

    def __init__(self, release: Release) -> None:
        super().__init__(daemon=True)
        self.release, self.ends, self.numbers = release, threading.Event(), itertools.count()
        self.acknowledged: list[str] = []
        self.errors: list[tuple[Popen[bytes], redis.RedisError]] = []
        self.last_success: dict[Pod, float] = {}

    def run(self) -> None:
        writers: dict[Popen[bytes], threading.Thread] = {}
        while not self.ends.wait(0.2):
            for pod in self.release.kubelet.behind(self.release.host):
                if (process := pod.process) and not (process in writers and writers[process].is_alive()):
                    writers[process] = threading.Thread(target=self.write, args=[pod, process], daemon=True)
                    writers[process].start()
        for writer in writers.values():
            writer.join()

    def write(self, pod: Pod, process: Popen[bytes]) -> None:
        """Uses one connection, which stays open when the Service drops the pod."""
        try:
            with self.release.connect(pod=pod) as client:
                for _ in range(100):
                    key = f"checked:{next(self.numbers)}"
                    assert client.incr(key) == 1
                    self.acknowledged.append(key)
                    self.last_success[pod] = time.monotonic()
                    if self.ends.wait(0.2):
                        return
        except redis.RedisError as error:
            self.errors.append((process, error))

    def await_writes(self, is_expected: Callable[[Pod], bool] = lambda _: True) -> None:
        begun, pods = time.monotonic(), [pod for pod in self.release.pods() if pod.process and is_expected(pod)]
        until("each pod takes writes", lambda: all(self.last_success.get(pod, 0) > begun + 1 for pod in pods))

    def audit(self, release: Release) -> None:
        client, keys = release.connect(), list(self.acknowledged)
        for start in range(0, len(keys), 200):
            batch = keys[start : start + 200]
            wrong = {key: value for key, value in zip(batch, client.mget(batch), strict=True) if value != b"1"}
            assert not wrong, f"lost or doubled: {wrong}"

    def passed(self, step: str, is_planned: bool = True) -> None:
        self.await_writes()
        self.audit(self.release)
        errors, self.errors = self.errors, []
        print(f"  {time.strftime('%X')} {step}: {len(self.acknowledged)} writes kept, {len(errors)} failed")
        for process, error in errors:
            if process.returncode is None:
                # A write that was forwarded to a lost pod ends in an error or a closed connection, but never hangs.
                assert not is_planned and not isinstance(error, redis.TimeoutError), error
            elif process.returncode != -signal.SIGKILL:
                # A pod that leaves closes its connections, but refuses no request.
                assert type(error) is redis.ConnectionError, error
