import type { Client, Options } from "../index.js";

/** Times are seconds. `requestTimeout` is 1 by default. */
export interface HandlerOptions extends Pick<Options, "holdoff" | "maxWait" | "tagScope" | "requestTimeout" | "onEvent" | "onWarning"> {
  /** The longest that an entry is kept, even if Next.js would keep it for ever: one day. */
  maxTtl?: number;
}

/**
 * Returns one handler for both `cacheHandler` and `cacheHandlers`. Its keys begin with `name:`.
 * `connect` is called on first use, and never by `next build` or `next dev`. It must not wait for the connection.
 */
export function createHandler(connect: () => Client, name: string, options?: HandlerOptions): new (context: any) => object;
