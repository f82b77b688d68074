// Converts between a value and an LZ4 block behind its length, which is what the Rust client and the server use.
"use strict";

const MATCH_MIN = 4;
const DISTANCE_MAX = 65_535;
// The format demands that a block ends with 5 literals, and that no match begins in its last 12 bytes.
const LAST_LITERALS = 5;
const LAST_MATCH = 12;
const HASH_BITS = 13;
const EXPANSION_MAX = 256;
/** Below this length, a loop is faster than a call of `copy`. */
const SHORT = 48;

/** @param {Buffer} input */
function compress(input) {
  const output = Buffer.allocUnsafe(input.length + Math.ceil(input.length / 255) + 20);
  /** For each hash of four bytes, one more than the place where they were last seen. */
  const seen = new Uint32Array(1 << HASH_BITS);
  let end = output.writeUInt32LE(input.length);
  let written = 0;

  /** Writes the part of a length that its four bits in the token cannot hold. @param {number} length */
  function writeRest(length) {
    for (let rest = length - 15; rest >= 0; rest -= 255) output[end++] = Math.min(rest, 255);
  }

  /** @param {number} until @param {number} matchLength */
  function writeLiterals(until, matchLength) {
    output[end++] = (Math.min(until - written, 15) << 4) | Math.min(matchLength, 15);
    writeRest(until - written);
    end += input.copy(output, end, written, until);
  }

  for (let at = 0; at < input.length - LAST_MATCH; ) {
    const word = input.readInt32LE(at);
    const hash = Math.imul(word, 0x9e3779b1) >>> (32 - HASH_BITS);
    const from = seen[hash] - 1;
    seen[hash] = at + 1;
    if (from < 0 || at - from > DISTANCE_MAX || input.readInt32LE(from) !== word) {
      // The steps grow within data that does not compress.
      at += 1 + ((at - written) >> 7);
      continue;
    }
    let length = MATCH_MIN;
    while (at + length < input.length - LAST_LITERALS && input[from + length] === input[at + length]) length++;
    writeLiterals(at, length - MATCH_MIN);
    end = output.writeUInt16LE(at - from, end);
    writeRest(length - MATCH_MIN);
    written = at += length;
  }
  writeLiterals(input.length, 0);
  return output.subarray(0, end);
}

/** Anybody who may write the key can have written the block, so nothing in it is trusted. @param {Buffer} input */
function decompress(input) {
  const damaged = () => new RangeError("the compressed value is damaged");
  if (input.length < 5 || input.readUInt32LE(0) > EXPANSION_MAX * input.length) throw damaged();
  const output = Buffer.allocUnsafe(input.readUInt32LE(0));
  let [at, end] = [4, 0];

  /** @param {number} bits The four bits of the token. */
  function readLength(bits) {
    let length = bits;
    for (let more = bits === 15; more; more = input[at++] === 255) {
      if (at >= input.length) throw damaged();
      length += input[at];
    }
    return length;
  }

  while (at < input.length) {
    const token = input[at++];
    const literals = readLength(token >> 4);
    if (at + literals > input.length || end + literals > output.length) throw damaged();
    if (literals < SHORT) for (let step = 0; step < literals; step++) output[end + step] = input[at + step];
    else input.copy(output, end, at, at + literals);
    at += literals;
    end += literals;
    if (at === input.length && end === output.length) return output;
    if (at + 2 > input.length) break;
    const distance = input[at++] | (input[at++] << 8);
    const length = readLength(token & 15) + MATCH_MIN;
    if (!distance || distance > end || end + length > output.length) break;
    // A match may overlap its own output, which repeats it.
    if (length < SHORT || distance < length) for (let step = 0; step < length; step++) output[end + step] = output[end + step - distance];
    else output.copyWithin(end, end - distance, end - distance + length);
    end += length;
  }
  throw damaged();
}

module.exports = { compress, decompress };
