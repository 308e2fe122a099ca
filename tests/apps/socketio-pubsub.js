// Socket.IO servers reach each other's visitors by pub/sub, with @socket.io/redis-adapter.
'use strict';

const { createAdapter } = require('@socket.io/redis-adapter');
const { createClient } = require('redis');
const { logged, main, url } = require('./support/app');
const { checkAdapter } = require('./support/socketio');

main(() => checkAdapter(async (node) => {
  const publisher = logged(createClient({ url: url(node) }));
  const subscriber = logged(publisher.duplicate());
  await Promise.all([publisher.connect(), subscriber.connect()]);
  // As in Redis, all databases share their channels, and another Socket.IO may run beside this one.
  return createAdapter(publisher, subscriber, { key: 'chat' });
}));
