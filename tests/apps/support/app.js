// What the JavaScript applications share, as app.py for Python: app.py says what they print for `run`.
'use strict';

const { once } = require('node:events');
const { readSync } = require('node:fs');
const { createServer } = require('node:net');
const { inspect, isDeepStrictEqual } = require('node:util');

const kLimitMs = 1000 * process.env.APP_LIMIT_S; // for every wait, including elections

const addresses = (text) => text.split(' ').map((address) => {
  const [host, port] = address.split(':');
  return { host, port: Number(port) };
});

const db = Number(process.env.APP_DATABASES.split(' ')[0]);
const login = process.env.APP_USER && { username: process.env.APP_USER, password: process.env.APP_PASSWORD };
const nodes = addresses(process.env.APP_NODES).map((each) => ({ ...each, db, ...login })); // the leader is the last one
const sentinels = addresses(process.env.APP_SENTINELS);

// Numbers wrap around if there are fewer nodes. Of three nodes, only the last one is killed.
const node = (number) => nodes[number % nodes.length];
const url = (number) => `redis://${node(number).host}:${node(number).port}/${db}`;

const say = (line) => process.stdout.write(`${line.replaceAll('\n', ' | ')}\n`);
const step = (claim) => say(`step ${claim}`);

function killLeader() {
  say('kill leader');
  readSync(0, Buffer.alloc(100));
}

// Clients and libraries emit errors, and need a listener.
const log = (error) => console.error(error);
const logged = (emitter) => emitter.on('error', log);

function fail(error) {
  console.error(error);
  say(`failed ${error.name ?? 'Error'}: ${error.message ?? inspect(error)}`);
  process.exit(1);
}

// Runs the whole application. The process ends with it, even if connections are still open.
function main(test) {
  let ended = false;
  process.on('unhandledRejection', log); // some libraries wait for no reply when they publish
  process.on('uncaughtException', fail);
  process.on('exit', (code) => { if (code === 0 && !ended) say('failed the process ended before the test was done'); });
  test().then(() => {
    ended = true;
    say('done');
    process.exit(0);
  }, fail);
}

const short = (value) => inspect(value, { breakLength: Infinity, maxStringLength: 200 }).slice(0, 400);

function equal(found, expected) {
  if (!isDeepStrictEqual(found, expected)) {
    throw new Error(`expected ${short(expected)}, found ${short(found)}`);
  }
}

const pause = (ms) => new Promise((resolve) => { setTimeout(resolve, ms); });

// Repeats a call, also after errors, until it returns `wanted` or, without `wanted`, a true value.
async function eventually(call, wanted) {
  const deadline = Date.now() + kLimitMs;
  let problem = new Error('no answer in time');
  for (;;) {
    const late = new Promise((_, reject) => {
      setTimeout(() => reject(problem), deadline - Date.now()).unref();
    });
    try {
      const found = await Promise.race([call(), late]);
      if (wanted === undefined ? found : isDeepStrictEqual(found, wanted)) return found;
      problem = new Error(`expected ${wanted === undefined ? 'it' : short(wanted)}, found ${short(found)}`);
    } catch (error) {
      problem = error;
    }
    if (Date.now() >= deadline) throw problem;
    await pause(50);
  }
}

// Starts a web server of express, and returns its address. It sends errors with status 500, and get() throws them.
async function listen(application) {
  application.use((error, request, response, next) => response.status(500).json(error.message));
  const server = application.listen(0, '127.0.0.1');
  await once(server, 'listening');
  return `http://127.0.0.1:${server.address().port}`;
}

async function get(address, headers = {}) {
  const response = await fetch(address, { headers });
  const body = await response.json();
  if (response.status >= 500) throw new Error(body);
  return { body, status: response.status, cookie: response.headers.get('set-cookie')?.split(';')[0] };
}

async function freePort() {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address();
  server.close();
  await once(server, 'close');
  return port;
}

const numbers = (count) => Array.from({ length: count }, (_, i) => i);

module.exports = {
  db, equal, eventually, freePort, get, killLeader, listen, log, logged, main, node, numbers, pause,
  sentinels, step, url,
};
