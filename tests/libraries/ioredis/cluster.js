// The application of test_cluster.py, with ioredis. Arguments: NAME PORT [CA USER PASSWORD]
import console from "node:console";
import { readFileSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";

const [name, port, ca, username, password] = process.argv.slice(2);
const { default: Redis } = await import(name);
const redisOptions = ca && { username, password, tls: { ca: readFileSync(ca) } };
const client = new Redis.Cluster([{ host: "127.0.0.1", port: Number(port) }], ca ? { redisOptions } : {});
const fromMasters = async (ask) => (await Promise.all(client.nodes("master").map(ask))).flat(2);

await client.ping();
console.log("connected");
for await (const line of createInterface({ input: process.stdin })) {
  const [value, ...keys] = line.split(" ");
  try {
    await Promise.all(keys.map((key) => client.set(key, value)));
    const right = (await Promise.all(keys.map((key) => client.get(key)))).filter((it) => it === value);
    const scanned = await fromMasters((node) => node.scanStream({ count: 7 }).toArray());
    const listed = await fromMasters((node) => node.keys("*"));
    const size = (await fromMasters((node) => node.dbsize())).reduce((sum, count) => sum + count);
    console.log(`result ${right.length} ${scanned.length} ${new Set(scanned).size} ${listed.length} ${size}`);
  } catch (error) {
    console.log(`result ${error.message}`);
  }
}
