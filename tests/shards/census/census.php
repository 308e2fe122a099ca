<?php // phpredis. See ../clients.py.
$client = new RedisCluster(null, ["127.0.0.1:$argv[1]"], 10, 10);
$keys = array_map(fn($i) => "key:$i", range(0, $argv[2] - 1));
foreach ($keys as $key) $client->set($key, $key);
[$found, $size] = [[], 0];
foreach ($client->_masters() as $master) {
    $size += $client->dbSize($master);
    for ($cursor = null; $cursor !== 0;) array_push($found, ...($client->scan($cursor, $master, "*", 50) ?: []));
}
$client->setOption(RedisCluster::OPT_SLAVE_FAILOVER, RedisCluster::FAILOVER_DISTRIBUTE_SLAVES);
$read = array_filter($keys, fn($key) => $client->get($key) === $key);
echo json_encode([count($found), count(array_unique($found)), $size, count($read)]);
