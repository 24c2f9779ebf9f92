<?php
// Counts with Predis, which finds the primary through Sentinel. Takes the ports of all sentinels.
//
// Prints each count, and ends when stdin is closed.

require 'Predis/autoload.php';

$sentinels = array_map(fn (string $port): string => "tcp://127.0.0.1:$port?timeout=5", array_slice($argv, 1));
$client = null;
stream_set_blocking(STDIN, false);
while (fgets(STDIN) === false && !feof(STDIN)) {
    try {
        $client ??= new Predis\Client($sentinels, ['replication' => 'sentinel', 'service' => 'orders']);
        // Predis sends its first read to a replica, if there is one, and checks its role.
        $client->get('predis');
        echo $client->incr('predis'), "\n";
    } catch (Predis\ClientException | Predis\Response\ServerException $error) {
        // On a busy machine, an election can outlast its retries.
        fwrite(STDERR, $error->getMessage() . "\n");
        $client = null;
    }
    usleep(20_000);
}
