"""A new cluster of several primaries, whose nodes have seen no request of an application yet."""

from collections.abc import Sequence

import redis
from stage import PATIENCE, new_cluster


class Shards:
    def __init__(self, count: int, features: Sequence[str] = ()) -> None:
        # No node is replaced, so a short timeout could only take a lease away on a busy machine.
        options = ["cluster-require-full-coverage no", "appendonly yes", "cluster-node-timeout 15000"]
        self.stage = new_cluster(count, 0, *options, features=features)
        self.nodes = self.stage.nodes
        self.forward_ports = [node.forwarding for node in self.nodes]
        self.port = self.forward_ports[0]
        self.client = redis.Redis("127.0.0.1", self.port, socket_timeout=PATIENCE)
        self.ask = self.client.execute_command

    def close(self) -> None:
        for node in self.nodes:
            node.kill()

    def broadcasts(self) -> int:
        """How many parts of invalidations the last node has run."""
        return self.nodes[-1].client.info("commandstats").get("cmdstat_cache._part", {"calls": 0})["calls"]
