<?php
// Workers on all nodes process the jobs of Laravel's queue.

require __DIR__ . '/support/laravel.php';

use Illuminate\Bus\Queueable;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Queue\InteractsWithQueue;
use Illuminate\Queue\WorkerOptions;

use function App\{done, equal, eventually, kill_leader, laravel, record, recorded, start_worker, step};

class Send implements ShouldQueue
{
    use InteractsWithQueue, Queueable;

    public function __construct(public int $number, public int $takesMs = 1)
    {
    }

    public function handle(): void
    {
        usleep(1000 * $this->takesMs);
        record($this->number);
    }
}

class Flaky implements ShouldQueue
{
    use InteractsWithQueue, Queueable;

    public int $tries = 3;

    public function handle(): void
    {
        record('try ' . $this->attempts());
        if ($this->attempts() < 3) {
            throw new Exception('try again');
        }
    }
}

if (($argv[1] ?? '') === 'worker') {
    // What `php artisan queue:work --tries=5` does. If a worker loses its server after it has taken a job, Laravel
    // counts that as an attempt, and by default there is only one.
    $options = new WorkerOptions(sleep: 0, maxTries: 5);
    laravel((int) $argv[2])['queue.worker']->daemon('redis', 'default', $options);
}

function missing(int $from, int $to): array
{
    return array_values(array_diff(array_map('strval', range($from, $to)), recorded()));
}

$queue = laravel(1)['queue'];
$workers = array_map(fn ($node) => start_worker(__FILE__, $node), [0, 1, 2]);

step('each job is processed once');
foreach (range(1, 20) as $number) {
    $queue->push(new Send($number));
}
$queue->bulk(array_map(fn ($number) => new Send($number), range(21, 40)));
eventually(fn () => missing(1, 40), []);
equal(count(recorded()), 40);

step('a job with a delay waits, and one that fails is tried again');
$queue->later(1, new Send(41));
$queue->push(new Flaky());
eventually(fn () => array_slice(recorded(), 40), ['41', 'try 1', 'try 2', 'try 3']);
eventually(fn () => $queue->size(), 0);

step('no job is lost when the leader is killed');
foreach (range(50, 89) as $number) {
    $queue->push(new Send($number, 20));
}
kill_leader();
eventually(fn () => missing(50, 89), []);
eventually(fn () => (bool) $queue->push(new Send(99)));
eventually(fn () => missing(99, 99), []);
done();
