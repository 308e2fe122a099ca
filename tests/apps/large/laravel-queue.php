<?php
// Laravel's queue with many jobs: see ../large_test.py.

require __DIR__ . '/../support/laravel.php';

use Illuminate\Bus\Queueable;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Queue\InteractsWithQueue;
use Illuminate\Queue\WorkerOptions;

use function App\{done, equal, eventually, kill_leader, laravel, record, start_worker, step};

class Letter implements ShouldQueue
{
    use InteractsWithQueue, Queueable;

    public string $text;

    public function __construct(public int $number)
    {
        $this->text = base64_encode(random_bytes(750));
    }

    public function handle(): void
    {
        if ($this->number % 10 === 0 && $this->attempts() === 1) {
            throw new Exception('try again');
        }
        equal(strlen($this->text), 1000);
        record("done $this->number");
    }
}

if (($argv[1] ?? '') === 'worker') {
    exit(laravel((int) $argv[2])['queue.worker']->daemon('redis', 'default', new WorkerOptions(sleep: 0, maxTries: 5)));
}

$jobs = (int) getenv('APP_JOBS');
$queue = laravel(1)['queue'];
$half = fn (int $first) => array_map(fn ($number) => new Letter($number), range($first, $first + $jobs / 2 - 1));

step('a queue is cleared');
$queue->bulk($half(0));
equal($queue->clear('default'), $jobs / 2);

step('the jobs are added');
$queue->bulk($half(0));
$now = new DateTime();
foreach ($half($jobs / 2) as $job) {
    $queue->later($now, $job);
}
equal($queue->size(), $jobs);

step('the jobs are processed');
$workers = array_map(fn ($number) => start_worker(__FILE__, $number % 2), range(1, 8));
eventually(fn () => $queue->size() < $jobs * 0.75);
kill_leader();
eventually(fn () => $queue->size(), 0);
done();
