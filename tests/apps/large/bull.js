// Bull with many jobs: see ../large_test.py.
'use strict';

const Queue = require('bull');
const { equal, logged, main, node, step } = require('../support/app');
const { addAndProcess, kJobs, kLocks, send } = require('../support/many_jobs');

main(async () => {
  const open = (number) => logged(new Queue('mail', { redis: node(number), settings: kLocks }));
  const queue = open(1);
  await addAndProcess(queue, (number) => open(number).process('*', 16, send));

  step('the old jobs are removed');
  equal((await queue.clean(0, 'completed')).length, kJobs / 2);
  await queue.obliterate();
  equal(await queue.client.keys('bull:mail:[0-9]*'), []);
});
