"""Plays seeded cuts and outages on Larder behind its proxy, and on Valkey directly and behind HAProxy. README.md in the folder above
has the promises."""

import argparse
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial

from loads import Clients, Queues
from sites import BalancedValkey, Larder, Valkey

CUTS = ["cut-machine", "cut-primary", "cut-replica"]
OUTAGES = ["stop-one", "stop-two", "stop-all", "restart-proxy", "kill-proxy"]
PLANNED = ["failover", "rolling-restart"]
OWN_ERRORS = {"LOADING", "UNCERTAIN"}


@contextmanager
def at_rest(load):
    """A kill costs any server the job that it is just sending, and chance would decide which site that hits."""
    load.hold(True)
    time.sleep(0.3)
    yield
    load.hold(False)


def stop(services, seconds, load):
    with at_rest(load):
        for how in (signal.SIGSTOP, signal.SIGKILL):
            for service in services:
                service.is_wanted = False
                service.process.send_signal(how)
    time.sleep(seconds)
    for service in services:
        service.start()


def play(scene, seconds, order, site, load):
    """`order` chooses among the nodes, of which the primary is the first."""
    hosts = site.settle()
    match scene:
        case "cut-machine":
            site.cut(hosts, seconds)
        case "cut-primary":
            site.cut(hosts[:1], seconds)
        case "cut-replica":
            site.cut([hosts[max(order[:2])]], seconds)
        case "stop-one" | "stop-two" | "stop-all":
            victims = [hosts[at] for at in order[: OUTAGES.index(scene) + 1]]
            stop([site.nodes[host] for host in victims if host in site.nodes], seconds, load)
        case "kill-proxy" if site.balancer:
            stop([site.balancer], seconds / 10, load)
        case "restart-proxy" if site.balancer:
            with at_rest(load) if isinstance(load, Queues) else nullcontext():
                site.balancer.stop(signal.SIGTERM)
            site.balancer.start()
        case "failover":
            site.tool("failover", f"{hosts[max(order[:2])]}:7000", "--yes")
        case "rolling-restart":
            site.tool("restart", "--yes")
    site.settle()
    return load.audit()


def judge(scene, own, peers, is_plain):
    """The promises that a round has broken. `peers` has Valkey's outcomes, directly and behind HAProxy, if it has played."""
    faults = list(own.faults)
    allowed = len(peers[scene not in CUTS].lost) if peers else 0
    # Only a plain client is sure to hold no job when its connection ends.
    is_counted = is_plain or scene not in OUTAGES
    if len(own.lost) > allowed and is_counted:
        faults.append(f"{len(own.lost)} jobs are lost, such as {own.lost[0]}; Valkey has lost {allowed}")
    if own.doubled and is_counted:
        faults.append(f"{len(own.doubled)} jobs have run twice, such as {own.doubled[0]}")
    codes = set() if scene in PLANNED else OWN_ERRORS | {code for peer in peers for code, _ in peer.errors}
    faults += [f"{role} has got {code} {count} times" for (code, role), count in own.errors.items() if code not in codes]
    if own.closed and scene in PLANNED:
        faults.append(f"connections were closed: {dict(own.closed)}")
    return faults


def run(options, folder, stack):
    def closing(thing):
        stack.callback(thing.close)
        return thing

    is_planned = set(options.scenes) <= set(PLANNED)
    sites = [closing(Larder(f"{folder}/larder", options.larder, options.proxy or options.larder))]
    if options.queues:
        loads = [closing(Queues(sites[0], options.queues.split(","), options.bullmq, is_planned))]
    else:
        if not is_planned:
            sites += [closing(kind(f"{folder}/{kind.__name__}", options.valkey)) for kind in (Valkey, BalancedValkey)]
        loads = [closing(Clients(site, is_planned)) for site in sites]
    pool = stack.enter_context(ThreadPoolExecutor(len(sites)))
    list(pool.map(lambda load: load.audit(), loads))
    failed, jobs, lost = 0, Counter(), Counter()
    for seed in range(options.seed, options.seed + options.rounds):
        chance = random.Random(seed)
        scene = options.scenes[seed % len(options.scenes)]
        seconds = chance.randint(1, 20)
        outcomes = list(pool.map(partial(play, scene, seconds, chance.sample(range(3), 3)), sites, loads))
        for site, outcome in zip(sites, outcomes):
            jobs[site.name] += outcome.jobs
            lost[site.name] += len(outcome.lost)
        faults = judge(scene, outcomes[0], outcomes[1:], not options.queues)
        counts = " / ".join(f"{len(it.lost)} of {it.jobs}" for it in outcomes)
        length = "" if scene in [*PLANNED, "restart-proxy"] else f" for {seconds} s"
        print(f"seed {seed}: {scene}{length}; lost {counts}", *(f"FAILED: {it}" for it in faults), sep="\n  ", flush=True)
        failed += bool(faults)
    for name, count in jobs.items():
        print(f"{name}: {lost[name]} of {count} jobs lost")
    print(f"{options.rounds - failed} passed, {failed} failed")
    return failed == 0


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("larder")
    parser.add_argument("scenes", nargs="*", help=f"of {CUTS + OUTAGES}, which is the default, or else of {PLANNED}")
    parser.add_argument("--proxy", help="the program of the proxies, if it is another release")
    parser.add_argument("--valkey")
    parser.add_argument("--queues", help="runs these real queues, on Larder alone")
    parser.add_argument("--bullmq", help="the path of bullmq_queue.mjs beside its packages")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=8)
    options = parser.parse_intermixed_args()
    options.scenes = options.scenes or [*CUTS, "cut-machine", *OUTAGES]
    if not any(set(options.scenes) <= set(kind) for kind in (CUTS + OUTAGES, PLANNED)):
        parser.error("name only planned scenes, or only cuts and outages")
    folder = tempfile.mkdtemp(prefix="larder-cuts-")
    print(f"The logs are in {folder} until the check has passed.", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with ExitStack() as stack:
        has_passed = run(options, folder, stack)
    if not has_passed:
        sys.exit(1)
    shutil.rmtree(folder)


main()
