// ioredis, node-redis or GLIDE, by the name of its package. See ../clients.py.
const [name, host, port, count] = [process.argv[2], "127.0.0.1", ...process.argv.slice(3).map(Number)];
const library = require(name);
const found = [];
let size = 0;

const { connect, look } = {
  ioredis: {
    connect: replicas => new library.Cluster([{ host, port }], { scaleReads: replicas ? "slave" : "master" }),
    async look(client) {
      for (const master of client.nodes("master")) {
        size += await master.dbsize();
        for await (const keys of master.scanStream({ count: 50 })) found.push(...keys);
      }
    },
  },
  "@redis/client": {
    connect: useReplicas => library.createCluster({ rootNodes: [{ socket: { host, port } }], useReplicas }).connect(),
    async look(client) {
      for (const master of await Promise.all(client.masters.map(each => client.nodeClient(each)))) {
        size += await master.dbSize();
        for await (const keys of master.scanIterator({ COUNT: 50 })) found.push(...keys);
      }
    },
  },
  "@valkey/valkey-glide": {
    connect: replicas =>
      library.GlideClusterClient.createClient({
        addresses: [{ host, port }],
        readFrom: replicas ? "preferReplica" : "primary",
        requestTimeout: 10000,
      }),
    async look(client) {
      size = await client.dbsize();
      let cursor = new library.ClusterScanCursor();
      while (!cursor.isFinished()) {
        const page = await client.scan(cursor, { count: 50 });
        cursor = page[0];
        found.push(...page[1]);
      }
    },
  },
}[name];

async function main() {
  const [client, reader] = [await connect(false), await connect(true)];
  const keys = Array.from({ length: count }, (_, i) => `key:${i}`);
  for (const key of keys) await client.set(key, key);
  await look(client);
  let read = 0;
  for (const key of keys) read += (await reader.get(key)) === key;
  console.log(JSON.stringify([found.length, new Set(found).size, size, read]));
  process.exit(0);
}
main();
