// The application of test_sentinel.py, with node-redis. Arguments: NAME SERVICE PORTS [CA USER PASSWORD]
import console from "node:console";
import { readFileSync } from "node:fs";
import process from "node:process";
import { createSentinel } from "redis";

const [name, service, ports, ca, username, password] = process.argv.slice(2);
const secure = ca && { username, password, socket: { tls: true, ca: readFileSync(ca) } };
const client = createSentinel({
  name: service,
  sentinelRootNodes: ports.split(",").map((port) => ({ host: "127.0.0.1", port: Number(port) })),
  nodeClientOptions: secure,
  sentinelClientOptions: secure,
});
const report = (error) => console.error(error.message);

function store(message, channel) {
  client.set(`${channel}:${name}`, message).catch(report);
}

await client.on("error", report).connect();
await client.subscribe("app:news", store);
await client.pSubscribe("app:alerts:*", store);
console.log("subscribed");
