// People look at keys and change them with redis-commander.
'use strict';

const { spawn } = require('node:child_process');
const { dirname, join } = require('node:path');
const { createClient } = require('redis');
const {
  equal, eventually, freePort, killLeader, logged, main, node, step, url,
} = require('./support/app');

async function start(address) {
  const port = await freePort();
  const program = join(dirname(require.resolve('redis-commander/package.json')), 'bin/redis-commander.js');
  const server = ['--redis-host', address.host, '--redis-port', address.port, '--redis-db', address.db];
  const page = ['--address', '127.0.0.1', '--port', port, '--nosave', '--noload'];
  spawn('node', [program, ...server, ...page], { stdio: ['ignore', 2, 2] });
  const call = async (path, form) => {
    const response = await fetch(`http://127.0.0.1:${port}/${path}`,
      form ? { method: 'POST', body: new URLSearchParams(form) } : {});
    const text = await response.text();
    if (!response.ok) throw new Error(`${path}: ${response.status} ${text.slice(0, 300)}`);
    return text.startsWith('{') ? JSON.parse(text) : text;
  };
  return async (path, form) => {
    const { connections: [connection] } = await call('connections');
    return call(`apiv2/${path.replace('@', connection.conId)}`, form);
  };
}

main(async () => {
  const client = logged(createClient({ url: url(1) }));
  await client.connect();
  await client.set('user:ada', 'countess');
  await client.set('user:bob', 'builder', { EX: 500 });
  const api = await start(node(0));

  step('it lists keys');
  await eventually(async () => (await api('keystree/@/user:')).data.map((key) => key.text), ['ada', 'bob']);

  step('it shows a value and its time to live');
  await eventually(async () => {
    const { type, value, ttl } = await api('key/@/user:bob');
    return [type, value, ttl > 400];
  }, ['string', 'builder', true]);

  step('it changes a value, and runs a command');
  await api('key/@/user:ada', { keyType: 'string', stringValue: 'programmer' });
  equal(await client.get('user:ada'), 'programmer');
  equal(await api('exec/@', { cmd: 'APPEND user:ada !' }), { data: 11 });

  step('it shows the server');
  const { data: [server] } = await api('server/info');
  equal([server.disabled, server.info.length > 20], [undefined, true]);

  step('it shows the values after the leader was killed');
  killLeader();
  await eventually(async () => (await api('key/@/user:ada')).value, 'programmer!');
});
