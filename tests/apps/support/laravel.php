<?php
// An application of Laravel with the configuration of a new project, as far as cache and queue need it.

namespace App;

require_once __DIR__ . '/app.php';
require_once 'Illuminate/autoload.php';

use Illuminate\Bus\BusServiceProvider;
use Illuminate\Cache\CacheServiceProvider;
use Illuminate\Config\Repository;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Foundation\Application;
use Illuminate\Queue\QueueServiceProvider;
use Illuminate\Redis\RedisServiceProvider;
use Illuminate\Support\Facades\Facade;

/** Writes the errors of workers to stderr. */
class Errors implements ExceptionHandler
{
    public function report(\Throwable $e)
    {
        fwrite(STDERR, get_class($e) . ': ' . $e->getMessage() . "\n");
    }

    public function shouldReport(\Throwable $e)
    {
        return true;
    }

    public function render($request, \Throwable $e)
    {
        throw $e;
    }

    public function renderForConsole($output, \Throwable $e)
    {
        throw $e;
    }
}

/** The application on a server that uses that node. */
function laravel(int $node): Application
{
    $application = new Application(getenv('APP_DIRECTORY'));
    $application->instance('config', new Repository([
        'database' => ['redis' => [
            'client' => 'phpredis',
            'options' => ['cluster' => 'redis', 'prefix' => 'site_database_'],
            'default' => node($node) + ['database' => database(0)],
            'cache' => node($node) + ['database' => database(1)],
        ]],
        'cache' => [
            'default' => 'redis',
            'stores' => ['redis' => [
                'driver' => 'redis', 'connection' => 'cache', 'lock_connection' => 'default',
            ]],
            'prefix' => 'site_cache',
        ],
        'queue' => [
            'default' => 'redis',
            'connections' => ['redis' => [
                'driver' => 'redis', 'connection' => 'default', 'queue' => 'default',
                'retry_after' => 5, 'block_for' => 1,
            ]],
        ],
    ]));
    $application->singleton(ExceptionHandler::class, Errors::class);
    Facade::setFacadeApplication($application);
    $application->register(BusServiceProvider::class);
    $application->register(CacheServiceProvider::class);
    $application->register(RedisServiceProvider::class);
    $application->register(QueueServiceProvider::class);
    $application->boot();
    return $application;
}

/** Runs `php FILE worker NODE`. A worker ends when it has lost its connection, so it is started again, as by systemd. */
function start_worker(string $file, int $node)
{
    $again = ['sh', '-c', 'while :; do "$@"; sleep 0.2; done', 'sh', 'php', $file, 'worker', "$node"];
    return proc_open($again, [0 => ['file', '/dev/null', 'r'], 1 => STDERR, 2 => STDERR], $pipes);
}
