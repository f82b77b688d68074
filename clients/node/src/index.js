"use strict";
const { keyOf } = require("./arguments.js");
const { Cache } = require("./cache.js");
const { typedJson } = require("./codecs.js");
const { CacheError, CacheTimeout, TagsUnsupported } = require("./errors.js");
const { Table } = require("./postgres.js");
const { WriteBehind } = require("./write-behind.js");

module.exports = { Cache, CacheError, CacheTimeout, Table, TagsUnsupported, WriteBehind, keyOf, typedJson };
