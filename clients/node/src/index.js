"use strict";
const { Cache } = require("./cache.js");
const { typedJson } = require("./codecs.js");
const { CacheError, CacheTimeout, TagsUnsupported } = require("./errors.js");

module.exports = { Cache, CacheError, CacheTimeout, TagsUnsupported, typedJson };
