"""A new cluster of several primaries, whose nodes have seen no request yet."""

import redis
from stage import PATIENCE, Server, reserve_port, until

SLOTS = 16384


class Shards:
    def __init__(self, count: int) -> None:
        buses = [reserve_port() for _ in range(count)]
        self.forward_ports = [reserve_port() for _ in range(count)]
        options = ["--cluster-enabled", "yes", "--cluster-require-full-coverage", "no", "--appendonly", "yes"]
        self.nodes = [Server(*options, "--cluster-port", bus, "--forward-port", port) for bus, port in zip(buses, self.forward_ports)]
        for at, node in enumerate(self.nodes):
            node.ask("CLUSTER", "ADDSLOTSRANGE", SLOTS * at // count, SLOTS * (at + 1) // count - 1)
            node.ask("CLUSTER", "MEET", "127.0.0.1", self.nodes[0].port, buses[0])
        self.settle()
        self.port = self.forward_ports[0]
        self.client = redis.Redis("127.0.0.1", self.port, socket_timeout=PATIENCE)
        self.ask = self.client.execute_command

    def settle(self) -> None:
        wanted = ["cluster_state:ok", f"cluster_slots_ok:{SLOTS}"]
        until(lambda: all(it in str(node.ask("CLUSTER", "INFO")) for node in self.nodes for it in wanted))

    def close(self) -> None:
        for node in self.nodes:
            node.kill()

    def broadcasts(self) -> int:
        """How many parts of invalidations the last node has run."""
        return self.nodes[-1].client.info("commandstats").get("cmdstat_cache._part", {"calls": 0})["calls"]
