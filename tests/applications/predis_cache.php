<?php
// A cache on Predis, in a long-running process. After its first write, the client reads from the primary too.
require 'Predis/Autoloader.php';
Predis\Autoloader::register();

function connect(): Predis\Client
{
    $scheme = getenv('APP_CA') ? 'tls' : 'tcp';
    $addresses = array_map(fn ($port) => "$scheme://127.0.0.1:$port", explode(',', getenv('APP_PORTS')));
    $options = ['parameters' => ['password' => getenv('APP_PASSWORD')]];
    $service = getenv('APP_SERVICE');
    if (!$service) {
        return new Predis\Client($addresses[0], $options);
    }
    return new Predis\Client($addresses, $options + ['replication' => 'sentinel', 'service' => $service]);
}

echo 'ok Predis ', Predis\Client::VERSION, "\n";
// The input is a socket, on which PHP would wait for only a minute.
stream_set_timeout(STDIN, 86400);
$client = connect();
while ($line = fgets(STDIN)) {
    $words = explode(' ', trim($line));
    try {
        $reply = $words[0] === 'get' ? $client->get($words[1]) : $client->setex($words[1], 3600, $words[2]);
        echo "ok $reply\n";
    } catch (Exception $error) {
        echo 'error ', strtr($error->getMessage(), "\n", ' '), "\n";
    }
}
