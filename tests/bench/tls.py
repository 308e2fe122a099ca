"""Measures what TLS between three nodes costs their writes.

Two clusters run at the same time, one with a secret and one without. Each pair of measurements loads both, in
alternating order. The CPU time is that of all three nodes.
"""

import statistics

from . import peers
from .running import OUTPUT, generate

LOADS = ((1, 256), (50, 256), (10, 60_000))  # clients, and bytes of a value


class WithSecret(peers.Seshat):
    flags = ("--cluster.secret=only-for-this-benchmark",)


def measure_pair(clusters, settings, clients):
    figures = {cluster: generate(cluster, settings, "set", "--clients", clients, "--warm-up-ms", int(settings.warm_up * 1000),
                                 "--duration-ms", int(settings.seconds * 1000)) for cluster in clusters}  # fmt: skip
    for each in figures.values():
        if each["errors"]:
            raise RuntimeError(f"{each['errors']} wrong answers; the first: {each['first_error']}")
    return figures


def main(parser):
    parser.add_argument("--pairs", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=2, help="of each measurement")
    settings = parser.parse_args()
    settings.keys, settings.warm_up = 1000, 0.2
    print("with TLS, divided by without: the median of all pairs, and their middle half")
    with peers.Seshat(OUTPUT / "data") as plain, WithSecret(OUTPUT / "data-tls") as tls:
        for clients, settings.value_size in LOADS:
            pairs = [measure_pair((plain, tls) if pair % 2 else (tls, plain), settings, clients) for pair in range(settings.pairs)]
            for figure, title in ("server_cpu_us", "CPU time of a SET"), ("per_second", "SETs a second"):
                low, median, high = statistics.quantiles([pair[tls][figure] / pair[plain][figure] for pair in pairs], n=4)
                print(f"{clients:2} clients, {settings.value_size:5} bytes: {title:18} {median:.2f}  ({low:.2f} to {high:.2f})", flush=True)
