// Shared by the test programs. No client gets an error listener, so an error event ends the process, as in a meeting server.
import { createInterface } from "node:readline";

/** Connects with default settings. `legacy` selects the callback API of redis 4, which connect-redis 6 needs. */
export const connect = async (library, address, legacy = false) => {
  const [host, port] = [address.split(":")[0], Number(address.split(":")[1])];
  const module = await import(library);
  if (library.startsWith("ioredis")) return new module.default({ host, port });
  if (library === "redis-3") return module.default.createClient({ host, port });
  const client = module.createClient({ socket: { host, port }, ...(legacy && { legacyMode: true }) });
  await client.connect();
  return client;
};

/** Answers each line of standard input with one line of JSON. Ends the process with the input. */
export const serve = async (commands) => {
  for await (const line of createInterface({ input: process.stdin })) console.log(JSON.stringify(await commands[line]()));
  process.exit(0);
};
