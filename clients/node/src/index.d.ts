export type Key = string | number;

/** A client of ioredis or node-redis, for one server, Sentinel or a cluster. */
export interface Client {
  sendCommand(...args: never[]): unknown;
}

export interface Codec {
  encode(value: any): string | Uint8Array;
  /** The data is a Buffer. */
  decode(data: Uint8Array): unknown;
}

/** How `typedJson` stores the instances of a class. `encode` may return anything that the codec can store. */
export interface Conversion {
  type: abstract new (...args: any[]) => unknown;
  encode(value: any): unknown;
  decode(stored: any): unknown;
}

/** The default codec, with further classes. It keeps Date, Set, Map, Buffer, URL, bigint, NaN, undefined and the given classes, and refuses others. */
export function typedJson(classes?: Record<string, Conversion>): Codec;

/** The counters of a cache, which the caching guide describes. */
export type Counter = "hits" | "staleHits" | "outageHits" | "misses" | "loads" | "loadErrors" | "waits" | "fallbacks" | "refusedStores" | "failedInvalidations";
export type Stats = Record<Counter | "loadSeconds" | "queuedInvalidations", number>;

/** Times are seconds. */
export interface Options extends Pick<Policy, "ttl" | "stale"> {
  /** The tags of a key, which each of its values gets besides those of the call that stores it. */
  tags?: (key: any) => readonly string[];
  /** By default, JSON with the types of `typedJson`. */
  codec?: Codec;
  /** Only caches with the same scope share their tags. By default, those of the whole database do, or those whose names have the same text before their first colon. */
  tagScope?: string;
  /** A value whose load begins within this time after its invalidation is cached only until that time ends, because the commit may come late: 5. */
  holdoff?: number;
  /** After this time the waiters for another caller's load share one of their own, and start one more after twice this time, and so on: 2, or a third of a shorter `timeout`. */
  maxWait?: number;
  /** The deadline of each call: 30, or three times `maxWait` if that is more. */
  timeout?: number;
  /** A read goes to the loader if the server has not answered in this time: 2. An invalidation is queued after 2.5 times as long. */
  requestTimeout?: number;
  /** How long the lease of a process that has died remains: 10. */
  lease?: number;
  /** How long a running load keeps extending its lease: 300. */
  maxLoadTime?: number;
  /** The most concurrent loads of any kind. Further ones wait until their `timeout`: no limit. */
  maxLoads?: number;
  /** The most concurrent loads while the server is unavailable: no limit. */
  maxFallbackLoads?: number;
  /** Refreshes a value in the background while its caller gets the old one: false. The loader must then not depend on its caller's request. */
  backgroundRefresh?: boolean;
  /** Runs each loader in the background, which its argument starts, as within a request context of its own. */
  aroundRefresh?: (refresh: () => Promise<void>) => unknown;
  /** The most refreshes in the background at a time. Beyond that, stale values are served without one: 100. */
  maxRefreshes?: number;
  /** After a failed refresh, how long this cache serves the old value before it tries again: 1. */
  refreshPause?: number;
  /** The largest share by which a TTL is shortened at random: 0.1. */
  jitter?: number;
  /** Turns the local cache on, and is the longest that it keeps a copy. The server's notice of a change drops the copy earlier. */
  localTtl?: number;
  /** The most entries in the local cache, and the most that are kept for an outage: 1,000. */
  localSize?: number;
  /** While the server is down, serves the last values for this long after they were known to be valid, and queues invalidations without an error: 0. */
  outageTtl?: number;
  /** A client of the reader port, which then serves the fresh values. They may miss other processes' changes of the last two seconds. */
  readClient?: Client;
  /** Values of more bytes than this are stored and sent compressed with LZ4: none. */
  compressAbove?: number;
  /** Receives the name of a counter whenever it grows by one. */
  onEvent?: (counter: Counter) => void;
  /** Receives warnings, instead of `console.warn`. */
  onWarning?: (message: string) => void;
}

export interface Policy<V = any> {
  /** The seconds for which a value is fresh, or a function that chooses them for each value. If that returns 0, the value is not stored. The default is that of the cached function that has the key, or else the cache's. */
  ttl?: number | ((value: V) => number);
  /** The further seconds for which it is served during a refresh, or if that fails. The default is 0. */
  stale?: number;
  tags?: readonly string[];
  /** Ends this call, which rejects with the signal's reason. Other callers of the key are not affected. */
  signal?: AbortSignal;
}

export interface Load {
  /** Adds tags to what the loader returns. */
  addTags(...tags: string[]): void;
  /** Says that the data may be this many seconds older than the load, as in an open transaction or on a standby that lags. */
  addAge(seconds: number): void;
  /** Is aborted when no caller in this process waits for the load any more. A refresh first gets `maxLoadTime` to finish. */
  readonly signal: AbortSignal;
}

export type Loader<K, V> = (key: K, load: Load) => V | PromiseLike<V>;
/** A loader's `undefined` is cached and returned as `null`. */
export type Cached<V> = V extends undefined ? null : V;

export interface CachedFunction<A extends unknown[], V, This = unknown> {
  (this: This, ...args: A): Promise<Cached<V>>;
  /** Invalidates the result for these arguments. If the key depends on `this`, use `invalidate.call(object, ...)`. */
  invalidate(...args: A): Promise<void>;
}

/** The keys that begin with `name:`. Create it once, and share it. */
export class Cache {
  constructor(client: Client, name: string, options?: Options);
  /** Returns the cached value, or else caches and returns the loader's. */
  getOrLoad<K extends Key, V>(key: K, loader: Loader<K, V>, policy?: Policy<Cached<V>>): Promise<Cached<V>>;
  /** Loads the missing keys together. A key that the loader leaves out is cached as `null`. */
  getManyOrLoad<K extends Key, V>(keys: readonly K[], loader: Loader<K[], Map<K, V>>, policy?: Policy<Cached<V> | null>): Promise<Map<K, Cached<V> | null>>;
  /** Loads the keys that are missing or stale, in batches of 100 by default, and returns how many it has stored. It rejects if the cache or the loader fails. */
  warm<K extends Key, V>(keys: Iterable<K> | AsyncIterable<K>, loader: Loader<K[], Map<K, V>>, policy?: Policy<Cached<V> | null> & { batchSize?: number }): Promise<number>;
  /** Returns the fresh cached value, or else `undefined`, as also in an outage. It neither loads nor waits. */
  get<V = unknown>(key: Key): Promise<Cached<V> | undefined>;
  /** Caches a value that the database has committed, and voids the key's running loads. */
  set(key: Key, value: unknown, policy?: Omit<Policy, "signal">): Promise<void>;
  /** Does what `set` does for several keys, in one round trip. It is not atomic. */
  setMany(values: Iterable<readonly [Key, unknown]>, policy?: Omit<Policy, "signal">): Promise<void>;
  /** Runs `write`, which commits a change and returns the new value, and caches that unless another write may be newer. `version` must grow with each commit of the key. */
  writeThrough<K extends Key, V>(key: K, write: (key: K, tools: Pick<Load, "addTags">) => V | PromiseLike<V>, policy?: Omit<Policy<V>, "signal"> & { version?: (value: NonNullable<V>) => number | bigint }): Promise<Cached<V>>;
  /** Loads and caches a value even if the cached one is fresh, which other callers get meanwhile. It rejects if the cache or the loader fails. */
  refresh<K extends Key, V>(key: K, loader: Loader<K, V>, policy?: Policy<Cached<V>>): Promise<Cached<V>>;
  /** Caches a function under the key and policy that `describe` derives from its arguments. A call rejects if the key omits one, or a destructured property, whose position or name is not in `ignore`. */
  cached<A extends unknown[], V, This = unknown>(
    fn: (this: This, ...args: A) => V | PromiseLike<V>,
    describe: (this: This, ...args: A) => Policy<Cached<V>> & { key: Key },
    options?: { ignore?: readonly (number | string)[] },
  ): CachedFunction<A, V, This>;
  /** Returns this object's counters. */
  stats(): Stats;
  /** Deletes keys, and keeps their running loads from being stored. After a `CacheError`, the cache repeats that by itself. */
  invalidate(...keys: Key[]): Promise<void>;
  /** Invalidates the entries with any of the tags, in all caches of the tag scope. */
  invalidateTags(...tags: string[]): Promise<void>;
  /** Invalidates this cache's keys that match a glob pattern. The server examines all of its keys. */
  invalidateMatching(pattern: string): Promise<void>;
  /**
   * Waits until `larder follow` has invalidated what the commits so far have outdated, and returns false after `timeout`, 10 seconds by default.
   * `run` must execute and commit a statement on the database's primary. `database` is the follower's name.
   */
  waitForFollower(database: string, run: (sql: string) => unknown, timeout?: number): Promise<boolean>;
  /** Ends the background work and its connections, but not the client. It rejects with `CacheError` if one of this cache's invalidations is still pending. */
  close(): Promise<void>;
}

/** Names the tags that `larder follow` invalidates. The method for a row must fit the type of its column, or no change invalidates the tag. */
export class Table {
  /** `database` is the follower's name, by default that of its database. The schema is `public` by default. */
  constructor(database: string, name: string, schema?: string);
  /** For a query that may read any row. */
  all(): string;
  /** For a query that reads only the rows with this value in a column of the type smallint, integer or bigint. */
  integer(column: string, value: number | bigint | string): string;
  /** The same for uuid. */
  uuid(column: string, value: string): string;
  /** The same for text and varchar. */
  text(column: string, value: string): string;
}

/** The last write of a key. */
export interface Change<V = any> {
  key: Key;
  /** `null` stands for a deletion. */
  value: V | null;
  /** Grows with each write to the queue. */
  version: number;
}

/** A write that the database has refused, or that cannot be decoded. The value of the latter is its bytes. */
export interface DeadLetter<V = any> extends Change<V> {
  error: string;
  id: string;
}

export interface QueueOptions extends Pick<Policy, "ttl" | "stale"> {
  /** Whether an error of `save` means that the database will never accept a row, which then becomes a dead letter. By default, each row is tried for ever. */
  refused?: (error: any) => unknown;
  /** The most changes in one call of `save`: 500. */
  batchSize?: number;
  /** How long an idle worker waits before it looks for writes: 0.1. */
  interval?: number;
  /** With this many pending keys and dead letters, writes of further keys are rejected: 100,000. */
  maxPending?: number;
  /** Says that `save` updates only rows with a lower `version`, or that each key is written in one region only. Regions refuse the writes otherwise. */
  severalRegions?: boolean;
}

/** A queue of writes on the server, which a worker gives to `save` in batches. From its creation on, the cache's loads return the pending writes. */
export class WriteBehind<V = any> {
  constructor(cache: Cache, save: (changes: Change<V>[]) => unknown, options?: QueueOptions);
  /** Queues a key's new value, or `null` for its deletion. After a `CacheError`, the write may or may not be queued. */
  write(key: Key, value: V | null, options?: { tags?: readonly string[] }): Promise<void>;
  /** Saves writes until `stop` is called or the cache is closed. One worker of a queue is active, and the others stand by. */
  run(): Promise<void>;
  /** Lets `run` end after its current batch, for good. The remaining writes wait for another worker. */
  stop(): void;
  /** Saves writes, or waits for the active worker, until the queue is empty. It rejects with `CacheTimeout` after 30 seconds by default. */
  flush(timeout?: number): Promise<void>;
  /** Asks the server for the numbers of pending keys and of dead letters. */
  stats(): Promise<{ pending: number; deadLetters: number }>;
  /** Returns the oldest refused writes, 100 by default. They stay until they are discarded. */
  deadLetters(count?: number): Promise<DeadLetter<V>[]>;
  discard(...letters: DeadLetter<V>[]): Promise<void>;
}

/** An operation of the cache has failed. If it was an invalidation, the cache repeats it in the background. */
export class CacheError extends Error {}
/** No value arrived before the call's deadline. */
export class CacheTimeout extends CacheError {}
/** The server is not Larder, or has tags turned off. */
export class TagsUnsupported extends CacheError {}

/** Returns a text for a key that only equal values share. It takes arrays, plain objects, Set, Map, Date, URLSearchParams and more, and throws a `TypeError` for other classes. */
export function keyOf(...values: unknown[]): string;
