// Increments a counter with ioredis, without retries, and with ten requests in flight. See ../libraries_test.py.
const assert = require('assert');
const fs = require('fs');
const Redis = require('ioredis');

const client = new Redis(Number(process.env.PORT), '127.0.0.1', {
  retryStrategy: null, maxRetriesPerRequest: 0, autoResendUnfulfilledCommands: false,
});
let count = 0;

async function increment() {
  while (!fs.existsSync('stop')) {
    const expected = ++count;
    assert.strictEqual(await client.incr('ioredis'), expected);
  }
}

Promise.all(Array.from({ length: 10 }, increment)).then(() => {
  console.log(count);
  client.disconnect();
});
