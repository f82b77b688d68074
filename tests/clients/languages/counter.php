<?php
// phpredis alone, or under Laravel's cache, for programs.py.
require 'Illuminate/Redis/autoload.php';
require 'Illuminate/Cache/autoload.php';

function connect(string $kind): object
{
    $url = parse_url(getenv('LARDER_URL'));
    $server = ['host' => $url['host'], 'port' => $url['port'], 'password' => rawurldecode($url['pass'])];
    $manager = new Illuminate\Redis\RedisManager(null, 'phpredis', ['default' => $server]);
    if ($kind === 'laravel') {
        return new Illuminate\Cache\Repository(new Illuminate\Cache\RedisStore($manager));
    }
    return $manager->connection()->client();
}

function answer(object $client, string $request, string $word): string
{
    if ($request === 'increment') {
        $count = $client instanceof Redis ? $client->incr($word) : $client->increment($word);
        return is_int($count) ? 'ok' : 'no count';
    }
    $values = array_fill_keys(['price', 'stock', 'title', 'rating'], $word);
    return $client->putMany($values, 600) && $client->many(array_keys($values)) === $values ? 'ok' : 'nothing is stored';
}

echo 'phpredis ', phpversion('redis'), "\n";
$client = null;
while ($line = fgets(STDIN)) {
    try {
        $client ??= connect($argv[1]);
        echo answer($client, ...explode(' ', trim($line))), "\n";
    } catch (RedisException $error) {
        // An exception ends a PHP request, and the next one has a new connection.
        $client = null;
        echo strtr($error->getMessage(), "\n", ' '), "\n";
    }
}
