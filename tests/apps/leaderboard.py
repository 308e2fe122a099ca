"""The players of a game are ranked in sorted sets, with redis-py."""

import random
from concurrent.futures import ThreadPoolExecutor

import redis

from app import DATABASE, done, equal, eventually, kill_leader, node, step

clients = [redis.Redis(*node(number), DATABASE, decode_responses=True) for number in range(3)]
PLAYERS = [f"player:{number}" for number in range(200)]


def play(number):
    """Points of many rounds, added by servers on all nodes at the same time."""
    chosen, points = random.Random(number), dict.fromkeys(PLAYERS, 0)
    for _ in range(20):
        pipeline = clients[number % 3].pipeline()
        for player in chosen.sample(PLAYERS, 10):
            gained = chosen.randint(1, 100)
            points[player] += gained
            pipeline.zincrby("today", gained, player)
        pipeline.execute()
    return points


def ranking(scores):
    """Redis orders equal scores by name."""
    return sorted(((player, float(points)) for player, points in scores.items() if points),
                  key=lambda entry: (entry[1], entry[0]), reverse=True)


step("all points are counted, and the players are ranked by them")
with ThreadPoolExecutor(6) as pool:
    rounds = list(pool.map(play, range(6)))
total = ranking({player: sum(points[player] for points in rounds) for player in PLAYERS})
for client in clients:
    equal(client.zrevrange("today", 0, -1, withscores=True), total)

step("a player's rank is found, and the players next to it")
player, points = total[100]
equal(clients[1].zrevrank("today", player), 100)
equal(clients[1].zscore("today", player), points)
equal(clients[2].zrevrange("today", 98, 102), [name for name, _ in total[98:103]])
equal(clients[0].zcount("today", points, "+inf"), sum(other >= points for _, other in total))

step("only a better score replaces the best one, and days add up to a week")
equal(clients[0].zadd("best", {"ada": 50, "bob": 70}), 2)
clients[1].zadd("best", {"ada": 40, "bob": 90}, gt=True)
equal(clients[2].zrange("best", 0, -1, withscores=True), [("ada", 50.0), ("bob", 90.0)])
clients[0].zadd("yesterday", {"player:0": 100000, "ada": 1})
clients[1].zunionstore("week", ["today", "yesterday"])
equal(clients[2].zrevrange("week", 0, 0), ["player:0"])
equal(clients[2].zremrangebyrank("week", 0, -11), clients[0].zcard("today") + 1 - 10 + (
    0 if clients[0].zscore("today", "player:0") else 1))

step("no point is lost when the leader is killed")
kill_leader()
eventually(lambda: clients[0].zrevrange("today", 0, -1, withscores=True), total)
eventually(lambda: clients[0].zadd("best", {"eve": 100}) or clients[0].zscore("best", "eve"))
equal(clients[0].zrevrange("best", 0, -1), ["eve", "bob", "ada"])
done()
