<?php
// PHP's session handler and its Memcached class, unmodified: arguments = an open port, and a port with the user app.

function check(bool $holds, string $what): void
{
    if (!$holds) {
        fwrite(STDERR, "failed: $what\n");
        exit(1);
    }
}

[, $open, $closed] = $argv;
ini_set('session.save_handler', 'memcached');
ini_set('session.save_path', "127.0.0.1:$open");
ini_set('session.use_cookies', '0');
ini_set('session.cache_limiter', '');
$client = new Memcached();
$client->addServer('127.0.0.1', (int) $open);

for ($visit = 1; $visit <= 3; $visit++) {
    session_id('visitor');
    check(session_start(), 'the session starts');
    check($client->get('memc.sess.key.lock.visitor') !== false, 'the session is locked');
    $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
    check($_SESSION['visits'] === $visit, 'the session keeps its data');
    session_write_close();
    $_SESSION = [];
}
// A session that has not changed is only touched.
session_start();
session_write_close();
session_start();
check($_SESSION['visits'] === 3, 'a touched session keeps its data');
check(session_destroy() && $client->get('memc.sess.key.visitor') === false, 'the session ends');

$secured = new Memcached();
$secured->setOption(Memcached::OPT_BINARY_PROTOCOL, true);
$secured->setSaslAuthData('app', 'secret');
$secured->addServer('127.0.0.1', (int) $closed);
$values = ['int' => 42, 'float' => 1.5, 'bool' => true, 'array' => ['a' => [1]], 'compressed' => str_repeat('x', 50000)];
foreach ([$client, $secured] as $one) {
    check($one->setMulti($values) && $one->getMulti(array_keys($values)) === $values, 'values keep their types');
    $cas = $one->get('int', null, Memcached::GET_EXTENDED)['cas'];
    check($one->cas($cas, 'int', 43) && !$one->cas($cas, 'int', 44), 'a CAS value works once');
}
echo "PHP: sessions, types in flags, SASL\n";
