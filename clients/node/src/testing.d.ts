import type { Client } from "./index.js";

/**
 * Stands in for the client of a `Cache` in unit tests. Caches on the same object share their entries, as on a server.
 * It follows the server's rules for leases, stale periods and tags, but neither shortens a TTL at random nor refreshes a value early.
 * Its clock is `Date.now`, so values also expire under fake timers.
 */
export class MemoryClient implements Client {
  /** Answers only the commands that a `Cache` sends. */
  sendCommand(words: (string | Uint8Array)[]): Promise<unknown>;
  /** Lets time pass for the cached values and their leases. */
  advance(seconds: number): void;
  /** Deletes all values with the tags of `larder follow`, as if every table had changed. `waitForFollower` does this. */
  dropFollowed(): void;
  /** Deletes all keys, as between two tests. */
  clear(): void;
}
