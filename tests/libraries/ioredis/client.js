// The application of test_sentinel.py, with ioredis. Arguments: NAME SERVICE PORTS [CA USER PASSWORD]
// With the service "-", it connects to the first port without Sentinel.
import console from "node:console";
import { readFileSync } from "node:fs";
import process from "node:process";

const [name, service, ports, ca, username, password] = process.argv.slice(2);
const { default: Redis } = await import(name);
const sentinels = ports.split(",").map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const tls = ca && { ca: readFileSync(ca) };
const secure = ca && {
  username,
  password,
  tls,
  sentinelUsername: username,
  sentinelPassword: password,
  sentinelTLS: tls,
  enableTLSForSentinelMode: true,
};
const options = { ...(service === "-" ? sentinels[0] : { sentinels, name: service }), ...secure };
const [client, subscriber] = [new Redis(options), new Redis(options)];

function store(channel, message) {
  client.set(`${channel}:${name}`, message).catch((error) => console.error(error.message));
}

subscriber.on("message", store);
subscriber.on("pmessage", (_pattern, channel, message) => store(channel, message));
await subscriber.subscribe("app:news");
await subscriber.psubscribe("app:alerts:*");
console.log("subscribed");
