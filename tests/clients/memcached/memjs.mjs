// Unmodified memjs, which speaks the binary protocol: arguments = an open port, and a port with the user app.
import assert from "node:assert/strict";
import memjs from "memjs";

const [open, closed] = process.argv.slice(2);
const options = { timeout: 60, conntimeout: 60, retries: 1 };
const login = { username: "app", password: "secret" };
for (const [port, credentials] of [[open, {}], [closed, login], [open, login]]) {
  const client = memjs.Client.create(`127.0.0.1:${port}`, { ...options, ...credentials });
  const text = async (key) => (await client.get(key)).value?.toString();
  await client.flush();
  assert.equal(await client.set("a", "one", { expires: 100 }), true);
  assert.equal(await client.add("a", "two", {}), false);
  assert.equal(await client.replace("b", "two", {}), false);
  assert.equal(await client.append("a", ">"), true);
  // The prepend of memjs 1.3.2 sends the opcode of append, so it is left out.
  assert.equal(await client.touch("a", 200), true);
  assert.equal(await text("a"), "one>");
  assert.equal((await client.increment("n", 5, { initial: 10 })).value, 10);
  assert.equal((await client.increment("n", 5, {})).value, 15);
  assert.equal((await client.decrement("n", 20, {})).value, 0);
  assert.equal(await client.delete("a"), true);
  assert.equal(await text("a"), undefined);
  const keys = Array.from({ length: 200 }, (_, number) => `key:${number}`);
  await Promise.all(keys.map((key) => client.set(key, key.repeat(100), {})));
  assert.deepEqual(await Promise.all(keys.map(text)), keys.map((key) => key.repeat(100)));
  const stats = await new Promise((resolve) => client.stats((_error, _server, figures) => resolve(figures)));
  assert.equal(stats.curr_items, "201");
  client.close();
}
console.log("memjs: without a login, with SASL, and with a password that the server does not need");
