<?php
// Two web servers share the sessions of their visitors with PHP's extension for Redis.

require __DIR__ . '/support/app.php';

use function App\{database, done, equal, eventually, kill_leader, node, step};

ini_set('session.save_handler', 'redis');
ini_set('session.use_cookies', '0');
ini_set('session.cache_limiter', '');

/** What a request of that visitor does with the session, on a server that uses that node. */
function request(int $node, string $id, callable $page): mixed
{
    session_save_path('tcp://' . implode(':', node($node)) . '?prefix=shop:&database=' . database(0));
    session_id($id);
    session_start();
    try {
        return $page();
    } finally {
        session_write_close();
        $_SESSION = [];
    }
}

$visit = function () {
    return [$_SESSION['name'] ?? 'nobody', $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1];
};

step('a visitor who logs in to one server is logged in to the other, too');
request(0, 'ada1815', fn () => $_SESSION = ['name' => 'Ada', 'basket' => ['Äpfel' => 3]]);
equal(request(2, 'ada1815', $visit), ['Ada', 1]);
equal(request(0, 'ada1815', $visit), ['Ada', 2]);
equal(request(1, 'ada1815', fn () => $_SESSION['basket']), ['Äpfel' => 3]);
equal(request(1, 'bob1900', $visit), ['nobody', 1]);

step('a session that is locked is free again after each request');
ini_set('redis.session.locking_enabled', '1');
equal(request(0, 'ada1815', $visit), ['Ada', 3]);
equal(request(1, 'ada1815', $visit), ['Ada', 4]);

step('visitors stay logged in after the leader was killed');
kill_leader();
eventually(fn () => request(0, 'ada1815', $visit)[0], 'Ada');

step('after a logout, the session is gone on both servers');
request(0, 'ada1815', fn () => session_destroy());
equal(request(1, 'ada1815', $visit), ['nobody', 1]);
done();
