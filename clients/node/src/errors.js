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
    super("tags need Larder on every node");
  }
}

module.exports = { CacheError, CacheTimeout, TagsUnsupported };
