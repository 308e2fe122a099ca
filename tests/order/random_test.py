"""Random pipelines through all nodes behave as on one sequential server. The long test takes --seconds, and both take --seed."""

import random
import time

import pytest

from .cluster import APPLICATIONS
from .workload import Workload

FAILOVERS = (Workload.kill_leader, Workload.transfer_leadership)
ALL_FAULTS = (Workload.move_slots, *FAILOVERS)
STRICT = (*APPLICATIONS, "--client.pipeline_order=strict")
NO_PROFILE = ("--client.mode=standalone", "--limits.max_value_size_bytes=4000000", "--limits.max_steps_per_write=100000000")
VARIANTS = {  # nodes, shards, flags, faults
    "one_node": (1, 1, APPLICATIONS, ()),
    "three_nodes": (3, 1, APPLICATIONS, ()),
    "failovers": (3, 1, APPLICATIONS, FAILOVERS),
    "stable_shards": (3, 3, STRICT, ()),
    "moving_shards": (3, 3, STRICT, ALL_FAULTS),
    "parallel_shards": (3, 3, (*STRICT, "--node.threads=2", "--node.parallel_apply=true"), ALL_FAULTS),
    "five_nodes": (5, 3, STRICT, ALL_FAULTS),
    "per_shard": (3, 3, NO_PROFILE, ALL_FAULTS),
}


def run(start_cluster, variant, seed, seconds):
    """Injects each fault of the variant at least once."""
    nodes, shards, flags, faults = VARIANTS[variant]
    seed = random.randrange(10**9) if seed is None else seed
    print(f"--seed {seed}")
    with Workload(start_cluster(nodes, shards, (*flags, "--cluster.move_mb_per_sec=100")), seed, bool(faults)) as workload:
        deadline = time.monotonic() + seconds
        while True:
            workload.await_pipelines(10 if faults else 200 // nodes)
            for inject in faults:
                inject(workload)
                workload.await_pipelines(10)
            if time.monotonic() >= deadline:
                break
    workload.check(is_strict=flags is not NO_PROFILE)


@pytest.mark.parametrize("variant", ["one_node", "failovers", "moving_shards", "parallel_shards"])
def test_a_short_history_is_sequential(start_cluster, options, variant):
    run(start_cluster, variant, options.seed, 0)


@pytest.mark.long
@pytest.mark.parametrize("variant", VARIANTS)
def test_a_long_history_is_sequential(start_cluster, options, variant):
    run(start_cluster, variant, options.seed, options.seconds or 60)
