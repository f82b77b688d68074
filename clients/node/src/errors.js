// The errors that index.d.ts describes.
"use strict";

class CacheError extends Error {
  name = "CacheError";
}

class CacheTimeout extends CacheError {
  name = "CacheTimeout";

  constructor(message = "no answer arrived in time: check the server and the loader, or raise the timeout") {
    super(message);
  }
}

class TagsUnsupported extends CacheError {
  name = "TagsUnsupported";

  constructor() {
    super("tags need Larder on every node, and before release 0.8 its option 'cache-tags yes'");
  }
}

module.exports = { CacheError, CacheTimeout, TagsUnsupported };
