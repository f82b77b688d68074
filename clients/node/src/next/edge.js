// The handler in the edge runtime, for which Next.js bundles it with `middleware.js`. That runtime has no sockets, so nothing is cached.
"use strict";

/** @param {string | string[]} tags */
async function revalidate(tags) {
  if (tags.length) throw new Error("larder-cache cannot revalidate in the edge runtime: use the Node.js runtime for this code");
}

function createHandler() {
  return class Handler {
    static get = async () => undefined;
    static set = async () => {};
    static refreshTags = async () => {};
    static getExpiration = async () => Infinity;
    static updateTags = revalidate;

    revalidateTag = revalidate;
    get = async () => null;
    set = async () => {};
    resetRequestCache() {}
  };
}

module.exports = { createHandler };
