<?php
// What the PHP applications share, as app.py for Python: app.py says what they print for `run`.

namespace App;

define('App\LIMIT_S', (int) getenv('APP_LIMIT_S')); // for every wait, including elections

ini_set('display_errors', 'stderr');
error_reporting(E_ALL & ~E_DEPRECATED & ~E_USER_DEPRECATED); // libraries may be older than this PHP

// Warnings are errors here: the extension for Redis only warns when it can't store a session.
set_error_handler(function (int $level, string $text, string $file, int $line) {
    if (!(error_reporting() & $level)) {
        return false;
    }
    throw new \ErrorException($text, 0, $level, $file, $line);
});

set_exception_handler(function (\Throwable $error) {
    fwrite(STDERR, "$error\n");
    say('failed ' . get_class($error) . ': ' . str_replace("\n", ' | ', $error->getMessage()));
    exit(1);
});

function say(string $line): void
{
    fwrite(STDOUT, "$line\n");
}

function step(string $claim): void
{
    say("step $claim");
}

function done(): void
{
    say('done');
}

function kill_leader(): void
{
    say('kill leader');
    fgets(STDIN);
}

/** Host and port. Numbers wrap around if there are fewer nodes. Of three nodes, only the last one is killed. */
function node(int $number): array
{
    $nodes = explode(' ', getenv('APP_NODES'));
    [$host, $port] = explode(':', $nodes[$number % count($nodes)]);
    return ['host' => $host, 'port' => (int) $port];
}

/** The application's database (0), or its second one (1). */
function database(int $which): string
{
    return explode(' ', getenv('APP_DATABASES'))[$which];
}

function equal(mixed $found, mixed $expected): void
{
    if ($found !== $expected) {
        throw new \Exception('expected ' . json_encode($expected) . ', found ' . json_encode($found));
    }
}

/** Repeats a call, also after errors, until it returns what is wanted. */
function eventually(callable $call, mixed $wanted = true): void
{
    $deadline = microtime(true) + LIMIT_S;
    while (true) {
        try {
            equal($call(), $wanted);
            return;
        } catch (\Throwable $error) {
            if (microtime(true) > $deadline) {
                throw $error;
            }
        }
        usleep(50000);
    }
}

// Workers write what they did to a file, because the store is what is tested.
function record(string $line): void
{
    file_put_contents(getenv('APP_DIRECTORY') . '/record', "$line\n", FILE_APPEND | LOCK_EX);
}

function recorded(): array
{
    $file = getenv('APP_DIRECTORY') . '/record';
    $lines = file_exists($file) ? file($file, FILE_IGNORE_NEW_LINES) : [];
    sort($lines, SORT_NATURAL);
    return $lines;
}
