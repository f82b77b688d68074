export { Cache } from "./cache.js";
export { CacheError, CacheTimeout, TagsUnsupported } from "./errors.js";
